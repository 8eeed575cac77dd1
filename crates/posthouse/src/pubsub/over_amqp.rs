//! Publishing and subscribing by AMQP 0-9-1.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use posthouse_admin::messages::browse::properties;
use posthouse_amqp::frame::{Frame, FrameKind, next_frame, write_frame, write_frame_with};
use posthouse_amqp::method::{Method, write_method};
use posthouse_client::PATIENCE;
use posthouse_client::amqp_client::{CHANNEL, Client, refuse_close};
use posthouse_client::socket::Socket;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::{HeaderView, Properties};

use super::access::Access;
use super::destination::{Route, topic_of, warn_of_no_subscriber};
use super::format::Arrived;
use super::pub_command::{PubArgs, Sender};
use super::sub_command::{Printer, SubArgs};

/// Maximum number of unconfirmed messages.
const WINDOW: usize = 1_000;

/// Buffered frames are written once they reach this size.
const WRITE_BYTES: usize = 64 << 10;

/// Deliveries that may wait to be printed.
const PREFETCH: u64 = 100;

/// The heartbeat timeout in seconds. Both sides send at least twice within it.
const HEARTBEAT_S: u16 = 60;

fn open(access: &Access, heartbeat_s: u16) -> Result<Client> {
    let connect = || {
        let socket = Socket::connect(&access.uri, &access.tls())?;
        let mut client = Client::log_in(socket, &access.uri, heartbeat_s)?;
        client.open_channel()?;
        Ok::<_, anyhow::Error>(client)
    };
    connect().with_context(|| access.uri.address())
}

/// Publishes with confirms.
pub(super) struct Publisher {
    client: Client,
    route: Route,
    properties: Properties,
    out: Vec<u8>,
    sent: u64,
    unconfirmed: BTreeSet<u64>,
}

impl Publisher {
    /// Connects.
    pub(super) fn open(args: &PubArgs, properties: Properties) -> Result<Self> {
        let mut client = open(&args.access, 0)?;
        let select = Method::ConfirmSelect { nowait: false };
        client.call(&select, |m| matches!(m, Method::ConfirmSelectOk {}).then_some(()))?;
        let route = args.place.routes().pop().context("expected a place to publish to")?;
        let (out, sent, unconfirmed) = Default::default();
        Ok(Self { client, route, properties, out, sent, unconfirmed })
    }

    /// Waits until at most `at_most` messages are unconfirmed.
    fn take_answers(&mut self, at_most: usize) -> Result<()> {
        self.flush()?;
        let mut last_read = Instant::now();
        while self.unconfirmed.len() > at_most {
            if self.client.input.fill(&self.client.stream)? {
                last_read = Instant::now();
            } else if last_read.elapsed() > PATIENCE {
                bail!(
                    "{} messages were not confirmed within {} s",
                    self.unconfirmed.len(),
                    PATIENCE.as_secs()
                );
            }
            while let Some((frame, used)) = next_frame(self.client.input.data(), self.client.max_payload)? {
                if frame.kind == FrameKind::Method {
                    match Method::decode(frame.payload)? {
                        Method::BasicReturn { .. } if !self.route.mandatory => warn_of_no_subscriber(),
                        method => take_answer(&method, &mut self.unconfirmed)?,
                    }
                }
                self.client.input.consume(used);
            }
        }
        Ok(())
    }
}

fn take_answer(method: &Method<'_>, unconfirmed: &mut BTreeSet<u64>) -> Result<()> {
    refuse_close(method)?;
    match *method {
        Method::BasicAck { delivery_tag, multiple: true } => {
            *unconfirmed = unconfirmed.split_off(&(delivery_tag + 1))
        }
        Method::BasicAck { delivery_tag, multiple: false } => drop(unconfirmed.remove(&delivery_tag)),
        Method::BasicNack { delivery_tag, .. } => bail!("the broker refused message {delivery_tag}"),
        Method::BasicReturn { reply_code, reply_text, exchange, routing_key } => {
            let place = format!("exchange '{exchange}', routing key '{routing_key}'");
            bail!("the broker returned a message: {reply_code} {reply_text} ({place})")
        }
        _ => {}
    }
    Ok(())
}

impl Sender for Publisher {
    fn send(&mut self, body: &[u8]) -> Result<()> {
        if self.unconfirmed.len() >= WINDOW {
            self.take_answers(WINDOW / 2)?;
        }
        let Route { exchange, key, mandatory } = &self.route;
        // The first message to a topic finds out whether anyone subscribes.
        let is_probe = !mandatory && self.sent == 0;
        let publish = Method::BasicPublish {
            exchange,
            routing_key: key,
            mandatory: *mandatory || is_probe,
            immediate: false,
        };
        write_method(&mut self.out, CHANNEL, &publish);
        write_frame_with(&mut self.out, FrameKind::Header, CHANNEL, |out| {
            self.properties.encode(body.len() as u64, out);
        });
        for part in body.chunks(self.client.max_payload) {
            write_frame(&mut self.out, FrameKind::Body, CHANNEL, part);
        }
        self.sent += 1;
        self.unconfirmed.insert(self.sent);
        if is_probe {
            return self.take_answers(0);
        }
        if self.out.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let out = std::mem::take(&mut self.out);
        self.client.write_all(&out)
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        self.take_answers(0)?;
        self.client.close();
        Ok(())
    }
}

