//! `posthouse bench mqtt`: a load generator for any MQTT broker.

mod measured_run;
mod over_amqp;
mod packets;
mod publisher;
mod subscriber;
mod workload;

pub(super) use measured_run::{connections, run};
pub(super) use workload::MqttArgs;
