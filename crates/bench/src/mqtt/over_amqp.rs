//! AMQP 0-9-1 publishers and subscribers, to measure delivery from one protocol to the other.

use anyhow::Result;
use posthouse_amqp::method::Method;
use posthouse_model::field::FieldTable;
use posthouse_model::text::topic_keys;
use posthouse_mqtt::packet::Qos;

use super::measured_run::Run;
use crate::amqp::consumer::{Acks, Consumer};
use crate::amqp::delivery::{Parser, consumer_tag};
use crate::amqp::producer::Producer;
use crate::amqp::template::{Headers, Shape, Template};
use crate::consuming::Consuming;
use crate::publishing::Publishing;
use crate::window::Window;
use posthouse_client::amqp_client::{CHANNEL, Client};
use posthouse_client::uri::Uri;

/// The exchange of MQTT's topics.
const EXCHANGE: &str = "amq.topic";

/// A consumer's prefetch count and acknowledgement batch size.
const PREFETCH: u16 = 1_000;
const ACK_EVERY: u64 = 100;

impl<'s> Run<'s> {
    /// Creates a publisher, with confirms if messages are to be acknowledged.
    pub(super) fn producer(
        &self,
        uri: &Uri,
        number: usize,
    ) -> Result<Publishing<'s, Producer<'s>, Template>> {
        let args = self.args;
        let mut client = Client::open(uri)?;
        let is_acknowledged = args.qos > Qos::AtMostOnce;
        if is_acknowledged {
            let select = Method::ConfirmSelect { nowait: false };
            client.call(&select, |m| matches!(m, Method::ConfirmSelectOk {}).then_some(()))?;
        }
        let template = Template::new(&Shape {
            producer: number as u16,
            exchange: EXCHANGE,
            keys: &[topic_keys::translate(&args.topic(args.topic_of(number)))],
            size: args.load.size,
            persistent: is_acknowledged,
            priorities: 1,
            headers: Headers::default(),
            max_payload: client.max_payload,
        });
        let task = self.publishing(number, is_acknowledged.then(|| Window::new(args.window())));
        Publishing::new(Producer::new(client, None), template, task)
    }

    /// Creates a subscriber with its own queue. It acknowledges deliveries if the QoS requires that.
    pub(super) fn consumer(&self, uri: &Uri, number: usize) -> Result<Consuming<'s, Consumer>> {
        let args = self.args;
        let mut client = Client::open(uri)?;
        let queue = &args.client_id("queue", number);
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: false,
            exclusive: true,
            auto_delete: false,
            nowait: false,
            arguments: FieldTable::default(),
        };
        client.call(&declare, |m| matches!(m, Method::QueueDeclareOk { .. }).then_some(()))?;
        for topic in self.topics_of(number) {
            let bind = Method::QueueBind {
                queue,
                exchange: EXCHANGE,
                routing_key: &topic_keys::translate(&topic),
                nowait: false,
                arguments: FieldTable::default(),
            };
            client.call(&bind, |m| matches!(m, Method::QueueBindOk {}).then_some(()))?;
        }
        let ack_every = (args.qos > Qos::AtMostOnce).then_some(ACK_EVERY);
        if ack_every.is_some() {
            let qos = Method::BasicQos { prefetch_size: 0, prefetch_count: PREFETCH, global: false };
            client.call(&qos, |m| matches!(m, Method::BasicQosOk {}).then_some(()))?;
        }
        let consume = Method::BasicConsume {
            queue,
            consumer_tag: &consumer_tag(0),
            no_local: false,
            no_ack: ack_every.is_none(),
            exclusive: false,
            nowait: true,
            arguments: FieldTable::default(),
        };
        client.send(CHANNEL, &[consume])?;
        let parser = Parser::new(args.load.size, 1, client.max_payload);
        let acks = ack_every.map(|every| Acks::new(every, false));
        Consuming::new(Consumer::new(client, parser, acks), self.load.consuming(number))
    }
}
