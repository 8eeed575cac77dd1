//! The problems of a cluster: outages first, and then those of all nodes as if they were one broker's.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::support::sort::ColdSort;
use posthouse_node::cluster::all_nodes::{SilentNode, minority_without, silent_nodes};
use posthouse_statistics::Sample;
use serde_json::{Value, json};

use super::problems::NAMED;
use crate::cluster::sums;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Reply};

/// The problems that nodes report, in the order of importance.
const ORDER: [&str; 25] = [
    "demoted",
    "alarm",
    "defect",
    "audit",
    "tiering",
    "blocked",
    "throttled",
    "limit",
    "database",
    "bridge",
    "link",
    "standby",
    "outbox_lag",
    "outbox_rejected",
    "backup",
    "parked",
    "orphaned_link",
    "groups_behind",
    "growing",
    "no_consumer",
    "dead_letters",
    "skipped_policy",
    "invalid_messages",
    "unroutable",
    "certificate",
];
/// Those among them that stay the problem of one node. The others are added up.
const OF_NODES: [&str; 16] = [
    "alarm",
    "defect",
    "audit",
    "tiering",
    "limit",
    "database",
    "bridge",
    "link",
    "standby",
    "outbox_lag",
    "outbox_rejected",
    "backup",
    "parked",
    "orphaned_link",
    "invalid_messages",
    "certificate",
];

/// Buffered messages by virtual host and queue.
type Buffered = BTreeMap<(String, String), u64>;

/// Reports each queue for which this node buffers messages.
pub(super) fn of_this_node(call: &Call<'_>, sample: &Sample) -> Vec<Value> {
    let seen = sample.vhosts.iter().filter(|stats| call.sees(stats.vhost.name()));
    let queues = seen.flat_map(|stats| stats.queues.iter()).filter(|stats| stats.buffered() > 0);
    let rows = queues.map(|stats| {
        let (vhost, name) = (stats.queue.definition.vhost.as_str(), stats.queue.definition.name.as_str());
        json!({"problem": "buffered", "vhost": vhost, "name": name, "messages": stats.buffered()})
    });
    rows.collect()
}

/// Says where the problems are that stay those of one node.
pub(super) fn name_node(call: &Call<'_>, problems: &mut [Value]) {
    for problem in
        problems.iter_mut().filter(|problem| OF_NODES.iter().any(|kind| problem["problem"] == *kind))
    {
        problem["node"] = call.broker().settings().node_name.as_str().into();
    }
}

pub(super) fn merge(call: &Call<'_>, own: Value, others: Vec<Value>) -> Answer {
    let mut reported = sums::sorted_rows(own, others, &["problem", "vhost", "node"]);
    let mut buffered = Buffered::new();
    for row in reported.extract_if(.., |row| row["problem"] == "buffered") {
        let queue = ["vhost", "name"].map(|field| row[field].as_str().unwrap_or_default().to_owned());
        *buffered.entry(queue.into()).or_default() += row["messages"].as_u64().unwrap_or_default();
    }
    reported.dedup_by(|more, all| {
        let is_same =
            all["node"].is_null() && all["problem"] == more["problem"] && all["vhost"] == more["vhost"];
        if is_same {
            add(all, more);
        }
        is_same
    });
    // Each node reports a database that has no owner, a standby that is behind, and a stream that is not tiered.
    let mut seen = BTreeSet::new();
    reported.retain(|row| {
        let identity = ["problem", "name", "reason"].map(|field| row[field].to_string());
        !matches!(row["problem"].as_str(), Some("database" | "standby" | "tiering")) || seen.insert(identity)
    });
    super::limits::keep_fullest(&mut reported);
    reported.iter_mut().for_each(keep_worst);
    reported.cold_sort_by_key(|row| ORDER.iter().position(|kind| row["problem"] == *kind));
    let silent = silent_nodes();
    let mut all = outages(call, &silent);
    all.extend(of_queues("queues_down", queues_down(call, &silent, &mut buffered)));
    // Their home node is back and takes them, or is cut from the node that buffers them.
    all.extend(of_queues("buffered", buffered));
    all.extend(reported);
    Ok(Reply::Json(all.into()))
}

