//! Logins at a company's identity provider: OpenID Connect, LDAP, RabbitMQ's HTTP backend.
//!
//! This crate speaks to the servers, behind the traits of [`posthouse_auth::providers`]. Every request has a time
//! limit, and each server a limit of requests at a time. No error and no line of the log has a password or a token.

#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod health;
pub mod http_backend;
pub mod ldap;
pub mod oidc;
mod requests;
mod rounds;
