//! Operators' actions that rewrite the state of a queue or a virtual host, and that no session needs.

pub mod convert;
pub mod forgetting;
pub mod pause;
pub mod registry;
pub(crate) mod set_parameter;
