//! The advisories of temporary destinations. Every client subscribes to them, and refuses to send to a temporary
//! destination that they have not announced.
//!
//! Each such destination has an exclusive queue, so every node learns of it from the definitions, and before its
//! creator gets the response. Nothing else passes between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_model::text::temporary_topics::{NAMED_QUEUE_PREFIX, NAMED_TOPIC_PREFIX, is_named_by_client};
use posthouse_node::broker::Broker;
use posthouse_node::session::client::Client;
use posthouse_openwire::{
    ConsumerId, Destination, DestinationInfo, DestinationKind, DestinationOperation, Frame, Message,
    MessageDispatch, MessageId, ProducerId,
};
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::monitoring::events::TemporaryWatcher;
use posthouse_vhosts::vhost::VirtualHost;

use crate::connection::{Connection, Key};

/// An advisory topic, the kind of destination that it announces, and the prefix of their queues.
type Kind = (&'static str, DestinationKind, &'static str);

const KINDS: [Kind; 2] = [
    ("ActiveMQ.Advisory.TempQueue", DestinationKind::TemporaryQueue, NAMED_QUEUE_PREFIX),
    ("ActiveMQ.Advisory.TempTopic", DestinationKind::TemporaryTopic, NAMED_TOPIC_PREFIX),
];

/// The temporary destinations of the virtual hosts that have had a subscriber, and these subscribers.
#[derive(Debug, Default)]
pub(crate) struct Advisories(Mutex<BTreeMap<Name, OfVhost>>);

#[derive(Debug, Default)]
struct OfVhost {
    /// Tells the virtual host from a later one of the same name.
    vhost: Weak<VirtualHost>,
    queues: BTreeSet<Name>,
    /// By connection and consumer.
    news: BTreeMap<(u64, Key), Arc<News>>,
}

/// What a subscriber has yet to be told. Changes that undo each other are dropped, so a slow client costs no more
/// memory than the destinations do.
#[derive(Debug)]
struct News {
    /// By queue: whether it exists.
    changes: Mutex<BTreeMap<Name, bool>>,
    waker: Arc<SessionWaker>,
}

impl Advisories {
    /// Begins to follow a broker's queues.
    pub(crate) fn start(broker: &Broker) -> Arc<Self> {
        let advisories = Arc::new(Self::default());
        let is_first = broker.events().temporary_watcher.set(advisories.clone()).is_ok();
        debug_assert!(is_first, "all listeners of a broker start together");
        advisories
    }

    fn subscribe(&self, client: &Client, key: Key) -> Arc<News> {
        // Under the virtual host's lock, no change is missed or noted twice.
        client.vhost.look(|inner| {
            let mut all = self.0.lock();
            all.retain(|_, known| known.vhost.strong_count() > 0);
            let (known, vhost) =
                (all.entry(client.vhost.name().clone()).or_default(), Arc::downgrade(&client.vhost));
            if !known.vhost.ptr_eq(&vhost) {
                let names = inner.queues.values().map(|queue| &queue.definition.name);
                known.queues = names.filter(|name| is_named_by_client(name)).cloned().collect();
                known.vhost = vhost;
            }
            let changes = Mutex::new(known.queues.iter().map(|queue| (queue.clone(), true)).collect());
            let news = Arc::new(News { changes, waker: client.waker().clone() });
            known.news.insert((client.info.id, key), news.clone());
            news
        })
    }
}

impl TemporaryWatcher for Advisories {
    fn note(&self, vhost: &Name, queue: &Name, exists: bool) {
        let mut all = self.0.lock();
        let Some(known) = all.get_mut(vhost) else { return };
        let is_change = if exists { known.queues.insert(queue.clone()) } else { known.queues.remove(queue) };
        for news in known.news.values().filter(|_| is_change) {
            let mut changes = news.changes.lock();
            if changes.remove(queue).is_none() {
                changes.insert(queue.clone(), exists);
            }
            drop(changes);
            news.waker.position_passed();
        }
    }
}

/// The consumers of a connection that read advisories. Their acknowledgements change nothing.
#[derive(Default)]
pub(crate) struct Watchers {
    all: BTreeMap<Key, Watcher>,
    /// How many advisories they have had.
    sent: i64,
}

struct Watcher {
    kinds: Vec<Kind>,
    news: Arc<News>,
    advisories: Arc<Advisories>,
    /// Its place there.
    place: (Name, (u64, Key)),
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(known) = self.advisories.0.lock().get_mut(&self.place.0) {
            known.news.remove(&self.place.1);
        }
    }
}

impl Watchers {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn remove(&mut self, keys: RangeInclusive<Key>) {
        self.all.extract_if(keys, |_, _| true).for_each(drop);
    }
}

impl Connection {
    /// Subscribes a consumer if its destination has nothing but these advisories. Returns whether it has.
    pub(crate) fn watch(&mut self, key: Key, destination: &Destination<'_>) -> bool {
        let kind_of = |name: &str| KINDS.into_iter().find(|(topic, ..)| *topic == name.trim());
        let kinds: Option<Vec<_>> = destination.name.splitn(KINDS.len(), ',').map(kind_of).collect();
        let Some(kinds) = kinds.filter(|_| destination.kind == DestinationKind::Topic) else { return false };
        self.watchers.remove(key..=key);
        let advisories = self.agreed.shared.advisories.clone();
        let place = (self.client.vhost.name().clone(), (self.client.info.id, key));
        let news = advisories.subscribe(&self.client, key);
        self.watchers.all.insert(key, Watcher { kinds, news, advisories, place });
        true
    }

    /// Sends advisories while the output has capacity. Returns whether there were any.
    pub(crate) fn advise(&mut self) -> bool {
        let (connection_id, before) = (self.registration.connection_id.as_str(), self.watchers.sent);
        for (&(session_id, value), watcher) in &self.watchers.all {
            while self.out.capacity() > 0 {
                let Some((queue, exists)) = watcher.news.changes.lock().pop_first() else { break };
                let with = |&(topic, kind, prefix): &Kind| Some((topic, kind, queue.strip_prefix(prefix)?));
                let Some((topic, kind, name)) = watcher.kinds.iter().find_map(with) else { continue };
                let info = DestinationInfo {
                    destination: Destination { kind, name: name.into() },
                    operation: if exists { DestinationOperation::Add } else { DestinationOperation::Remove },
                    ..DestinationInfo::default()
                };
                self.watchers.sent += 1;
                let id = MessageId {
                    // No producer of the client has this session.
                    producer_id: ProducerId {
                        connection_id: connection_id.into(),
                        session_id: -1,
                        value: self.subscribers.base,
                    },
                    producer_sequence_id: self.watchers.sent,
                    ..MessageId::default()
                };
                let dispatch = MessageDispatch {
                    consumer_id: ConsumerId { connection_id: connection_id.into(), session_id, value },
                    destination: Some(Destination::topic(topic)),
                    message: Some(Message::advisory(id, Destination::topic(topic), info)),
                    redelivery_counter: 0,
                };
                Frame::new(dispatch).encode(self.agreed.version, &mut self.out.bytes);
            }
        }
        self.watchers.sent > before
    }
}
