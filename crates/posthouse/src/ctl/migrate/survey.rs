//! What is still at the RabbitMQ of a migration, and what of it cannot move.

use std::collections::BTreeMap;

use posthouse_amqp::handshake::client::PRODUCT;
use posthouse_vhosts::vhost::link_parameters::MIGRATION;
use serde_json::Value;

use super::rabbitmq::RabbitMq;
use super::{rows, text};
use crate::ctl::client::CtlError;

/// Objects that a line names.
const NAMED: usize = 5;

/// The queues and clients of a RabbitMQ.
pub(super) struct Survey {
    pub(super) queues: Vec<Value>,
    /// Its connections, without those of the migration.
    pub(super) clients: Vec<Value>,
}

/// Whether a connection is one of the migration's own, by its client's properties.
pub(super) fn is_of_migration(properties: &Value) -> bool {
    properties["product"] == PRODUCT && text(&properties["connection_name"]).starts_with(MIGRATION)
}

/// Returns why the messages of a queue stay behind, if they do.
pub(super) fn hindrance(queue: &Value) -> Option<&'static str> {
    let name = text(&queue["name"]);
    Some(match queue {
        _ if queue["type"] == "stream" => "streams, with their offsets",
        _ if queue["exclusive"] == true || queue["auto_delete"] == true => "exclusive and auto-delete queues",
        _ if name.starts_with("mqtt-") => "the queues of MQTT sessions",
        _ if name.starts_with("amq.") => "queues that RabbitMQ has named",
        _ if !queue["arguments"]["x-internal-purpose"].is_null() => {
            "the queues of other brokers' federation links"
        }
        _ => return None,
    })
}

/// Names the first few of some objects.
pub(super) fn named<'a>(objects: impl IntoIterator<Item = &'a Value>) -> String {
    let all: Vec<_> = objects.into_iter().map(|row| format!("{} in {}", row["name"], row["vhost"])).collect();
    let more = all.len().checked_sub(NAMED).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    all[..all.len().min(NAMED)].join(", ") + &more.unwrap_or_default()
}

impl Survey {
    pub(super) fn of(old: &RabbitMq) -> Result<Self, CtlError> {
        let columns = "vhost,name,type,exclusive,auto_delete,arguments,messages,effective_policy_definition";
        let queues = old.list(&format!("queues?columns={columns}"))?;
        let mut clients = old.list("connections?columns=vhost,name,user,protocol,client_properties")?;
        clients.retain(|client| !is_of_migration(&client["client_properties"]));
        Ok(Self { queues, clients })
    }

    /// The queues whose messages move.
    pub(super) fn moving(&self) -> impl Iterator<Item = &Value> {
        self.queues.iter().filter(|queue| hindrance(queue).is_none())
    }

    /// Their messages.
    pub(super) fn messages(&self) -> u64 {
        self.moving().filter_map(|queue| queue["messages"].as_u64()).sum()
    }

    /// Returns a line for each kind of queue whose messages stay behind.
    pub(super) fn staying(&self) -> Vec<String> {
        let mut kinds = BTreeMap::<_, Vec<_>>::new();
        self.queues.iter().for_each(|queue| {
            hindrance(queue).into_iter().for_each(|why| kinds.entry(why).or_default().push(queue))
        });
        let line = |(kind, queues): (&str, Vec<&Value>)| {
            let messages: u64 = queues.iter().filter_map(|queue| queue["messages"].as_u64()).sum();
            format!("The {messages} messages of {kind} do not move: {}.", named(queues))
        };
        kinds.into_iter().map(line).collect()
    }

    /// Returns a line for each thing that an operator must know beforehand.
    pub(super) fn warnings(&self, definitions: &Value) -> Vec<String> {
        let of = |section: &str, is_meant: &dyn Fn(&Value) -> bool| {
            named(rows(&definitions[section]).iter().filter(|row| is_meant(row)))
        };
        let is_link = |row: &Value| {
            posthouse_vhosts::vhost::link_parameters::COMPONENTS.contains(&text(&row["component"]))
        };
        let is_spoken =
            |client: &&Value| ["0-9-1", "MQTT"].iter().any(|known| text(&client["protocol"]).contains(known));
        let found = [
            (
                "Messages that wait in delayed exchanges do not move",
                of("exchanges", &|row| row["type"] == "x-delayed-message"),
            ),
            (
                "These shovels and upstreams are imported paused; use resume_link when RabbitMQ's have stopped",
                of("parameters", &is_link),
            ),
            (
                "These clients speak a protocol that Posthouse lacks",
                named(self.clients.iter().filter(|client| !is_spoken(client))),
            ),
        ];
        let found = found
            .into_iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(what, names)| format!("{what}: {names}."));
        let always = [
            "A message that moves starts its time to live anew.",
            "Direct reply-to and replies to exclusive queues do not cross between the brokers.",
        ];
        self.staying().into_iter().chain(found).chain(always.map(str::to_owned)).collect()
    }
}
