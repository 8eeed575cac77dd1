//! `$SYS/broker/...`: the broker's state as topics.
//!
//! Updates bypass the exchange, where AMQP clients bound to everything would get them. They go straight into a
//! subscriber's session queue, unless it has a backlog. An offline client gets none.

mod spreading;
mod subscribed;
mod values;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use posthouse_model::message::props::HeaderView;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_model::text::topic_keys;
use posthouse_mqtt::packet::Qos;
use posthouse_mqtt::property::Properties;
use posthouse_mqtt::topic;
use posthouse_node::clock::now_ms;
use posthouse_node::publish::publishing::{Destination, Message, Publishing};
use posthouse_node::queue::handle::QueueHandle;
use posthouse_node::session::client::Client;
use posthouse_node::vhost::VirtualHost;

use crate::mqtt::clients::rounds::Rounds;
use crate::mqtt::headers::{About, Headers, Retain};
use crate::mqtt::shared::Mqtt;
use spreading::{LinkState, Update};
use values::{History, Value};

/// The update interval, as in Mosquitto.
const INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of other brokers' bridges that are shown.
const BRIDGES_MAX: usize = 1_000;

/// A client with this many ready messages gets no updates.
const BEHIND_MIN: u64 = 1_000;

#[derive(Debug, Default)]
pub(in crate::mqtt) struct SysTopics {
    /// By connection and topic filter.
    subscribers: Mutex<HashMap<(u64, Box<str>), Subscriber>>,
    values: Mutex<Vec<Value>>,
    /// The first reading of all values. It visits every queue, so the broker's start does not wait for it.
    first_reading: OnceLock<()>,
    /// Link states of the bridges of other brokers and other nodes, by name.
    bridges: Mutex<BTreeMap<String, LinkState>>,
    /// Changes that the other nodes are still to get.
    updates: Arc<Rounds<Update>>,
}

#[derive(Clone, Debug)]
pub(in crate::mqtt) struct Subscriber {
    pub(in crate::mqtt) vhost: Arc<VirtualHost>,
    pub(in crate::mqtt) queue: Arc<QueueHandle>,
}

impl SysTopics {
    pub(in crate::mqtt) fn subscribers(&self) -> MutexGuard<'_, HashMap<(u64, Box<str>), Subscriber>> {
        self.subscribers.lock()
    }

    fn values(&self) -> MutexGuard<'_, Vec<Value>> {
        self.values.lock()
    }

    /// Returns the link states of the bridges of other brokers and other nodes.
    fn bridges(&self) -> Vec<Value> {
        self.bridges.lock().iter().map(|(name, state)| values::of_bridge(name, state.is_up)).collect()
    }
}

