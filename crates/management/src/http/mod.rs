//! The HTTP layer of the API and the console: server, requests, authentication, routes and responses.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod dispatch;
pub(crate) mod login;
mod options;
pub(crate) mod request;
pub(crate) mod response;
pub mod restrictions;
pub(crate) mod route;
pub mod server;
mod service;
pub(crate) mod sessions;
pub mod sign_on;
pub mod site;
pub(crate) mod slots;
pub(crate) mod views;
pub mod web_socket;
