//! Actions and listings for what each node has for itself.

pub mod actions;
pub mod bindings;
pub mod clients;
