//! Reads and changes this node's window or history of one exchange, on behalf of the cluster.

use std::sync::{Arc, Weak};

use posthouse_model::ids::Lsn;
use posthouse_model::name::Name;
use posthouse_queue::admission::deduplication_window::shared::{SafeValue, Through};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::recent_history::Recorded;

use super::commands::{Contents, VALUES_MAX};
use crate::broker::Broker;

/// An exchange that compares or records messages. Nothing is added through it to a later exchange of its name.
#[derive(Clone)]
pub(super) struct ExchangeState {
    pub(super) vhost: Arc<VirtualHost>,
    pub(super) name: Name,
    id: DeclarationId,
    lifetime: Weak<()>,
}

impl ExchangeState {
    /// `None` if the exchange does not exist, or is of another type.
    pub(super) fn find(broker: &Broker, vhost: &str, name: &str) -> Option<Self> {
        Self::of(&broker.vhost(vhost).ok()?, &Name::truncated(name))
    }

    /// Like [`Self::find`], in a virtual host that is at hand.
    pub(super) fn of(vhost: &Arc<VirtualHost>, name: &Name) -> Option<Self> {
        vhost.with_topology(|topology| topology.has_state(name).then(|| Self::found(vhost, name)))
    }

    /// The caller holds the topology's lock.
    fn found(vhost: &Arc<VirtualHost>, name: &Name) -> Self {
        Self {
            vhost: vhost.clone(),
            name: name.clone(),
            id: vhost.exchange_id(name),
            lifetime: vhost.lifetime_of(name),
        }
    }

    /// Those of all virtual hosts.
    pub(super) fn all(broker: &Broker) -> Vec<Self> {
        let mut all = Vec::new();
        for vhost in broker.vhosts().list() {
            vhost.with_topology(|topology| {
                let found = topology.exchanges().into_iter().filter(|found| topology.has_state(&found.name));
                all.extend(found.map(|found| Self::found(&vhost, &found.name)));
            });
        }
        all
    }

    /// The id by which other nodes know it. During a rolling upgrade there may be none.
    pub(super) fn id(&self, broker: &Broker) -> Option<DeclarationId> {
        broker.is_unique_id(self.vhost.name(), &self.name, self.id).then_some(self.id)
    }

    /// Whether its history or window has been dropped since it was found.
    pub(super) fn has_ended(&self) -> bool {
        self.lifetime.strong_count() == 0
    }

    /// Returns the history, or the window from a position on, with the next position.
    pub(super) fn read(&self, from: u64) -> (Contents, u64) {
        let messages = self.vhost.histories().recorded(&self.name);
        let windows = self.vhost.windows();
        let page =
            windows.of(&self.name).map(|window| window.safe_values(from, Through::AnyNode, VALUES_MAX));
        drop(windows);
        let (values, next) = page.unwrap_or_default();
        (Contents::new(&values, &messages), next)
    }

    /// Returns what was published through this node, and has not been acknowledged by another.
    pub(super) fn unsent(&self, node: &Name) -> Contents {
        let values = self.vhost.windows().unsent(&self.name, node, VALUES_MAX);
        let messages = self.vhost.histories().unsent(&self.name, node);
        Contents::new(&values, &messages)
    }

    /// Records that a node has the last result of [`Self::unsent`].
    pub(super) fn acknowledge(&self, node: &Name) {
        self.vhost.windows().acknowledge(&self.name, node);
        self.vhost.histories().acknowledge(&self.name, node);
    }

    /// How many values the window takes before it evicts any.
    pub(super) fn room(&self) -> usize {
        let limits = self.vhost.with_topology(|topology| topology.window_limits(&self.name));
        let used = self.vhost.windows().of(&self.name).map_or(0, |window| window.len());
        limits.map_or(0, |limits| limits.size.saturating_sub(used))
    }

    /// Returns the values that the window lacks.
    pub(super) fn unknown(&self, contents: &Contents) -> Vec<SafeValue> {
        let windows = self.vhost.windows();
        contents.values().filter(|safe| !windows.has_safe(&self.name, safe.value, safe.until_ms)).collect()
    }

    /// Adds messages of other nodes to the history.
    pub(super) fn add_messages(&self, messages: Vec<Recorded>) {
        self.vhost.with_topology(|topology| {
            if let Some(length) = topology.history_length(&self.name).filter(|_| !self.has_ended()) {
                self.vhost.histories().merge(&self.name, length, messages);
            }
        });
    }

    /// Adds values to the window. Returns the log's position after them, or 0 if none is logged.
    pub(super) fn add_values(&self, services: &Services, values: &[SafeValue], through: Through) -> Lsn {
        let limits = self.vhost.with_topology(|topology| {
            // Under the topology's lock, so that no window outlives its exchange.
            topology.window_limits(&self.name).inspect(|_| self.vhost.windows().open(&self.name))
        });
        let Some(limits) = limits else { return 0 };
        let mut until = 0;
        for values in values.chunks(VALUES_MAX) {
            let durable = services.completed();
            // Taken first, because stamps must follow the order of the log.
            let Some(mut recorder) = services.recorder() else { break };
            let mut windows = self.vhost.windows();
            let Some((window, id)) = windows.with_id(&self.name).filter(|_| !self.has_ended()) else { break };
            let values = values
                .iter()
                .map(|&safe| SafeValue { is_persistent: safe.is_persistent && id.is_some(), ..safe });
            if let Some((note, id)) = window.add_safe(values, through, limits, now_ms()).zip(id) {
                recorder.record(None, |stage| _ = stage.note(id, &note.key, &note.value));
                until = recorder.position();
                window.logged(until, durable);
            }
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::exchange::ExchangeKind;
    use posthouse_model::field::FieldTable;
    use posthouse_queue::topology::ExchangeRecord;
    use posthouse_vhosts::vhost::recent_history::{Publication, Rank};

    use super::*;

    #[test]
    fn late_answer_does_not_enter_a_later_exchange_of_the_name() {
        let broker = crate::test_broker::broker();
        let vhost = broker.vhost("/").unwrap();
        let declare = |name: &str| {
            let exchange = ExchangeRecord {
                name: Name::truncated(name),
                kind: ExchangeKind::RecentHistory,
                durable: true,
                auto_delete: false,
                internal: false,
                arguments: FieldTable::default(),
            };
            broker.declare_exchange(&vhost, exchange).unwrap();
            ExchangeState::find(&broker, "/", name).unwrap()
        };
        let (earlier, other) = (declare("replaced"), declare("other"));
        vhost.delete_exchange(broker.store(), "replaced", false).unwrap();
        let later = declare("replaced");
        assert_eq!([&earlier, &other, &later].map(ExchangeState::has_ended), [true, false, false]);

        let message = Publication { route: b"\x01e\x01k", is_persistent: true, header: b"h", body: b"1" };
        for (state, expected) in [(earlier, 0), (later, 1)] {
            state.add_messages(vec![Recorded { rank: Rank::default(), message: message.to_kept() }]);
            assert_eq!(vhost.histories().of("replaced").len(), expected);
        }
    }
}
