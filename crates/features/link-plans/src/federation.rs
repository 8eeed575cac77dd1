//! The parameters of federation, with RabbitMQ's keys, and the links of an exchange or a queue to an upstream.

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::headers::hops::{HopFilter, INTERNAL_PURPOSE};
use posthouse_queue::topology::ExchangeRecord;
use serde_json::{Map, Value};

use super::endpoint::Endpoint;
use super::fields::Fields;
use super::plan::{Declaration, Feed, LinkQueue, Plan, Stamp, Target, queue_name};

/// A broker that messages come from.
#[derive(Clone, Debug)]
pub(super) struct Upstream {
    /// What all its links have in common.
    pub(super) plan: Plan,
    /// The names there, unless they are the same as here.
    exchange: Option<String>,
    queue: Option<String>,
    max_hops: u64,
    /// Of the queue behind a federated exchange.
    queue_arguments: FieldTable,
    deletes_queue: bool,
}

impl Upstream {
    /// Reads an upstream, with the keys that a set replaces.
    pub(super) fn read(value: &Value, replaced: Option<&Map<String, Value>>) -> Result<Self, String> {
        let mut value = value.clone();
        if let Some((own, replaced)) = value.as_object_mut().zip(replaced) {
            own.extend(replaced.clone());
        }
        let mut fields = Fields::of(&value)?;
        // Bindings are always sent without waiting for each, on a channel of their own.
        fields.flag("bind-nowait")?;
        fields.word("channel-use-mode", &["multiple", "single"])?;
        let number = |number: Option<u64>| number.map(|number| FieldValue::I64(number as i64));
        let arguments = [
            ("x-expires", number(fields.number("expires")?)),
            ("x-message-ttl", number(fields.number("message-ttl")?)),
            ("x-ha-policy", fields.name("ha-policy")?.as_deref().map(FieldValue::string)),
            ("x-queue-type", fields.name("queue-type")?.as_deref().map(FieldValue::string)),
            (INTERNAL_PURPOSE, Some(FieldValue::string("federation"))),
        ];
        let arguments = arguments.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let upstream = Self {
            plan: Plan {
                sources: fields.endpoints("uri")?,
                destinations: Endpoint::local(),
                consumer_tag: fields.name("consumer-tag")?.unwrap_or_default(),
                prefetch: fields.prefetch("prefetch-count")?,
                acks_early: fields.acks_early()?,
                stamp: Stamp::Hop { trusts_user_id: fields.flag("trust-user-id")? },
                reconnect_delay: fields.reconnect_delay()?,
                ..Plan::default()
            },
            exchange: fields.name("exchange")?,
            queue: fields.name("queue")?,
            max_hops: fields.number("max-hops")?.unwrap_or(1),
            queue_arguments: FieldTable(arguments.collect()),
            deletes_queue: fields.word("resource-cleanup-mode", &["default", "never"])? == "default",
        };
        fields.finish().map(|()| upstream)
    }

    /// Returns the link of an exchange in this cluster and virtual host. Its queue has the name that RabbitMQ gives it.
    pub(super) fn of_exchange(&self, exchange: &ExchangeRecord, (cluster, vhost): (&str, &str)) -> Plan {
        let (own, plan) = (exchange.name.to_string(), self.plan.clone().placed_in(vhost));
        let upstream = self.exchange.clone().unwrap_or_else(|| own.clone());
        let downstream = match plan.sources.iter().all(|source| source.uri.vhost == vhost) {
            true if upstream == own => String::new(),
            true => format!(":{own}"),
            false => format!(":{vhost}:{own}"),
        };
        let name = queue_name(format!("federation: {upstream} -> {cluster}{downstream}"));
        let filter =
            HopFilter { max_hops: self.max_hops, cluster: cluster.to_owned(), vhost: vhost.to_owned() };
        Plan {
            queue: LinkQueue::durable(name, self.queue_arguments.clone()),
            feed: Feed::Federated { downstream: exchange.clone(), upstream, filter },
            owns_queue: self.deletes_queue,
            target: Target::Exchange(Some(own), None),
            ..plan
        }
    }

    /// Returns the link of a queue. It gets what the consumers upstream leave.
    pub(super) fn of_queue(&self, name: &str, declaration: Declaration, vhost: &str) -> Plan {
        let upstream = self.queue.as_deref().unwrap_or(name).to_owned();
        Plan {
            queue: LinkQueue { name: upstream, declaration: Some(declaration) },
            consumer_arguments: FieldTable(vec![("x-priority".to_owned(), FieldValue::I32(-1))]),
            is_on_demand: true,
            target: Target::Queue(LinkQueue { name: name.to_owned(), declaration: None }),
            ..self.plan.clone().placed_in(vhost)
        }
    }
}

/// The name of an upstream, and the keys of it that a set replaces.
pub(super) type Member = (String, Map<String, Value>);

/// Reads a set of upstreams.
pub(super) fn members(value: &Value) -> Result<Vec<Member>, String> {
    let member = |value: &Value| {
        let mut keys = value.as_object().ok_or("expected a list of JSON objects")?.clone();
        let name = keys.remove("upstream").and_then(|name| name.as_str().map(str::to_owned));
        if keys.contains_key("uri") {
            return Err("uri: a set cannot replace the URI of an upstream".to_owned());
        }
        Upstream::read(&serde_json::json!({"uri": "amqp://"}), Some(&keys))?;
        Ok((name.ok_or("upstream: expected a name")?, keys))
    };
    value.as_array().ok_or("expected a list of JSON objects")?.iter().map(member).collect()
}
