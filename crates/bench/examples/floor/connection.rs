//! What the server knows of a client, and what it writes to it.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Result, bail};
use posthouse_amqp::frame::HEAD_BYTES;
use posthouse_amqp::messages::publish::write_confirm;
use posthouse_amqp::method::{Method, write_method};
use posthouse_model::field::{FieldTable, FieldValue};

use crate::queue::{self, Queue};
use crate::shape::Shape;

/// The only channel. Since all clients use it, content frames are passed on unchanged.
pub(crate) const CHANNEL: u16 = 1;
/// The largest frame, in bytes.
pub(crate) const FRAME_MAX: u32 = 128 << 10;

/// A client's connection. Its socket blocks, so a slow consumer holds back the publishers.
pub(crate) struct Connection {
    /// The socket.
    pub(crate) stream: TcpStream,
    /// The start of a message or frame whose rest has not been read.
    pub(crate) partial: Vec<u8>,
    /// Whether it has asked for confirms.
    pub(crate) confirms: bool,
    /// The shape of its last publish.
    pub(crate) shape: Option<Shape>,
    number: usize,
    out: Vec<u8>,
    /// The log's position after each publish that is not confirmed.
    unconfirmed: VecDeque<u64>,
    confirmed: u64,
    /// The method frame of each delivery, and where its tag is.
    delivery: Vec<u8>,
    tag_at: usize,
    /// Unacknowledged deliveries at most.
    prefetch: u64,
    delivered: u64,
    acknowledged: u64,
}

impl Connection {
    /// Waits for the protocol header, and begins the handshake.
    pub(crate) fn accept(mut stream: TcpStream, number: usize) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.read_exact(&mut [0; 8])?;
        // Without these, pika does not ask for confirms.
        let capabilities =
            ["publisher_confirms", "basic.nack"].map(|name| (name.into(), FieldValue::Bool(true)));
        let capabilities = FieldValue::Table(FieldTable(capabilities.into()));
        let start = Method::ConnectionStart {
            version_major: 0,
            version_minor: 9,
            server_properties: FieldTable(vec![("capabilities".into(), capabilities)]),
            mechanisms: b"PLAIN",
            locales: b"en_US",
        };
        let mut out = Vec::new();
        write_method(&mut out, 0, &start);
        Ok(Self {
            stream,
            partial: Vec::new(),
            confirms: false,
            shape: None,
            number,
            out,
            unconfirmed: VecDeque::new(),
            confirmed: 0,
            delivery: Vec::new(),
            tag_at: 0,
            prefetch: u64::MAX,
            delivered: 0,
            acknowledged: 0,
        })
    }

    /// Carries out any method but a publish.
    pub(crate) fn answer(
        &mut self,
        channel: u16,
        method: &Method<'_>,
        queues: &mut Vec<Queue>,
    ) -> Result<()> {
        let reply = match *method {
            Method::BasicAck { delivery_tag, multiple } => {
                self.acknowledged = if multiple { delivery_tag } else { self.acknowledged + 1 };
                return Ok(());
            }
            Method::ConnectionStartOk { .. } => {
                Method::ConnectionTune { channel_max: CHANNEL, frame_max: FRAME_MAX, heartbeat: 0 }
            }
            Method::ConnectionTuneOk { .. } => return Ok(()),
            Method::ConnectionOpen { .. } => Method::ConnectionOpenOk {},
            Method::ChannelOpen {} => Method::ChannelOpenOk {},
            Method::QueueDeclare { queue, .. } => {
                Method::QueueDeclareOk { queue, message_count: 0, consumer_count: 0 }
            }
            Method::QueueDelete { queue, .. } => {
                let number = queue::find(queues, queue);
                queues[number].clear();
                Method::QueueDeleteOk { message_count: 0 }
            }
            Method::ConfirmSelect { .. } => {
                self.confirms = true;
                Method::ConfirmSelectOk {}
            }
            Method::BasicQos { prefetch_count, .. } => {
                self.prefetch = if prefetch_count == 0 { u64::MAX } else { prefetch_count.into() };
                Method::BasicQosOk {}
            }
            Method::BasicConsume { queue, consumer_tag, no_ack, nowait, .. } => {
                let number = queue::find(queues, queue);
                queues[number].consumers.push(self.number);
                self.prepare_deliveries(consumer_tag, queue);
                if no_ack {
                    self.prefetch = u64::MAX;
                }
                if nowait {
                    return Ok(());
                }
                Method::BasicConsumeOk { consumer_tag }
            }
            Method::BasicCancel { consumer_tag, .. } => Method::BasicCancelOk { consumer_tag },
            Method::ChannelClose { .. } => Method::ChannelCloseOk {},
            Method::ConnectionClose { .. } => Method::ConnectionCloseOk {},
            _ => bail!("the floor does not support {}", method.name()),
        };
        if matches!(
            reply,
            Method::BasicCancelOk { .. } | Method::ChannelCloseOk {} | Method::ConnectionCloseOk {}
        ) {
            self.cancel(queues);
        }
        write_method(&mut self.out, channel, &reply);
        Ok(())
    }

    fn prepare_deliveries(&mut self, consumer_tag: &str, routing_key: &str) {
        let method = Method::BasicDeliver {
            consumer_tag,
            delivery_tag: 0,
            redelivered: false,
            exchange: "",
            routing_key,
        };
        write_method(&mut self.delivery, CHANNEL, &method);
        // After the ids of class and method, and the consumer's tag with its length.
        self.tag_at = HEAD_BYTES + 4 + 1 + consumer_tag.len();
    }

    /// Ends its consumer, if it has one.
    pub(crate) fn cancel(&self, queues: &mut [Queue]) {
        for queue in queues {
            queue.consumers.retain(|consumer| *consumer != self.number);
        }
    }

    /// Notes a publish that is to be confirmed once this position is committed.
    pub(crate) fn confirm_at(&mut self, position: u64) {
        self.unconfirmed.push_back(position);
    }

    /// Confirms all committed publishes with one frame.
    pub(crate) fn confirm(&mut self, committed: u64) {
        let count = self.unconfirmed.partition_point(|position| *position <= committed);
        if count > 0 {
            self.unconfirmed.drain(..count);
            self.confirmed += count as u64;
            write_confirm(&mut self.out, CHANNEL, self.confirmed, count > 1);
        }
    }

    /// Returns whether the prefetch allows another delivery.
    pub(crate) fn has_credit(&self) -> bool {
        self.delivered - self.acknowledged < self.prefetch
    }

    /// Appends a delivery to the output.
    pub(crate) fn deliver(&mut self, content: &[u8]) {
        self.delivered += 1;
        let tag_at = self.out.len() + self.tag_at;
        self.out.extend_from_slice(&self.delivery);
        self.out[tag_at..][..size_of::<u64>()].copy_from_slice(&self.delivered.to_be_bytes());
        self.out.extend_from_slice(content);
    }

    /// Writes the output. If the client is gone, the next read says so.
    pub(crate) fn flush(&mut self) {
        let _ = self.stream.write_all(&self.out);
        self.out.clear();
    }
}