fn add(all: &mut Value, more: &mut Value) {
    sums::add_fields(all, more, &["connections", "count", "returned", "dropped"]);
    for field in ["queues", "exchanges", "groups"] {
        if let Some(Value::Array(rows)) = all.get_mut(field) {
            rows.extend(sums::rows(more[field].take()));
        }
    }
}

/// Shortens the queues, exchanges or groups of a problem to the first ones of the cluster.
fn keep_worst(problem: &mut Value) {
    let measure = match problem["problem"].as_str() {
        Some("growing") => "growth",
        Some("groups_behind") => "delay_seconds",
        _ => "messages",
    };
    for field in ["queues", "exchanges", "groups"] {
        let Some(rows) = problem.get_mut(field).map(Value::take) else { continue };
        let mut rows = sums::sorted_rows(rows, Vec::new(), &["vhost", "name"]);
        if field == "exchanges" {
            rows.dedup_by(|more, all| {
                (all["name"] == more["name"]).then(|| sums::add_fields(all, more, &["messages"])).is_some()
            });
            problem["count"] = rows.len().into();
        }
        let weight = |row: &Value| row[measure].as_f64().unwrap_or_default();
        rows.cold_sort_by(|a, b| weight(b).total_cmp(&weight(a)));
        rows.truncate(NAMED);
        problem[field] = rows.into();
    }
}

/// Reports a missing majority, and the nodes that do not answer.
fn outages(call: &Call<'_>, silent: &[SilentNode]) -> Vec<Value> {
    let down: Vec<&str> = silent.iter().filter(|node| node.is_down).map(|node| node.name.as_str()).collect();
    let minority = minority_without(call.broker(), &down);
    let majority = minority
        .map(|minority| json!({"problem": "no_majority", "reason": minority.reason(), "nodes": down}));
    let nodes = silent.iter().map(|node| {
        let problem = if node.is_down { "node_down" } else { "node_silent" };
        json!({"problem": problem, "node": node.name.as_str(), "reason": node.reason})
    });
    majority.into_iter().chain(nodes).collect()
}

/// Finds the queues without a running home node or leader, and takes their counts out of `buffered`.
fn queues_down(call: &Call<'_>, silent: &[SilentNode], buffered: &mut Buffered) -> Buffered {
    let (broker, mut down) = (call.broker(), Buffered::new());
    if silent.is_empty() {
        return down;
    }
    let is_down =
        |home: &str| home.is_empty() || silent.iter().any(|node| node.is_down && *node.name == *home);
    let sample = call.parts().statistics.with_all_queues(broker);
    for vhost in sample.vhosts.iter().filter(|stats| call.sees(stats.vhost.name())) {
        for queue in vhost.queues.iter().map(|stats| &stats.queue) {
            let home = vhost.vhost.home_elsewhere(queue.id);
            if home.is_some_and(|home| is_down(&home)) || broker.minority_of(queue).is_some() {
                let key = (queue.definition.vhost.to_string(), queue.definition.name.to_string());
                let messages = buffered.remove(&key).unwrap_or_default();
                down.insert(key, messages);
            }
        }
    }
    down
}

/// Reports queues, those with the most buffered messages first.
fn of_queues(problem: &str, queues: Buffered) -> Option<Value> {
    let total: u64 = queues.values().sum();
    let mut queues = Vec::from_iter(queues);
    queues.cold_sort_by_key(|(_, messages)| Reverse(*messages));
    let named = queues.iter().take(NAMED);
    let named: Value = named
        .map(|((vhost, name), count)| json!({"vhost": vhost, "name": name, "messages_buffered": count}))
        .collect();
    let row = json!({"problem": problem, "count": queues.len(), "messages_buffered": total, "queues": named});
    (!queues.is_empty()).then_some(row)
}
