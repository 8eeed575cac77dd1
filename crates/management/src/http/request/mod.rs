//! Requests as handlers see them, and the reading of their bodies.

pub(crate) mod call;
pub(crate) mod capacity;
pub(crate) mod lines;
