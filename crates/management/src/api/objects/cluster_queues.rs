//! Queues in a cluster. Every node knows their definitions, but only a queue's leader knows its numbers.
//!
//! A list takes two rounds: the nodes send an index, by which this node selects and sorts, and then the rows of the
//! page. A queue for which no node sends a row is down. So no queue is missing or listed twice while leaders change.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_admin::descriptions::DescribeQueues;
use posthouse_admin::listings::consumers_of;
use posthouse_model::name::Name;
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_statistics::Statistics;
use posthouse_vhosts::queue::role::QueueRole;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::queues::{self, Detail, Queues, Selection};
use super::roles::RoleFilter;
use crate::api::clients::channels;
use crate::http::request::call::Call;
use crate::http::response::reply::Answer;
use crate::listing::{Key, Keys, Objects, listed_objects, shown};
use crate::measures::LENGTHS;

/// Maximum number of rows in one answer of another node.
const ASKED_MAX: usize = 1_000;

const BUFFERED: &str = "messages_buffered";
const EXCLUSIVE_TAG: &str = "exclusive_consumer_tag";
const ACTIVE_TAG: &str = "single_active_consumer_tag";

/// Fields by which any node can sort the queues that it knows.
const DEFINED: [&str; 5] = ["name", "vhost", "durable", "auto_delete", "type"];

/// A virtual host and the name of a queue.
type QueueName = (String, String);

/// Asks a node for what another one needs to select and sort queues.
#[derive(Serialize, Deserialize)]
pub(crate) struct IndexQueues {
    vhosts: Vec<String>,
    only: Option<String>,
    sort: Option<String>,
}

