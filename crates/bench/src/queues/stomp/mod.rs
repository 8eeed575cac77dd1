//! Publishing and consuming by STOMP 1.2.

mod frames;

use anyhow::{Context, Result};
use posthouse_stomp::Version;
use posthouse_stomp::write::{END, FrameWriter};

use super::flags::QueueArgs;
use super::run::Protocol;
use super::wire::Wire;
use crate::consuming::{Consumes, Delivery};
use crate::payload;
use crate::publishing::Publishes;
use crate::repeated::{Identifier, Repeated};
use crate::window::Window;
use posthouse_client::socket::Socket;
use posthouse_client::uri::Uri;

const VERSION: Version = Version::V12;

/// The receipt of a SEND is its sequence in so many hexadecimal digits.
const RECEIPT_DIGITS: usize = 12;

/// The broker's address.
pub(crate) struct Stomp(pub(crate) Uri);

impl Stomp {
    fn connect(&self) -> Result<Wire> {
        let Self(uri) = self;
        let mut out = Vec::new();
        let mut connect = FrameWriter::begin(&mut out, "CONNECT", Version::V10);
        connect.header("accept-version", VERSION.name()).header("host", &uri.vhost);
        connect.header("login", &uri.user).header("passcode", &uri.password).end(b"");
        let open = || {
            let mut wire = Wire::connect(uri)?;
            call(&mut wire, &out, "CONNECTED").map(|()| wire)
        };
        open().with_context(|| uri.address())
    }
}

impl Protocol for Stomp {
    type Publisher = Publisher;
    type Consumer = Consumer;

    fn publisher(&self, args: &QueueArgs, number: usize) -> Result<(Publisher, Repeated)> {
        let mut head = Vec::new();
        let mut send = FrameWriter::begin(&mut head, "SEND", VERSION);
        // It comes first, so that its place is known.
        let identifier = args.confirm.map(|_| {
            send.header("receipt", [b'0'; RECEIPT_DIGITS]);
            Identifier { at: "SEND\nreceipt:".len(), write: write_receipt }
        });
        send.header("destination", destination(args, number));
        if args.persistent {
            send.header("persistent", "true");
        }
        send.end_head(args.load.size);
        Ok((
            Publisher(self.connect()?),
            Repeated::new(number as u16, &head, args.load.size, &[END], identifier),
        ))
    }

    fn consumer(&self, args: &QueueArgs, number: usize) -> Result<Consumer> {
        let (mut wire, mut out) = (self.connect()?, Vec::new());
        let mut subscribe = FrameWriter::begin(&mut out, "SUBSCRIBE", VERSION);
        subscribe.header("id", "0").header("destination", destination(args, number));
        if let Some(acks) = args.acks() {
            subscribe.header("ack", "client").number("prefetch-count", acks.prefetch.into());
        }
        subscribe.header("receipt", "subscribed").end(b"");
        call(&mut wire, &out, "RECEIPT")?;
        let acks = args.acks().map(|acks| Unacknowledged { max: acks.every, count: 0, last: Vec::new() });
        Ok(Consumer { wire, blank: payload::blank(args.load.size), acks })
    }

    fn idle(&self) -> Result<Socket> {
        Ok(self.connect()?.socket)
    }
}

fn destination(args: &QueueArgs, number: usize) -> String {
    format!("/amq/queue/{}", args.queue_of(number).replace('/', "%2F"))
}

fn write_receipt(bytes: &mut [u8], sequence: u64) {
    for (place, digit) in bytes[..RECEIPT_DIGITS].iter_mut().rev().enumerate() {
        *digit = b"0123456789abcdef"[(sequence >> (4 * place)) as usize % 16];
    }
}

/// Writes frames, and waits for one with this command.
fn call(wire: &mut Wire, frames: &[u8], answer: &str) -> Result<()> {
    wire.send(frames)?;
    wire.wait_for(answer, |input| {
        Ok(frames::next(input)?
            .map(|(frame, used)| (used, (frame.command == answer.as_bytes()).then_some(()))))
    })
}

/// Writes the last frames, and waits until the broker has processed everything.
fn disconnect(mut wire: Wire, last: &[u8]) -> Result<()> {
    let mut out = last.to_vec();
    FrameWriter::begin(&mut out, "DISCONNECT", VERSION).header("receipt", "disconnected").end(b"");
    call(&mut wire, &out, "RECEIPT")
}

/// A publishing connection.
pub(crate) struct Publisher(Wire);

impl Publishes for Publisher {
    fn socket(&self) -> &Socket {
        &self.0.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.0.read()
    }

    fn take_answers(&mut self, mut window: Option<&mut Window>, nanos: u64, _: &mut Vec<u8>) -> Result<()> {
        while let Some((frame, used)) = frames::next(self.0.input.data())? {
            if let (b"RECEIPT", Some(window)) = (frame.command, &mut window) {
                let sequence = frames::number(frame.id, 16).context("expected the receipt of a message")?;
                window.answer(sequence.saturating_add(1), false, false, nanos)?;
            }
            self.0.input.consume(used);
        }
        Ok(())
    }

    fn close(self, _: bool) -> Result<()> {
        disconnect(self.0, b"")
    }
}

/// A consuming connection.
pub(crate) struct Consumer {
    wire: Wire,
    /// A body whose varying part is zero.
    blank: Vec<u8>,
    /// None where messages are acknowledged automatically.
    acks: Option<Unacknowledged>,
}

/// The messages since the last ACK.
struct Unacknowledged {
    max: u32,
    count: u32,
    /// The header `ack` of the last one, as it was escaped.
    last: Vec<u8>,
}

impl Unacknowledged {
    #[inline]
    fn add(&mut self, id: &[u8], out: &mut Vec<u8>) {
        self.count += 1;
        id.clone_into(&mut self.last);
        if self.count == self.max {
            self.write(out);
        }
    }

    fn write(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.count) > 0 {
            [&b"ACK\nid:"[..], &self.last, b"\n\n\0"].iter().for_each(|part| out.extend_from_slice(part));
        }
    }
}

impl Consumes for Consumer {
    fn socket(&self) -> &Socket {
        &self.wire.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.wire.read()
    }

    fn take(&mut self, out: &mut Vec<u8>, mut on: impl FnMut(&Delivery)) -> Result<()> {
        while let Some((frame, used)) = frames::next(self.wire.input.data())? {
            if frame.command == b"MESSAGE" {
                on(&Delivery::of_body(frame.body, &self.blank));
                if let Some(acks) = &mut self.acks {
                    acks.add(frame.id, out);
                }
            }
            self.wire.input.consume(used);
        }
        Ok(())
    }

    fn take_rest(&mut self, out: &mut Vec<u8>) {
        if let Some(acks) = &mut self.acks {
            acks.write(out);
        }
    }

    fn close(self, out: &[u8]) -> Result<()> {
        disconnect(self.wire, out)
    }
}
