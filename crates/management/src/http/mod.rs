//! The HTTP layer of the API and the console: server, requests, authentication, routes and responses.

pub(crate) mod access;
pub(crate) mod body;
pub(crate) mod call;
pub(crate) mod capacity;
pub(crate) mod dispatch;
pub(crate) mod lines;
pub(crate) mod live;
pub(crate) mod reply;
pub(crate) mod route;
pub mod server;
pub(crate) mod sessions;
pub(crate) mod slots;
pub(crate) mod steps;
pub mod web_socket;