/// A partially received delivery.
#[derive(Default)]
struct Delivery {
    tag: u64,
    redelivered: bool,
    exchange: String,
    key: String,
    header: Vec<u8>,
    body: Vec<u8>,
}

impl Delivery {
    /// Takes the next frame. Returns whether the delivery is whole.
    fn take(&mut self, frame: &Frame<'_>) -> Result<bool> {
        match frame.kind {
            FrameKind::Method => {
                let method = Method::decode(frame.payload)?;
                refuse_close(&method)?;
                if let Method::BasicDeliver { delivery_tag, redelivered, exchange, routing_key, .. } = method
                {
                    let (exchange, key) = (exchange.to_owned(), routing_key.to_owned());
                    *self = Self { tag: delivery_tag, redelivered, exchange, key, ..Self::default() };
                }
                return Ok(false);
            }
            FrameKind::Header => self.header = frame.payload.to_vec(),
            FrameKind::Body => self.body.extend_from_slice(frame.payload),
            FrameKind::Heartbeat => return Ok(false),
        }
        Ok(self.body.len() as u64 >= HeaderView::parse(&self.header)?.body_size())
    }

    fn arrived(&self) -> Arrived<'_> {
        Arrived {
            topic: topic_of(&self.exchange, &self.key),
            qos: None,
            retain: false,
            redelivered: self.redelivered,
            route: Some((self.exchange.clone(), self.key.clone())),
            record: None,
            properties: properties(&self.header).as_object().cloned().unwrap_or_default(),
            header: Some(&self.header),
            payload: &self.body,
        }
    }
}

/// Prints messages until there are enough.
pub(super) fn subscribe(args: &SubArgs, printer: &mut Printer) -> Result<()> {
    let mut client = open(&args.access, HEARTBEAT_S)?;
    consume(&mut client, args, printer.left().min(PREFETCH) as u16)?;
    let (mut last_sent, mut last_read) = (Instant::now(), Instant::now());
    let heartbeat = Duration::from_secs(HEARTBEAT_S.into());
    let (mut delivery, mut out) = (Delivery::default(), Vec::new());
    loop {
        let mut printed = None;
        while !printer.is_enough()
            && let Some((frame, used)) = next_frame(client.input.data(), client.max_payload)?
        {
            if delivery.take(&frame)? {
                printer.print(&delivery.arrived())?;
                printed = Some(delivery.tag);
            }
            client.input.consume(used);
        }
        // Acknowledge only messages that were printed.
        printer.flush()?;
        if let Some(delivery_tag) = printed {
            write_method(&mut out, CHANNEL, &Method::BasicAck { delivery_tag, multiple: true });
        }
        if last_sent.elapsed() > heartbeat / 2 {
            last_sent = Instant::now();
            write_frame(&mut out, FrameKind::Heartbeat, 0, &[]);
        }
        client.write_all(&out)?;
        out.clear();
        if printer.is_done() {
            client.close();
            return Ok(());
        }
        if client.input.fill(&client.stream)? {
            last_read = Instant::now();
        } else if last_read.elapsed() > heartbeat * 2 {
            bail!("the broker has been silent for {} s", last_read.elapsed().as_secs());
        }
    }
}

/// Starts consuming from the named queue, or from a temporary queue for topics and exchanges.
fn consume(client: &mut Client, args: &SubArgs, prefetch_count: u16) -> Result<()> {
    let qos = Method::BasicQos { prefetch_size: 0, prefetch_count, global: false };
    client.call(&qos, |m| matches!(m, Method::BasicQosOk {}).then_some(()))?;
    let queue = match &args.place.queue {
        Some(queue) => queue.clone(),
        None => bound_queue(client, &args.place.routes())?,
    };
    let offset = args.offset.as_ref().map(|offset| match offset.parse() {
        Ok(number) => FieldValue::I64(number),
        Err(_) => FieldValue::string(offset),
    });
    let arguments = offset.map(|offset| ("x-stream-offset".to_owned(), offset)).into_iter().collect();
    // Without waiting for the reply: deliveries may follow at once.
    let consume = Method::BasicConsume {
        queue: &queue,
        consumer_tag: "sub",
        no_local: false,
        no_ack: false,
        exclusive: false,
        nowait: true,
        arguments: FieldTable(arguments),
    };
    client.send(CHANNEL, &[consume])
}

/// Declares a queue that ends with the connection, and binds it.
fn bound_queue(client: &mut Client, routes: &[Route]) -> Result<String> {
    let declare = Method::QueueDeclare {
        queue: "",
        passive: false,
        durable: false,
        exclusive: true,
        auto_delete: true,
        nowait: false,
        arguments: FieldTable::default(),
    };
    let queue = client.call(&declare, |m| match m {
        Method::QueueDeclareOk { queue, .. } => Some((*queue).to_owned()),
        _ => None,
    })?;
    for Route { exchange, key, .. } in routes {
        let bind = Method::QueueBind {
            queue: &queue,
            exchange,
            routing_key: key,
            nowait: false,
            arguments: FieldTable::default(),
        };
        client.call(&bind, |m| matches!(m, Method::QueueBindOk {}).then_some(()))?;
    }
    Ok(queue)
}