impl Command for IndexQueues {
    const NAME: &str = "index_queues";
    type Output = QueueIndex;
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct QueueIndex {
    /// The selected queues that the node leads, with their sort keys, unless their definitions say as much.
    led: Vec<(QueueName, Key<'static>)>,
    buffered: Vec<(QueueName, u64)>,
}

impl IndexQueues {
    pub(crate) fn run(&self, broker: &Arc<Broker>, statistics: &Statistics) -> QueueIndex {
        let queues = Queues::select(broker, statistics, &self.vhosts, &|_| true, Detail::Full);
        // The other node has checked the filter.
        let only = queues::only(self.only.as_deref()).ok().flatten();
        let sort = self.sort.as_deref().unwrap_or("name");
        let needs_all = only.is_some() || !DEFINED.contains(&sort);
        let (keys, mut index) = (queues.keys(sort), QueueIndex::default());
        for (place, stats) in (0..queues.count()).map(|place| (place, queues.stats(place))) {
            let definition = &stats.queue.definition;
            let name = || (definition.vhost.to_string(), definition.name.to_string());
            let buffered = stats.buffered() + broker.deliveries_left_by(&stats.queue);
            if buffered > 0 {
                index.buffered.push((name(), buffered));
            } else if stats.is_led_here
                && (needs_all || stats.queue.role.is_local())
                && only.is_none_or(|only| only(stats))
            {
                index.led.push((name(), keys(place).into_owned()));
            }
        }
        index
    }
}

/// A queue of the list.
enum Entry {
    /// One that this node knows, with its place there and its leader's sort key.
    Known { place: usize, key: Option<Key<'static>>, buffered: u64 },
    /// One of an MQTT session that only its node knows.
    Unshared { name: QueueName, key: Key<'static>, node: Name },
}

impl Entry {
    fn name<'a>(&'a self, own: &'a Queues) -> (&'a str, &'a str) {
        match self {
            Self::Known { place, .. } => (&own.definition(*place).vhost, &own.definition(*place).name),
            Self::Unshared { name, .. } => (&name.0, &name.1),
        }
    }
}

struct ClusterQueues {
    own: Queues,
    /// By virtual host and name.
    entries: Vec<Entry>,
    /// The rows that other nodes have sent or completed, by entry.
    rows: HashMap<usize, Value>,
}

/// Lists the queues of all nodes.
pub(super) fn list(
    call: &Call<'_>,
    vhosts: Vec<String>,
    (only, role): (Option<Selection>, &RoleFilter<'_>),
    detail: Detail,
) -> Answer {
    let given = |name| call.request.query(name).filter(|text| !text.is_empty()).map(str::to_owned);
    let command = IndexQueues { vhosts, only: given("only"), sort: given("sort") };
    let inquiry = Inquiry::of_others(call.broker(), &command);
    let own = Queues::select(
        call.broker(),
        &call.parts().statistics,
        &command.vhosts,
        &|stats| role.selects(&stats.queue),
        detail,
    );
    let (mut keys, mut buffered, mut unshared) = (HashMap::new(), HashMap::<_, u64>::new(), Vec::new());
    for (node, index) in inquiry.answers() {
        for (name, key) in index.led {
            match QueueRole::of(&name.1).is_local() {
                true => unshared.push(Entry::Unshared { name, key, node: node.clone() }),
                false => keys.extend(own.place_of(&name.0, &name.1).map(|place| (place, key))),
            }
        }
        for ((vhost, name), messages) in index.buffered {
            if let Some(place) = own.place_of(&vhost, &name) {
                *buffered.entry(place).or_default() += messages;
            }
        }
    }
    let known = (0..own.count()).filter_map(|place| {
        let (stats, key) = (own.stats(place), keys.remove(&place));
        let left_behind = call.broker().deliveries_left_by(&stats.queue);
        let buffered = stats.buffered() + left_behind + buffered.get(&place).unwrap_or(&0);
        (key.is_some() || only.is_none_or(|only| only(stats))).then_some(Entry::Known {
            place,
            key,
            buffered,
        })
    });
    let mut entries: Vec<Entry> = known.collect();
    if !unshared.is_empty() && role.selects_sessions() {
        entries.append(&mut unshared);
        entries.cold_sort_by(|a, b| a.name(&own).cmp(&b.name(&own)));
    }
    listed_objects(call.request, ClusterQueues { own, entries, rows: HashMap::new() })
}

impl ClusterQueues {
    /// Like [`name_sole_consumer`], for the entries that are shown.
    fn name_sole_consumers(&mut self, shown: &[usize]) {
        let (mut asked, mut entries) = (Vec::new(), HashMap::new());
        for &at in shown {
            let Entry::Known { place, .. } = self.entries[at] else { continue };
            let queue = &self.own.stats(place).queue;
            let (has_consumers, is_exclusive) = match self.rows.get(&at) {
                Some(row) => (row["consumers"].as_u64() > Some(0), row[EXCLUSIVE_TAG].is_string()),
                None => {
                    let is_exclusive = queues::exclusive_consumer_tag(queue).is_some();
                    (!queue.lock().machine.consumers().is_empty(), is_exclusive)
                }
            };
            if is_exclusive || has_consumers && queue.lock().setup.settings().single_active_consumer {
                asked.push(queue.clone());
                entries.insert(place, at);
            }
        }
        if asked.is_empty() {
            return;
        }
        // A session that does not answer costs the list only these tags.
        for consumer in consumers_of(&self.own.broker, &asked).unwrap_or_default() {
            let place = self.own.place_of(&consumer.vhost, &consumer.queue_name);
            let Some((&place, &at)) = place.and_then(|place| entries.get_key_value(&place)) else { continue };
            let row = self.rows.entry(at).or_insert_with(|| self.own.take(place));
            if consumer.exclusive {
                row[EXCLUSIVE_TAG] = consumer.consumer_tag.as_str().into();
            }
            if consumer.activity_status == "single_active" {
                row[ACTIVE_TAG] = consumer.consumer_tag.into();
            }
        }
    }
}

impl Objects for ClusterQueues {
    fn count(&self) -> usize {
        self.entries.len()
    }

    fn name(&self, at: usize) -> Option<&str> {
        Some(self.entries[at].name(&self.own).1)
    }

    fn keys<'a>(&'a self, path: &'a str) -> Keys<'a> {
        let own = self.own.keys(path);
        Box::new(move |at| match &self.entries[at] {
            Entry::Known { buffered, .. } if path == BUFFERED => Key::Number(*buffered as f64),
            Entry::Known { key: Some(key), .. } | Entry::Unshared { key, .. } => key.clone(),
            Entry::Known { place, .. } if path == "state" && !self.own.stats(*place).is_led_here => {
                Key::text("down")
            }
            Entry::Known { place, .. } => own(*place),
        })
    }

    fn prepare(&mut self, shown: &mut Vec<usize>) {
        let (broker, defined_only) = (&self.own.broker, self.own.detail == Detail::Definition);
        for part in shown.chunks(ASKED_MAX) {
            let mut by_node: HashMap<Name, Vec<usize>> = HashMap::new();
            for &at in part {
                let node = match &self.entries[at] {
                    Entry::Known { place, .. } => {
                        queues::home_of(broker.vhosts(), &self.own.stats(*place).queue)
                    }
                    Entry::Unshared { node, .. } => Some(node.clone()),
                };
                node.into_iter().for_each(|node| by_node.entry(node).or_default().push(at));
            }
            let mut inquiry = Inquiry::new(broker);
            for (node, entries) in &by_node {
                let names = entries.iter().map(|at| self.entries[*at].name(&self.own));
                let queues = names.map(|(vhost, name)| (vhost.to_owned(), name.to_owned())).collect();
                inquiry.ask(node, &DescribeQueues { queues, defined_only });
            }
            for (node, rows) in inquiry.answers() {
                self.rows.extend(by_node[&node].iter().copied().zip(rows).filter(|(_, row)| row.is_object()));
            }
        }
        // A session may have ended since the first round.
        shown.retain(|at| matches!(self.entries[*at], Entry::Known { .. }) || self.rows.contains_key(at));
        if self.own.detail == Detail::Full {
            self.name_sole_consumers(shown);
        }
    }

    fn take(&mut self, at: usize) -> Value {
        let sent = self.rows.remove(&at);
        let Entry::Known { place, buffered, .. } = self.entries[at] else { return sent.unwrap_or_default() };
        let mut row = match sent {
            Some(Value::Object(mut row)) if self.own.detail == Detail::Totals => {
                let own = self.own.take(place);
                row.retain(|field, _| {
                    own.get(field).is_some() || LENGTHS.iter().any(|(name, _)| name == field)
                });
                row.into()
            }
            sent => sent.unwrap_or_else(|| self.own.take(place)),
        };
        if self.own.detail != Detail::Definition {
            row[BUFFERED] = buffered.into();
        }
        row
    }
}

/// Shows a queue as its leader does, with the messages that the other nodes buffer and the consumers of all nodes.
pub(super) fn merge(call: &Call<'_>, mut row: Value, others: Vec<Value>) -> Answer {
    let buffered: u64 = others.iter().chain([&row]).filter_map(|row| row[BUFFERED].as_u64()).sum();
    let is_led = |row: &Value| row["state"] != "down";
    if !is_led(&row)
        && let Some(Value::Object(fields)) = others.into_iter().find(is_led).or_else(|| of_leader(call, &row))
    {
        fields.into_iter().for_each(|(field, value)| row[field] = value);
    }
    row[BUFFERED] = buffered.into();
    if row.get("consumer_details").is_none() {
        let queue = call.vhost()?.find_queue(call.part(1));
        row["consumer_details"] = channels::consumers(call, queue.as_slice())?.into();
        name_sole_consumer(&mut row);
    }
    shown(call.request, row)
}

/// Fills in the tag of an exclusive or single active consumer, which its session knows and the leader may not.
pub(super) fn name_sole_consumer(row: &mut Value) {
    for (field, property, wanted) in [
        (EXCLUSIVE_TAG, "exclusive", Value::from(true)),
        (ACTIVE_TAG, "activity_status", Value::from("single_active")),
    ] {
        let consumers = row["consumer_details"].as_array().map_or(&[][..], Vec::as_slice);
        let sole = consumers.iter().find(|consumer| consumer[property] == wanted);
        if let Some(tag) = sole.map(|consumer| consumer["consumer_tag"].clone()) {
            row[field] = tag;
        }
    }
}

/// Fetches the row of a list from a leader whose version runs no handlers for other nodes.
fn of_leader(call: &Call<'_>, row: &Value) -> Option<Value> {
    let leader = row["node"].as_str().filter(|node| *node != call.broker().settings().node_name)?;
    let queues = vec![(call.part(0).to_owned(), call.part(1).to_owned())];
    let mut inquiry = Inquiry::new(call.broker());
    inquiry.ask(leader, &DescribeQueues { queues, defined_only: false });
    inquiry.rows().next()
}
