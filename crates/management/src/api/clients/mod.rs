//! Connected clients and their consumers; MQTT sessions and retained messages.

pub(super) mod channels;
pub(super) mod connections;
pub(super) mod consumer_groups;
pub(super) mod mqtt;
pub(super) mod retained;
pub(super) mod streams;
