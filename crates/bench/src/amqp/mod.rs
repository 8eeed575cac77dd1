//! The AMQP 0-9-1 load generator: flags, connections, producers and consumers.

pub(super) mod consumer;
pub(super) mod declarations;
pub(super) mod delivery;
pub(super) mod flags;
pub(super) mod plan;
pub(super) mod producer;
pub(super) mod run;
pub(super) mod template;
