//! One run: connections, phases, verdict.

use std::thread::Scope;

use anyhow::{Context, Result};
use posthouse_mqtt::client::Terms;
use posthouse_mqtt::packet::{Qos, SubscribeOptions};
use posthouse_tls::client::ClientSettings;

use super::packets::{ID_MAX, Packets};
use super::publisher::Publisher;
use super::subscriber::Subscriber;
use super::workload::MqttArgs;
use crate::ahead::Ahead;
use crate::amqp::run::Outcome;
use crate::consuming::{self, Consuming, Seen};
use crate::modes::idle::{Measure, Objects};
use crate::pace::Pace;
use crate::payload::{self, WORD_BYTES};
use crate::phases::{Handles, Phases};
use crate::publishing::{self, Published, Publishing};
use crate::results::histogram::Histogram;
use crate::results::monitor::Monitor;
use crate::results::process::Process;
use crate::results::report::{Measured, Summary};
use crate::results::tally::{Verdict, judge};
use crate::shared::{Shared, set};
use crate::window::Window;
use posthouse_client::mqtt_client::{MqttClient, Wanted};

/// Seconds for which the session of a subscriber is kept, should this process not delete it.
const SESSION_S: u32 = 600;

const SUBSCRIBER: &str = "sub";

/// Runs the workload against its broker.
pub(crate) fn run(args: &MqttArgs) -> Result<Outcome> {
    let broker = args.broker_pid.map(Process::of).transpose()?;
    let shared = Shared::new(args.publishers, args.subscribers, 0);
    let blank = payload::blank(args.size);
    let readers: Vec<u64> = (0..args.publishers).map(|publisher| args.readers_of(publisher)).collect();
    let phases = Phases {
        shared: &shared,
        warmup: args.warmup,
        seconds: args.seconds,
        is_counted: args.messages.is_some(),
    };
    let run = Run { args, shared: &shared, phases, blank: &blank, readers: &readers };
    let outcome = std::thread::scope(|scope| {
        let outcome =
            Monitor::new(&shared, broker, args.json).and_then(|mut monitor| run.measure(scope, &mut monitor));
        shared.end();
        outcome
    });
    let deleted = if args.sessions { delete_sessions(args) } else { Ok(()) };
    // A thread's own error is more precise than the one that the main thread saw.
    let outcome = outcome.map_err(|error| shared.failure().unwrap_or(error))?;
    deleted.context("deleting the sessions of the run")?;
    Ok(outcome)
}

/// Opens `n` connections with a subscription each, one after the other, and holds them.
pub(crate) fn connections(args: &MqttArgs, n: usize) -> Result<Objects> {
    let measure = Measure::begin(args.broker_pid)?;
    let open = |number| {
        let (mut client, _) = connect(args, "idle", number, 0)?;
        client.subscribe(&[args.topic(number)], SubscribeOptions::default(), |_, _, _| Ok(()))?;
        // Only the socket stays: buffers of many clients would take the memory that is measured.
        Ok::<_, anyhow::Error>(client.stream)
    };
    let open = |number| open(number).with_context(|| format!("connection {} of {n}", number + 1));
    let sockets: Vec<_> = (0..n).map(open).collect::<Result<_>>()?;
    let objects = measure.end("connections", n, args.seconds);
    drop(sockets);
    objects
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
    pub(super) shared: &'a Shared,
    phases: Phases<'a>,
    blank: &'a [u8],
    /// How many subscribers get each message, by publisher.
    readers: &'a [u64],
}

