//! `posthouse bench stomp` and `posthouse bench amqp10`: loads on queues, which are declared by AMQP 0-9-1.

mod amqp10;
mod flags;
mod run;
mod stomp;
pub(crate) mod wire;

pub(super) use amqp10::Amqp10;
pub(super) use flags::{QueueArgs, StompArgs};
pub(super) use run::{Protocol, connections, run};
pub(super) use stomp::Stomp;
