//! One run: its connections and its verdict.

use std::thread::Scope;

use anyhow::{Context, Result};
use posthouse_mqtt::client::Terms;
use posthouse_mqtt::packet::{Qos, SubscribeOptions};
use posthouse_tls::client::ClientSettings;

use super::packets::{ID_MAX, packets};
use super::publisher::Publisher;
use super::subscriber::Subscriber;
use super::workload::MqttArgs;
use crate::ahead::Ahead;
use crate::amqp::run::Outcome;
use crate::consuming::{Consuming, Seen};
use crate::load::{Load, Sides};
use crate::modes::idle::{self, Objects};
use crate::payload;
use crate::phases::Handles;
use crate::publishing::{self, Published, Publishing};
use crate::repeated::Repeated;
use crate::results::tally::{Verdict, judge};
use crate::window::Window;
use posthouse_client::mqtt_client::{MqttClient, Wanted};

/// Seconds for which the session of a subscriber is kept, should this process not delete it.
const SESSION_S: u32 = 600;

const SUBSCRIBER: &str = "sub";

/// Runs the workload against its broker.
pub(crate) fn run(args: &MqttArgs) -> Result<Outcome> {
    let load = &Load::new(&args.load, args.publishers, args.subscribers);
    let blank = payload::blank(args.load.size);
    let readers: Vec<u64> = (0..args.publishers).map(|publisher| args.readers_of(publisher)).collect();
    let outcome = load.run(&Run { args, load, blank: &blank, readers: &readers });
    let deleted = if args.sessions { delete_sessions(args) } else { Ok(()) };
    let Outcome { summary, complaint } = outcome?;
    deleted.context("deleting the sessions of the run")?;
    // With QoS 0 a broker may drop messages.
    Ok(Outcome { summary, complaint: complaint.filter(|_| args.qos > Qos::AtMostOnce) })
}

/// Opens `n` connections with a subscription each, one after the other, and holds them.
pub(crate) fn connections(args: &MqttArgs, n: usize) -> Result<Objects> {
    idle::hold(n, args.load.broker_pid, args.load.seconds, |number| {
        let (mut client, _) = connect(args, "idle", number, 0)?;
        client.subscribe(&[args.topic(number)], SubscribeOptions::default(), |_, _, _| Ok(()))?;
        Ok(client.stream)
    })
}

fn connect(args: &MqttArgs, role: &str, number: usize, expiry_s: u32) -> Result<(MqttClient, Terms)> {
    let tls = ClientSettings { accepts_any: true, ..ClientSettings::default() };
    let client_id = &args.client_id(role, number);
    let wanted = Wanted { version: args.mqtt_version, client_id, keep_alive_s: 0, expiry_s, scram: false };
    MqttClient::connect(&args.uri, &tls, &wanted)
}

fn delete_sessions(args: &MqttArgs) -> Result<()> {
    // A clean session replaces the persistent one.
    (0..args.subscribers).try_for_each(|number| connect(args, SUBSCRIBER, number, 0)?.0.close())
}

/// A run of the workload.
pub(super) struct Run<'a> {
    pub(super) args: &'a MqttArgs,
    pub(super) load: &'a Load<'a>,
    blank: &'a [u8],
    /// How many subscribers get each message, by publisher.
    readers: &'a [u64],
}

impl Sides for Run<'_> {
    fn spawn_consumers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>> {
        let numbers = 0..self.args.subscribers;
        Ok(match &self.args.subscribe_amqp {
            Some(uri) => {
                let all = numbers.map(|number| self.consumer(uri, number)).collect::<Result<_>>()?;
                self.load.phases().spawn(scope, all, Consuming::finish)
            }
            None => {
                let all = numbers.map(|number| self.subscriber(number)).collect::<Result<_>>()?;
                self.load.phases().spawn(scope, all, Consuming::finish)
            }
        })
    }

    fn spawn_publishers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>> {
        let numbers = 0..self.args.publishers;
        Ok(match &self.args.publish_amqp {
            Some(uri) => {
                let all = numbers.map(|number| self.producer(uri, number)).collect::<Result<_>>()?;
                self.load.phases().spawn(scope, all, Publishing::finish)
            }
            None => {
                let all = numbers.map(|number| self.publisher(number)).collect::<Result<_>>()?;
                self.load.phases().spawn(scope, all, Publishing::finish)
            }
        })
    }

    fn readers_of(&self, publisher: usize) -> u64 {
        self.readers[publisher]
    }

    fn confirms(&self) -> bool {
        self.args.qos > Qos::AtMostOnce
    }

    fn verdict(&self, published: &[Published], seen: &[Seen]) -> Verdict {
        let mut total = Verdict::default();
        for (subscriber, seen) in seen.iter().enumerate() {
            for (publisher, (stream, of)) in seen.streams.iter().zip(published).enumerate() {
                let topic = self.args.topic_of(publisher);
                let is_wanted = self.args.is_subscribed(subscriber, topic);
                let sent = if is_wanted { (of.sent - of.refused, of.refused) } else { (0, 0) };
                total.add(judge(&[stream], Some(sent)));
            }
        }
        total
    }
}

impl<'s> Run<'s> {
    /// Returns the topics of a subscriber.
    pub(super) fn topics_of(&self, subscriber: usize) -> Vec<String> {
        let topics = (0..self.args.topics).filter(|&topic| self.args.is_subscribed(subscriber, topic));
        topics.map(|topic| self.args.topic(topic)).collect()
    }

    /// Returns a publisher's task. The publisher waits for subscribers, because a broker drops messages for slow
    /// subscribers even after acknowledging them.
    pub(super) fn publishing(&self, number: usize, window: Option<Window>) -> publishing::Task<'s> {
        let args = self.args;
        let max = u64::from(args.ahead()) * args.publishers as u64;
        self.load.publishing(number, window, Some(Ahead::new(max, self.readers)))
    }

    fn subscriber(&self, number: usize) -> Result<Consuming<'s, Subscriber<'s>>> {
        let args = self.args;
        let expiry_s = if args.sessions { SESSION_S } else { 0 };
        let (mut client, _) = connect(args, SUBSCRIBER, number, expiry_s)?;
        let options = SubscribeOptions { qos: args.qos, ..SubscribeOptions::default() };
        // The number of filters in a packet is limited.
        for some in self.topics_of(number).chunks(posthouse_mqtt::packet::FILTERS_MAX) {
            client.subscribe(some, options, |_, _, _| Ok(()))?;
        }
        let subscriber = Subscriber { client, version: args.mqtt_version, blank: self.blank };
        Consuming::new(subscriber, self.load.consuming(number))
    }

    fn publisher(&self, number: usize) -> Result<Publishing<'s, Publisher, Repeated>> {
        let args = self.args;
        let topic = args.topic(args.topic_of(number));
        let (client, terms) = connect(args, "pub", number, 0)?;
        let window = (args.qos > Qos::AtMostOnce).then(|| {
            // An identifier must not be used again before its message is acknowledged.
            Window::new(args.window().min(terms.receive_max.into())).spanning(ID_MAX)
        });
        let packets = packets(number as u16, &topic, args.qos, args.mqtt_version, args.load.size);
        let publisher = Publisher { client, version: args.mqtt_version };
        Publishing::new(publisher, packets, self.publishing(number, window))
    }
}
