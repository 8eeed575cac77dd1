//! AMQP 1.0 connections. They share the listeners of AMQP 0-9-1, whose handshake passes them on.
//!
//! `opening.rs` opens a connection and `connection.rs` is an open one; [`crate::net`] drives both. A connection has
//! sessions, which listings show as channels, and a session has links. A link is *inbound* if the client sends on it,
//! and *outbound* if the broker does.

mod answers;
mod connection;
mod deliver;
mod links;
mod management;
mod opening;
mod outgoing;
mod publish;
mod route;
mod session;
mod settle;
mod terms;
mod timeouts;
mod transactions;
mod waiting;

pub(crate) use opening::Handshake;
