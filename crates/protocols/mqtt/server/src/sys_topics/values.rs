//! The values of `$SYS/broker/...`, with Mosquitto's names and units. They are about MQTT clients and their sessions.

use std::sync::atomic::Ordering;

use posthouse_statistics::mqtt::stored;
use posthouse_statistics::{QueueStats, Sample};
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::queue::mqtt_names::{QUEUE_PREFIX, SHARED, is_session};
use posthouse_vhosts::vhost::activity::Counted;

use crate::shared::Mqtt;

/// All topics begin with it.
pub(crate) const PREFIX: &str = "$SYS/";

/// The minutes over which a load is averaged.
const MINUTES: [u32; 3] = [1, 5, 15];

/// A topic without `$SYS/broker/`, and its value.
pub(crate) type Value = (String, String);

/// Events whose averages are loads: the topics of the counts and of the averages.
const LOADS: [(&str, &str); 9] = [
    ("messages/received", "messages/received"),
    ("messages/sent", "messages/sent"),
    ("publish/messages/dropped", "publish/dropped"),
    ("publish/messages/received", "publish/received"),
    ("publish/messages/sent", "publish/sent"),
    ("bytes/received", "bytes/received"),
    ("bytes/sent", "bytes/sent"),
    ("connections/socket/count", "connections"),
    ("connections/socket/count", "sockets"),
];

/// Events per minute, averaged so that older ones count less and less, as a system's load is.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
struct Load {
    before: u64,
    averages: [f64; MINUTES.len()],
}

impl Load {
    /// Updates the averages with the count after another `seconds`.
    fn next(&mut self, count: u64, seconds: f64) {
        let per_minute = count.saturating_sub(self.before) as f64 * 60.0 / seconds;
        self.before = count;
        for (average, minutes) in self.averages.iter_mut().zip(MINUTES) {
            let weight = (-seconds / (60.0 * f64::from(minutes))).exp();
            *average = per_minute + weight * (*average - per_minute);
        }
    }
}

/// State kept between updates.
#[derive(Debug, Default)]
pub(crate) struct History {
    loads: [Load; LOADS.len()],
    clients_max: u64,
    memory_max: u64,
}

impl History {
    /// Reads all values, `seconds` after the last time.
    pub(crate) fn read(&mut self, mqtt: &Mqtt, uptime_s: u64, seconds: f64) -> Vec<Value> {
        let sample = mqtt.statistics.latest(&mqtt.broker);
        let mut counts = clients(mqtt, &sample);
        counts.extend(messages(mqtt, &sample));
        let find = |counts: &[(&str, u64)], name: &str| {
            counts.iter().find(|(known, _)| *known == name).map_or(0, |(_, count)| *count)
        };
        self.clients_max = self.clients_max.max(find(&counts, "clients/total"));
        self.memory_max = self.memory_max.max(find(&counts, "heap/current"));
        counts.extend([("clients/maximum", self.clients_max), ("heap/maximum", self.memory_max)]);
        let mut values = vec![
            ("version".to_owned(), format!("posthouse version {}", env!("CARGO_PKG_VERSION"))),
            ("uptime".to_owned(), format!("{uptime_s} seconds")),
        ];
        for ((of, name), load) in LOADS.iter().zip(&mut self.loads) {
            load.next(find(&counts, of), seconds);
            for (average, minutes) in load.averages.iter().zip(MINUTES) {
                values.push((format!("load/{name}/{minutes}min"), format!("{average:.2}")));
            }
        }
        values.extend(counts.into_iter().map(|(name, count)| (name.to_owned(), count.to_string())));
        values
    }
}

/// Whether the queue belongs to an offline persistent session. One queue per session matches.
fn is_of_absent(stats: &QueueStats) -> bool {
    let definition = &stats.queue.definition;
    is_session(&definition.name) && definition.durable && stats.consumers == 0
}

