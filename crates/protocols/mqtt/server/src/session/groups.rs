//! Shared subscriptions: the members of a group consume from one queue.
//!
//! The queue does not depend on the member that declares it. It exists while a session has the subscription
//! (`node/src/broker/declare/mqtt_groups.rs`), and stores its messages on disk once a persistent session has joined.

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::Name;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::durability::Durability;
use posthouse_model::text::topic_keys;
use posthouse_mqtt::packet::SubscribeOptions;
use posthouse_mqtt::session::subscriptions::{Subscription, Terms};
use posthouse_mqtt::topic::Shared;
use posthouse_node::broker::declare::QueueDeclaration;
use posthouse_node::session::permissions::ReadableQueue;
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_vhosts::queue::mqtt_names::{self, QUEUE_PREFIX};

use crate::failure::Failure;
use crate::session::Session;
use crate::session::consumers::{Member, Source, consume};
use crate::session::resume::{lifetime_ms, limits};

/// How long a replicated queue outlives its group while a node is down, unless a member had a longer expiry.
const EXPIRY_MS: u64 = 60_000;

/// The argument that keeps the messages of a durable queue in memory.
const DURABILITY: &str = "x-durability";

/// The prefix of shared subscriptions in binding keys.
const KEY_PREFIX: &str = "$share.";

impl Session {
    /// Consumes from the queue of a shared subscription. The session's own binding must exist: it keeps the queue from
    /// being deleted meanwhile.
    pub(super) fn join_group(
        &mut self,
        filter: &str,
        shared: Shared<'_>,
        subscription: Subscription,
    ) -> Result<(), Failure> {
        if let Some(slot) = self.deliveries.consumer(filter) {
            self.consuming.unsubscribe(&self.client, &mut self.deliveries, slot);
        }
        let queue = self.group_queue(format!("{QUEUE_PREFIX}{filter}"))?;
        let binding = BindingRecord {
            source: Name::truncated(&self.mqtt.settings.exchange),
            destination: DestinationName::Queue(queue.definition.name.clone()),
            routing_key: Name::truncated(&topic_keys::translate(shared.filter)),
            arguments: FieldTable::default(),
        };
        self.client.bind(&mut self.publishing, binding)?;
        let (broker, vhost) = (&self.client.broker, &self.client.vhost);
        if self.is_durable {
            broker.set_queue_arguments(vhost, &queue, &[DURABILITY], Vec::new());
        }
        if self.is_durable && broker.is_in_cluster() {
            // The queue's leader may not know this member: its node, or the session, may be of an earlier version.
            broker.extend_queue_lifetime(vhost, &queue, lifetime_ms(self.expiry_s));
        }
        self.update_limits(&queue, self.mqtt.settings.session_limits);
        // Another member may just have made the binding.
        self.wait_for_definitions();
        let SubscribeOptions { qos, retain_as_published, .. } = subscription.options;
        let terms = Terms { qos, retain_as_published, ids: Vec::from_iter(subscription.id) };
        let member = Member { terms, begins_with_wildcard: shared.filter.starts_with(['+', '#']) };
        let (client, deliveries) = (&self.client, &mut self.deliveries);
        consume(
            &mut self.consuming,
            client,
            deliveries,
            (queue, filter),
            Source::Shared(Box::new(member)),
            self.connected_at,
        )?;
        Ok(())
    }

    /// Returns the queue of a shared subscription, declaring it if needed. In a cluster, groups span nodes.
    fn group_queue(&mut self, own: String) -> Result<ReadableQueue, Failure> {
        if self.client.vhost.find_queue(&own).is_some() {
            return Ok(self.client.queue_to_read(&own)?);
        }
        let name = if self.client.broker.is_in_cluster() { mqtt_names::of_cluster(own) } else { own };
        if self.client.vhost.find_queue(&name).is_some() {
            return Ok(self.client.queue_to_consume(&name)?);
        }
        let arguments = self.group_arguments();
        // Durable in any case: that cannot be changed when a persistent session joins.
        let declaration =
            QueueDeclaration { name: name.clone(), durable: true, arguments, ..QueueDeclaration::default() };
        match self.client.unrecorded(|client| client.declare_queue_here(declaration)) {
            Err(error) if self.client.vhost.find_queue(&name).is_none() => Err(error.into()),
            // Another member may have declared it meanwhile, with other arguments.
            _ => Ok(self.client.queue_to_consume(&name)?),
        }
    }

    fn group_arguments(&self) -> FieldTable {
        let mut arguments = limits(self.mqtt.settings.session_limits);
        let mut add = |name: &str, value| arguments.push((name.to_owned(), value));
        let kind = if self.client.broker.is_in_cluster() {
            // Node failures must not exhaust a delivery limit.
            add("x-delivery-limit", FieldValue::I64(-1));
            QueueKind::Quorum
        } else if self.is_durable {
            self.mqtt.settings.durable_queue_type
        } else {
            add(DURABILITY, FieldValue::string(Durability::Memory.name()));
            QueueKind::Classic
        };
        add(QUEUE_TYPE, FieldValue::string(kind.name()));
        add("x-expires", FieldValue::I64(EXPIRY_MS as i64));
        FieldTable(arguments)
    }
}

/// Returns a shared subscription's binding key without prefix and group, to which topic permissions apply; none for
/// other keys.
pub(super) fn inner_key(key: &str) -> Option<&str> {
    key.strip_prefix(KEY_PREFIX)?.split_once('.').map(|(_, inner)| inner)
}
