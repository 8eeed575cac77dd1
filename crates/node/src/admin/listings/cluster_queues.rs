//! Queue rows; remote queues are shown as their own nodes report them.

use std::collections::HashMap;

use posthouse_model::name::Name;
use serde_json::Value;

use crate::admin::descriptions::ListQueues;
use crate::admin::find_vhost;
use crate::admin::listings::{Result, paced_queues};
use crate::broker::Broker;

/// The rows of this node's own queues of a virtual host.
pub fn own_queues(broker: &Broker, vhost: &str) -> Result<Vec<Value>> {
    let rows = with_homes(broker, vhost)?.into_iter();
    Ok(rows.filter(|(home, _)| home.is_none()).map(|(_, row)| row).collect())
}

/// The rows of all queues of a virtual host. Queues of a stopped node have the state `down`, and their counts are the
/// messages buffered here for that node.
pub fn all_queues(broker: &Broker, vhost: &str) -> Result<Vec<Value>> {
    let mut asked: HashMap<Name, HashMap<String, Value>> = HashMap::new();
    let mut shown = |(home, mut row): (Option<Name>, Value)| {
        let Some(home) = home else { return row };
        let there = asked.entry(home.clone()).or_insert_with(|| {
            let rows = broker.call(&home, &ListQueues { vhost: vhost.to_owned() }).wait().unwrap_or_default();
            rows.into_iter().filter_map(|row| Some((row["name"].as_str()?.to_owned(), row))).collect()
        });
        there.remove(row["name"].as_str().unwrap_or_default()).unwrap_or_else(|| {
            row["node"] = (*home).into();
            row["state"] = "down".into();
            row
        })
    };
    Ok(with_homes(broker, vhost)?.into_iter().map(&mut shown).collect())
}

/// The rows of all queues known to this node, each with its home node if that is another one.
fn with_homes(broker: &Broker, vhost: &str) -> Result<Vec<(Option<Name>, Value)>> {
    let (host, node) = (find_vhost(broker.vhosts(), vhost)?, &broker.settings().node_name);
    let rows = paced_queues(broker, vhost)?.into_iter().map(|row| {
        let mut row = serde_json::to_value(row).unwrap_or_default();
        row["node"] = node.as_str().into();
        let queue = row["name"].as_str().and_then(|name| host.find_queue(name));
        (queue.and_then(|queue| host.home_elsewhere(queue.id)), row)
    });
    Ok(rows.collect())
}
