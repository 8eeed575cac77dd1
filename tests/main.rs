//! Tests of a running broker over its sockets: one file per subject.

#![allow(
    clippy::unwrap_used,
    reason = "a helper that panics is a test that fails, as in the tests themselves"
)]

mod access;
mod amqp10;
mod audit;
mod behaviour;
mod cluster;
mod compatibility;
mod conversions;
mod databases;
mod durability;
mod links;
mod management;
mod misbehaviour;
mod mqtt;
mod openwire;
mod protection;
mod shell;
mod stomp;
mod structure;
