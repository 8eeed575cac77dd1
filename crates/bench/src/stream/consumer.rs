//! A consuming connection. It verifies the checksum of each chunk, as the usual clients do.

use anyhow::{Context, Result};
use posthouse_client::socket::Socket;
use posthouse_stream::chunk::Delivered;
use posthouse_stream::wire::Writer;
use posthouse_stream::{entry, key};

use super::connection::{Connection, next_frame};
use crate::consuming::{Consumes, Delivery};
use crate::payload;

/// The type of offset that stands for the oldest message.
const FIRST: u16 = 1;

/// A connection with one subscription.
pub(super) struct Consumer {
    connection: Connection,
    /// A body whose varying part is zero.
    blank: Vec<u8>,
}

impl Consumer {
    pub(super) fn new(mut connection: Connection, stream: &str, credit: u16, size: usize) -> Result<Self> {
        // Credit comes afterwards, so that no chunk is read together with the response.
        let subscribed =
            connection.call(key::SUBSCRIBE, |it| _ = it.u8(0).string(stream).u16(FIRST).u16(0).pairs(&[]));
        subscribed.context("subscribing")?;
        let mut out = Vec::new();
        Writer::new(&mut out, key::CREDIT).u8(0).u16(credit);
        connection.wire.send(&out)?;
        Ok(Self { connection, blank: payload::blank(size) })
    }
}

impl Consumes for Consumer {
    fn socket(&self) -> &Socket {
        &self.connection.wire.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.connection.wire.read()
    }

    fn take(&mut self, out: &mut Vec<u8>, mut on: impl FnMut(&Delivery)) -> Result<()> {
        let (input, mut chunks) = (&mut self.connection.wire.input, 0);
        while let Some(frame) = next_frame(input.data())? {
            if frame.key == key::DELIVER {
                let Delivered { count, mut messages, .. } = Delivered::read(frame)?;
                for _ in 0..count {
                    let message = messages.bytes()?;
                    on(&Delivery::of_body(entry::lone_data(message).unwrap_or(message), &self.blank));
                }
                chunks += 1;
            }
            input.consume(frame.bytes());
        }
        if chunks > 0 {
            Writer::new(out, key::CREDIT).u8(0).u16(chunks);
        }
        Ok(())
    }

    fn close(self, out: &[u8]) -> Result<()> {
        self.connection.wire.send(out)?;
        self.connection.close()
    }
}
