//! Consuming by AMQP 0-9-1.

use anyhow::Result;
use posthouse_amqp::method::{Method, write_method};

use super::delivery::Parser;
use crate::consuming::{Consumes, Delivery};
use posthouse_client::amqp_client::{CHANNEL, Client};
use posthouse_client::socket::Socket;

/// A consuming connection.
pub(crate) struct Consumer {
    client: Client,
    parser: Parser,
    /// None where deliveries are acknowledged automatically.
    acks: Option<Acks>,
}

/// How deliveries are acknowledged.
pub(crate) struct Acks {
    every: u64,
    /// Whether they are rejected instead, without requeueing them.
    rejects: bool,
    /// Deliveries since the last acknowledgement.
    pending: u64,
    last: u64,
}

impl Acks {
    /// Acknowledges, or rejects, once per `every` deliveries.
    pub(crate) fn new(every: u64, rejects: bool) -> Self {
        Self { every, rejects, pending: 0, last: 0 }
    }

    #[inline]
    fn take(&mut self, tag: u64, out: &mut Vec<u8>) {
        self.last = tag;
        self.pending += 1;
        if self.pending == self.every {
            self.write(out);
        }
    }

    fn write(&mut self, out: &mut Vec<u8>) {
        if self.pending > 0 {
            let (delivery_tag, multiple) = (self.last, self.pending > 1);
            let method = match self.rejects {
                false => Method::BasicAck { delivery_tag, multiple },
                true => Method::BasicNack { delivery_tag, multiple, requeue: false },
            };
            write_method(out, CHANNEL, &method);
            self.pending = 0;
        }
    }
}

impl Consumer {
    /// Creates a connection whose deliveries are read by `parser`.
    pub(crate) fn new(client: Client, parser: Parser, acks: Option<Acks>) -> Self {
        Self { client, parser, acks }
    }
}

impl Consumes for Consumer {
    fn socket(&self) -> &Socket {
        &self.client.stream
    }

    fn read(&mut self) -> Result<bool> {
        self.client.input.fill(&self.client.stream)
    }

    fn take(&mut self, out: &mut Vec<u8>, mut on: impl FnMut(&Delivery)) -> Result<()> {
        let used = self.parser.parse(self.client.input.data(), |delivery| {
            on(&delivery);
            if let Some(acks) = &mut self.acks {
                acks.take(delivery.tag, out);
            }
        })?;
        self.client.input.consume(used);
        Ok(())
    }

    fn take_rest(&mut self, out: &mut Vec<u8>) {
        if let Some(acks) = &mut self.acks {
            acks.write(out);
        }
    }

    fn close(mut self, out: &[u8]) -> Result<()> {
        self.client.write_all(out)?;
        self.client.close();
        Ok(())
    }
}