fn clients(mqtt: &Mqtt, sample: &Sample) -> Vec<(&'static str, u64)> {
    let connections = mqtt.broker.connections().list();
    let connected = connections.iter().filter(|info| info.protocol.is_mqtt()).count() as u64;
    let queues = || sample.vhosts.iter().flat_map(|vhost| vhost.queues.iter());
    let absent = queues().filter(|stats| is_of_absent(stats)).count() as u64;
    let is_shared = |stats: &&QueueStats| {
        let name = stats.queue.definition.name.strip_prefix(QUEUE_PREFIX);
        name.is_some_and(|name| name.starts_with(SHARED))
    };
    let shared: u64 = queues().filter(is_shared).map(|stats| u64::from(stats.consumers)).sum();
    let bindings = sample.vhosts.iter().map(|stats| {
        stats.vhost.with_topology(|topology| topology.binding_count(&mqtt.settings.exchange)) as u64
    });
    vec![
        ("clients/connected", connected),
        ("clients/active", connected),
        ("clients/disconnected", absent),
        ("clients/inactive", absent),
        ("clients/expired", mqtt.broker.expired_sessions()),
        ("clients/total", connected + absent),
        ("connections/socket/count", mqtt.connects.load(Ordering::Relaxed)),
        ("subscriptions/count", bindings.sum()),
        ("shared_subscriptions/count", shared),
        ("retained messages/count", mqtt.retained.count()),
        ("heap/current", sample.process.counts.memory_bytes),
    ]
}

fn messages(mqtt: &Mqtt, sample: &Sample) -> Vec<(&'static str, u64)> {
    let is_mqtt = |protocol: &Protocol| protocol.is_mqtt();
    let (mut published, mut published_bytes, mut delivered) = (0, 0, 0);
    for (stats, protocol) in sample
        .vhosts
        .iter()
        .flat_map(|stats| Protocol::ALL.into_iter().filter(is_mqtt).map(move |p| (stats, p)))
    {
        let activity = stats.vhost.activity();
        published += activity.counts_of(protocol).of(Counted::Published);
        published_bytes += activity.sizes(protocol).bytes;
        delivered += stats.deliveries[protocol as usize].iter().map(|counts| counts.all()).sum::<u64>();
    }
    let [received, sent, payload_bytes_sent] = mqtt.packets.totals();
    let stored = stored(sample);
    let mut traffic = mqtt.packets.closed_traffic();
    for info in mqtt.broker.connections().list().iter().filter(|info| info.protocol.is_mqtt()) {
        let counts = info.traffic.counts();
        traffic[0] += counts.received_bytes;
        traffic[1] += counts.sent_bytes;
    }
    vec![
        ("messages/received", received),
        ("messages/sent", sent),
        ("messages/stored", stored.messages),
        ("store/messages/count", stored.messages),
        ("store/messages/bytes", stored.bytes),
        ("bytes/received", traffic[0]),
        ("bytes/sent", traffic[1]),
        ("publish/messages/received", published),
        ("publish/messages/sent", delivered),
        ("publish/messages/dropped", stored.dropped),
        ("publish/bytes/received", published_bytes),
        ("publish/bytes/sent", payload_bytes_sent),
    ]
}

/// The value that says whether a bridge has a link.
pub(crate) fn of_bridge(name: &str, is_up: bool) -> Value {
    (format!("connection/{name}/state"), u8::from(is_up).to_string())
}

/// The topic of a value.
pub(crate) fn topic(name: &str) -> String {
    format!("{PREFIX}broker/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_approaches_what_happens_each_minute() {
        let mut load = Load::default();
        (1..=6).for_each(|tick| load.next(tick * 100, 10.0));
        let [one, five, fifteen] = load.averages;
        assert!((375.0..385.0).contains(&one), "{one}: 600 a minute, for a minute");
        assert!(five < one / 3.0 && fifteen < five / 2.0, "{load:?}");
        (7..=600).for_each(|tick| load.next(tick * 100, 10.0));
        assert!(load.averages.iter().all(|average| (595.0..=600.0).contains(average)), "{load:?}");
    }
}
