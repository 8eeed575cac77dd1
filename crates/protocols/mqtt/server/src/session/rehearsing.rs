//! Holds a packet back until the identity provider has said what its checks need to know.

use std::ops::ControlFlow;

use posthouse_model::text::{long_keys, topic_keys};
use posthouse_mqtt::packet::{Kind, Packet, Publish, Qos};
use posthouse_mqtt::property::Property;
use posthouse_node::session::permissions::Operation;
use posthouse_queue::topology::DestinationName;
use posthouse_vhosts::queue::mqtt_names::{self, QUEUE_PREFIX, SHARED};

use crate::failure::Failure;
use crate::session::Session;
use crate::session::consumers::MARKS;
use crate::session::named_queues::NamedQueue;
use crate::session::publish::rehearse_topic;
use crate::session::subscribe::topic_part;

impl Session {
    /// Returns whether a packet can be handled now. If not, the session is woken when it can.
    #[inline(never)]
    pub(super) fn is_prepared_for(&mut self, packet: &Packet<'_>) -> Result<bool, Failure> {
        if let Packet::Disconnect(auth) = packet
            && auth.kind == Kind::Auth
            && self.client.has_token()
            && !self.client.has_key_for(auth.properties.binary(Property::AuthData).unwrap_or_default())
        {
            return Ok(false);
        }
        self.rehearse(|session| match packet {
            Packet::Disconnect(auth) if auth.kind == Kind::Auth => {
                session.client.rehearse_vhost();
                session.may_keep_subscriptions();
            }
            Packet::Publish(publish) => session.rehearse_publish(publish),
            Packet::Ack(ack) if ack.kind == Kind::PubRec => session.rehearse_marks(),
            Packet::Subscribe(subscribe) => {
                for (filter, options) in subscribe.filters.iter() {
                    let index = usize::from(options.qos != Qos::AtMostOnce);
                    if session.queues[index].is_none() {
                        session.rehearse_new_queue(&session.queue_name(index));
                    }
                    session.rehearse_binding(filter);
                    session.rehearse_other_queue(filter);
                }
            }
            Packet::Unsubscribe(unsubscribe) => {
                unsubscribe.filters.iter().for_each(|(filter, _)| session.rehearse_binding(filter));
            }
            _ => {}
        })
    }

    /// Returns whether the session can begin now. If not, it is woken when it can.
    pub(super) fn is_prepared_to_start(&mut self, is_clean: bool) -> Result<bool, Failure> {
        self.rehearse(|session| {
            if session.expiry_s > 0 {
                session.client.rehearse(Operation::ConfigureQueue(&session.queue_name(1)));
            }
            for index in 0..=MARKS {
                let own = mqtt_names::queue_name(&session.key.1, index);
                for name in [mqtt_names::of_cluster(own.clone()), own] {
                    session.rehearse_earlier_queue(&name, is_clean);
                }
            }
        })
    }

    fn rehearse(&mut self, checks: impl FnOnce(&mut Self)) -> Result<bool, Failure> {
        if let ControlFlow::Break(is_ready) = self.client.begin_rehearsal(&mut self.publishing)? {
            return Ok(is_ready);
        }
        checks(self);
        Ok(self.client.end_rehearsal())
    }

    fn rehearse_publish(&mut self, publish: &Publish<'_>) {
        if publish.head.qos == Qos::ExactlyOnce {
            self.rehearse_marks();
        }
        let alias = publish.properties.number(Property::TopicAlias).filter(|_| publish.head.topic.is_empty());
        let aliased = alias.and_then(|alias| self.received_aliases.as_mut()?.resolve(alias, "").ok());
        let name = aliased.unwrap_or(publish.head.topic);
        if self.publishing.get(&self.client).find_route(name.as_bytes()).is_none() {
            rehearse_topic(&mut self.client, &self.mqtt, name);
        }
    }

    fn rehearse_marks(&mut self) {
        if self.is_durable && !self.exactly_once.has_queue() {
            self.client.rehearse(Operation::ConfigureQueue(&self.queue_name(MARKS)));
        }
    }

    /// Rehearses declaring a queue, and binding to it.
    fn rehearse_new_queue(&mut self, name: &str) {
        self.client.rehearse(Operation::ConfigureQueue(name));
        self.client.rehearse(Operation::Enqueue(name));
    }

    /// Rehearses making or removing the binding of a subscription.
    fn rehearse_binding(&mut self, filter: &str) {
        for queue in self.queues.iter().flatten() {
            self.client.rehearse(Operation::Enqueue(&queue.definition.name));
        }
        if let Some(topic) = topic_part(&topic_keys::translate(filter)) {
            self.client.rehearse(Operation::Subscribe { exchange: &self.mqtt.settings.exchange, key: topic });
        }
    }

    /// Rehearses consuming from the queue of a group, or from one that a filter names.
    fn rehearse_other_queue(&mut self, filter: &str) {
        if filter.starts_with(SHARED) {
            let name = format!("{QUEUE_PREFIX}{filter}");
            self.rehearse_new_queue(&name);
            self.client.rehearse(Operation::Consume(&name));
        } else if let Ok(Some(named)) = NamedQueue::read(filter) {
            self.client.rehearse(Operation::Consume(named.name));
        }
    }

    /// Rehearses discarding or resuming a queue of an earlier connection, if it exists.
    fn rehearse_earlier_queue(&mut self, name: &str, is_clean: bool) {
        let Some(queue) = self.client.vhost.find_queue(name) else { return };
        self.client.rehearse(Operation::DeleteQueue(name));
        if is_clean {
            return;
        }
        self.client.rehearse(Operation::Consume(name));
        let destination = DestinationName::Queue(queue.definition.name.clone());
        let bindings = self.client.vhost.with_topology(|topology| topology.bindings_to(&destination));
        for binding in &bindings {
            let filter =
                topic_keys::translate(long_keys::of_binding(&binding.routing_key, &binding.arguments));
            self.rehearse_binding(&filter);
            self.rehearse_other_queue(&filter);
        }
    }
}