impl<'s> Run<'s> {
    fn measure(&self, scope: &'s Scope<'s, '_>, monitor: &mut Monitor<'_>) -> Result<Outcome> {
        let subscribers = self.spawn_subscribers(scope)?;
        let begin = monitor.mark()?;
        let publishers = self.spawn_publishers(scope)?;
        let timed = self.phases.timed(monitor)?;
        let published = self.phases.join(publishers, monitor)?;
        let all_published = monitor.mark()?;
        let accepted = |published: &Published| published.sent - published.refused;
        let expected = published.iter().zip(self.readers).map(|(of, readers)| accepted(of) * readers).sum();
        let all_consumed = self.phases.drain(monitor, expected)?;
        set(&self.shared.quit);
        let seen = self.phases.join(subscribers, monitor)?;
        let (publish, consume) = match timed {
            Some(marks) => (marks, marks),
            None => ((begin, all_published), (begin, all_consumed)),
        };
        let is_acknowledged = self.args.qos > Qos::AtMostOnce;
        let verdict =
            (self.args.size >= WORD_BYTES && !seen.is_empty()).then(|| self.verdict(&published, &seen));
        let summary = Summary::new(&Measured {
            publish: Some(publish),
            consume: Some(consume),
            confirms: is_acknowledged,
            refused: published.iter().map(|of| of.refused).sum(),
            latency: Histogram::of_all(seen.iter().map(|seen| &seen.latency)),
            confirm_latency: Histogram::of_all(
                published.iter().filter(|_| self.args.latency).map(|of| &of.confirm_latency),
            ),
            memory: monitor.memory(),
            verdict: verdict.as_ref(),
        });
        let summary = summary.context("nothing was measured")?;
        // With QoS 0 a broker may drop messages.
        let complaint = verdict.filter(|_| is_acknowledged).and_then(|verdict| verdict.complaint());
        Ok(Outcome { summary, complaint })
    }

    fn spawn_subscribers(&self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>> {
        let numbers = 0..self.args.subscribers;
        Ok(match &self.args.subscribe_amqp {
            Some(uri) => {
                let all = numbers.map(|number| self.consumer(uri, number)).collect::<Result<_>>()?;
                self.phases.spawn(scope, all, Consuming::finish)
            }
            None => {
                let all = numbers.map(|number| self.subscriber(number)).collect::<Result<_>>()?;
                self.phases.spawn(scope, all, Consuming::finish)
            }
        })
    }

    fn spawn_publishers(&self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>> {
        let numbers = 0..self.args.publishers;
        Ok(match &self.args.publish_amqp {
            Some(uri) => {
                let all = numbers.map(|number| self.producer(uri, number)).collect::<Result<_>>()?;
                self.phases.spawn(scope, all, Publishing::finish)
            }
            None => {
                let all = numbers.map(|number| self.publisher(number)).collect::<Result<_>>()?;
                self.phases.spawn(scope, all, Publishing::finish)
            }
        })
    }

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
        publishing::Task {
            window,
            ahead: Some(Ahead { max, readers: self.readers, dropped: 0, last: (0, 0) }),
            pace: Pace(args.rate.map(|rate| rate / args.publishers as f64)),
            quota: args.quota(number),
            counters: &self.shared.producers[number],
            shared: self.shared,
        }
    }

    /// Returns a subscriber's task.
    pub(super) fn consuming(&self, number: usize) -> consuming::Task<'s> {
        consuming::Task {
            latency: self.args.latency,
            counter: &self.shared.consumers[number],
            shared: self.shared,
            seen: Seen::new(1, self.args.publishers, 1, 0),
        }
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
        Consuming::new(subscriber, self.consuming(number))
    }

    fn publisher(&self, number: usize) -> Result<Publishing<'s, Publisher, Packets>> {
        let args = self.args;
        let topic = args.topic(args.topic_of(number));
        let (client, terms) = connect(args, "pub", number, 0)?;
        let window = (args.qos > Qos::AtMostOnce).then(|| {
            // An identifier must not be used again before its message is acknowledged.
            Window::new(args.window().min(terms.receive_max.into())).spanning(ID_MAX)
        });
        let packets = Packets::new(number as u16, &topic, args.qos, args.mqtt_version, args.size);
        let publisher = Publisher { client, version: args.mqtt_version };
        Publishing::new(publisher, packets, self.publishing(number, window))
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
            total.corrupted += seen.corrupted;
        }
        total
    }
}
