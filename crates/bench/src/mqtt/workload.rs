//! The MQTT workload: its flags, and the assignment of topics to connections.

use clap::Args;
use posthouse_mqtt::packet::{Qos, Version};

use crate::amqp::flags::between;
use crate::load::LoadArgs;
use posthouse_client::mqtt_client::{read_qos, read_version};
use posthouse_client::uri::{self, Uri};

/// Messages that a publisher has in flight.
const WINDOW: u32 = 100;

/// Deliveries that a publisher may be ahead of subscribers.
const AHEAD: u32 = 10_000;

/// Flags of `posthouse bench mqtt`.
#[derive(Args, Debug, Clone)]
pub(crate) struct MqttArgs {
    /// Broker: mqtt://user:password@host:port, or mqtts:// for TLS
    #[arg(long, value_name = "URI", default_value = "mqtt://127.0.0.1:1883", value_parser = uri::mqtt)]
    pub(super) uri: Uri,
    /// Publish by AMQP 0-9-1 instead, to the exchange amq.topic: amqp://user:password@host:port/vhost
    #[arg(long, value_name = "URI", value_parser = uri::amqp)]
    pub(super) publish_amqp: Option<Uri>,
    /// Subscribe by AMQP 0-9-1 instead, with queues that are bound to amq.topic
    #[arg(long, value_name = "URI", value_parser = uri::amqp, conflicts_with = "sessions")]
    pub(super) subscribe_amqp: Option<Uri>,
    /// Version of the protocol
    #[arg(long, value_name = "VERSION", default_value = "3.1.1", value_parser = read_version)]
    pub(super) mqtt_version: Version,
    /// Publishing connections
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) publishers: usize,
    /// Subscribing connections
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) subscribers: usize,
    /// Topics; publisher i publishes to topic i modulo N, subscribers share them out
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) topics: usize,
    /// Quality of service of publishes and subscriptions
    #[arg(long, value_name = "0-2", default_value = "0", value_parser = read_qos)]
    pub(super) qos: Qos,
    /// Messages in flight per publisher (default 100); with QoS 0, deliveries that subscribers may lag behind
    /// (otherwise 10000)
    #[arg(long, value_name = "N")]
    window: Option<u32>,
    /// Give subscribers persistent sessions, which are deleted after the run
    #[arg(long)]
    pub(super) sessions: bool,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Instead: open N connections with a subscription each, hold them, report connections per second and memory each
    #[arg(long, value_name = "N")]
    pub(crate) idle_connections: Option<usize>,
}

impl MqttArgs {
    /// Checks the flags together.
    ///
    /// # Errors
    /// A flag is out of range; the message names it.
    pub(crate) fn check(&self) -> Result<(), String> {
        between("--publishers", self.publishers, 1, 10_000)?;
        between("--subscribers", self.subscribers, 0, 50_000)?;
        between("--topics", self.topics, 1, 10_000)?;
        between("--window", self.window() as usize, 1, 60_000)?;
        between("--idle-connections", self.idle_connections.unwrap_or(1), 1, 1_000_000)?;
        self.load.check()
    }

    /// Returns the number of messages in flight per publisher.
    pub(super) fn window(&self) -> u32 {
        self.window.unwrap_or(if self.qos == Qos::AtMostOnce { AHEAD } else { WINDOW })
    }

    /// Returns how many deliveries each publisher may be ahead of subscribers.
    pub(super) fn ahead(&self) -> u32 {
        if self.qos == Qos::AtMostOnce { self.window() } else { self.window().max(AHEAD) }
    }

    /// Returns the name of a topic.
    pub(super) fn topic(&self, topic: usize) -> String {
        format!("{}/{topic:05}", self.load.prefix())
    }

    /// Returns the client identifier of a connection in this role.
    pub(super) fn client_id(&self, role: &str, number: usize) -> String {
        format!("{}-{role}-{number}", self.load.prefix())
    }

    /// Returns the topic of a publisher.
    pub(super) fn topic_of(&self, publisher: usize) -> usize {
        publisher % self.topics
    }

    /// Returns whether a subscriber gets the messages of a topic. With fewer subscribers than topics each takes
    /// several, with more each topic has several.
    pub(super) fn is_subscribed(&self, subscriber: usize, topic: usize) -> bool {
        topic % self.subscribers == subscriber || subscriber % self.topics == topic
    }

    /// Returns how many subscribers get each message of a publisher.
    pub(super) fn readers_of(&self, publisher: usize) -> u64 {
        let topic = self.topic_of(publisher);
        (0..self.subscribers).filter(|&subscriber| self.is_subscribed(subscriber, topic)).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: MqttArgs,
    }

    fn args(words: &str) -> MqttArgs {
        Line::try_parse_from(std::iter::once("bench").chain(words.split_whitespace())).unwrap().args
    }

    #[test]
    fn topics_are_shared_out() {
        for (words, readers) in [
            ("", &[1][..]),
            ("--publishers 2 --topics 2 --subscribers 2", &[1, 1]),
            ("--subscribers 1000", &[1_000]),
            ("--publishers 3 --topics 3 --subscribers 2", &[1, 1, 1]),
            ("--publishers 3 --topics 2 --subscribers 4", &[2, 2, 2]),
            ("--subscribers 0", &[0]),
        ] {
            let args = args(words);
            let found: Vec<u64> = (0..args.publishers).map(|publisher| args.readers_of(publisher)).collect();
            assert_eq!(found, readers, "{words}");
        }
    }

    #[test]
    fn refusals_name_the_flag_and_what_was_expected() {
        for (words, expected) in [
            ("--topics 0", "--topics: expected 1 to 10000, got 0"),
            ("--window 0", "--window: expected 1 to 60000, got 0"),
            ("--latency --size 8", "--latency: expected --size 16 or more, got 8"),
            ("--rate 0", "--rate: expected more than 0, got 0"),
        ] {
            assert_eq!(args(words).check().unwrap_err(), expected);
        }
        assert_eq!((args("").window(), args("--qos 2").window()), (10_000, 100));
    }
}