impl Mqtt {
    /// Updates the topics until the broker ends. Returns at once.
    pub(in crate::mqtt) fn publish_sys_topics(self: &Arc<Self>) {
        let mqtt = Arc::downgrade(self);
        let (began, mut history) = (Instant::now(), History::default());
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(INTERVAL);
            // The first one is due at once.
            ticks.tick().await;
            loop {
                ticks.tick().await;
                let Some(mqtt) = mqtt.upgrade() else { return };
                let uptime_s = began.elapsed().as_secs();
                let update = move || {
                    mqtt.update_sys_topics(&mut history, uptime_s);
                    history
                };
                // The update visits every session's queue.
                match tokio::task::spawn_blocking(update).await {
                    Ok(same) => history = same,
                    Err(_) => return,
                }
            }
        });
    }

    /// Returns the values as of the last update.
    fn sys_values(&self) -> Vec<Value> {
        self.sys_topics.first_reading.get_or_init(|| {
            let first = History::default().read(self, 0, INTERVAL.as_secs_f64());
            *self.sys_topics.values() = first;
        });
        self.sys_topics.values().clone()
    }

    fn update_sys_topics(&self, history: &mut History, uptime_s: u64) {
        if self.broker.is_in_cluster() {
            self.refresh_links();
        }
        let new = history.read(self, uptime_s, INTERVAL.as_secs_f64());
        let before = std::mem::replace(&mut *self.sys_topics.values(), new.clone());
        // From now on a subscriber need not read them.
        let _ = self.sys_topics.first_reading.set(());
        let changed: Vec<Value> = new.into_iter().filter(|value| !before.contains(value)).collect();
        self.notify_subscribers(&changed);
    }

    /// Records the link state that another broker's bridge publishes as `NAME/state`.
    pub(in crate::mqtt) fn note_bridge(&self, topic: &str, state: &[u8]) {
        let (Some(name), Ok(state)) = (topic.strip_suffix("/state"), str::from_utf8(state)) else { return };
        let is_of_node = self.sys_topics.bridges.lock().get(name).is_some_and(|known| known.node.is_some());
        if ["0", "1"].contains(&state) && !is_of_node && !self.has_bridge(name) {
            let state = LinkState { is_up: state == "1", node: None };
            self.note_link(name, state.clone());
            self.spread(Update::Link(name.to_owned(), state));
        }
    }

    fn has_bridge(&self, name: &str) -> bool {
        self.broker.connections().bridges().list().iter().any(|bridge| *bridge.name == *name)
    }

    /// Records and shows the state of a bridge, unless this node has one of that name.
    fn note_link(&self, name: &str, state: LinkState) {
        let (value, is_own) = (values::of_bridge(name, state.is_up), self.has_bridge(name));
        {
            let mut bridges = self.sys_topics.bridges.lock();
            let is_excess =
                state.node.is_none() && bridges.len() >= BRIDGES_MAX && !bridges.contains_key(name);
            if is_own || is_excess {
                return;
            }
            bridges.insert(name.to_owned(), state);
        }
        self.show(value);
    }

    /// Shows the link state of one of this broker's bridges without waiting for the next update.
    pub(in crate::mqtt) fn show_bridge(&self, name: &str, is_up: bool) {
        self.sys_topics.bridges.lock().remove(name);
        self.show(values::of_bridge(name, is_up));
        self.spread(Update::Link(name.to_owned(), self.own_link(is_up)));
    }

    /// Sets a value, and sends it to subscribers if it has changed.
    fn show(&self, value: Value) {
        {
            let mut shown = self.sys_topics.values();
            if shown.contains(&value) {
                return;
            }
            shown.retain(|(topic, _)| *topic != value.0);
            shown.push(value.clone());
        }
        self.notify_subscribers(&[value]);
    }

    fn notify_subscribers(&self, changed: &[Value]) {
        let subscribers: Vec<_> = {
            let all = self.sys_topics.subscribers();
            all.iter().map(|((_, filter), subscriber)| (filter.clone(), subscriber.clone())).collect()
        };
        for (filter, subscriber) in subscribers {
            self.send(&subscriber, &filter, changed, Retain::No);
        }
    }

    /// Puts the values whose topics match into a subscriber's queue.
    pub(in crate::mqtt) fn send(&self, to: &Subscriber, filter: &str, values: &[Value], retain: Retain) {
        if to.queue.lock().machine.ready() >= BEHIND_MIN {
            return;
        }
        let client = Client::operator(self.broker.clone(), to.vhost.clone());
        let (mut publishing, mut headers) = (Publishing::new(&client), Headers::default());
        publishing.begin_batch(&client, now_ms());
        let about = About { qos: Qos::AtMostOnce, retain, ..About::default() };
        for (name, value) in values {
            let name = values::topic(name);
            if !topic::matches(filter, &name) {
                continue;
            }
            let header = headers.encode(&name, about, Properties::default(), value.len());
            let Ok(header) = HeaderView::parse(header) else { continue };
            let routing_key = topic_keys::translate(&name);
            let exchange = &self.settings.exchange;
            let named = Destination { exchange, routing_key: &routing_key, mandatory: false };
            // Refused only when the queue is deleted.
            let _ = publishing.announce_into(
                &client,
                &to.queue,
                named,
                Message { header, body: value.as_bytes() },
            );
        }
        publishing.flush();
    }
}
