//! A receiving link. It renews its credit whenever it settles a range of deliveries.

use std::time::{Duration, Instant};

use anyhow::Result;
use posthouse_amqp10::address;
use posthouse_amqp10::composites::Text;
use posthouse_amqp10::composites::performatives::{
    Attach, Disposition, Flow, Performative, SETTLED, Transfer, UNSETTLED,
};
use posthouse_amqp10::composites::states::{Accepted, State};
use posthouse_amqp10::composites::termini::{Source, Target, Terminus};
use posthouse_amqp10::frame::{self, Kind};
use posthouse_amqp10::types::{Reader, Value};

use super::session::{self, FRAME_BYTES_MAX, Session, WINDOW};
use crate::consuming::{Consumes, Delivery};
use crate::payload;
use crate::queues::flags::{Acks, QueueArgs};
use posthouse_client::socket::Socket;

/// The credit for deliveries that come settled, and how often it is renewed. It is not to hold the broker back.
const AMPLE: Acks = Acks { prefetch: 100_000, every: 10_000 };

/// A broker closes a silent connection, so credit is renewed at least this often.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A consuming connection.
pub(crate) struct Receiver {
    session: Session,
    link: Link,
    /// A body whose varying part is zero.
    blank: Vec<u8>,
    /// The frames so far of a message that has several.
    pieces: Vec<u8>,
}

/// What the broker is told about the link.
struct Link {
    acks: Acks,
    next_transfer: u32,
    delivery_count: u32,
    /// Deliveries since the last renewal.
    taken: u32,
    renewed: Instant,
    /// The identifier of the newest delivery, which may be incomplete.
    newest: u32,
    /// The first and last delivery that are to be settled.
    unsettled: Option<(u32, u32)>,
}

impl Link {
    #[inline]
    fn add_delivery(&mut self, is_settled: bool, out: &mut Vec<u8>) {
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.taken += 1;
        if !is_settled {
            self.unsettled = Some((self.unsettled.map_or(self.newest, |(first, _)| first), self.newest));
        }
        if self.taken == self.acks.every {
            self.renew(out);
        }
    }

    fn renew(&mut self, out: &mut Vec<u8>) {
        if let Some((first, last)) = self.unsettled.take() {
            let state = Some(State::Accepted(Accepted {}));
            session::write(
                out,
                &Disposition { is_receiver: true, first, last: Some(last), settled: true, state },
            );
        }
        let flow = Flow {
            next_incoming_id: Some(self.next_transfer),
            incoming_window: WINDOW,
            outgoing_window: WINDOW,
            handle: Some(0),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(self.acks.prefetch),
            ..Flow::default()
        };
        session::write(out, &flow);
        (self.taken, self.renewed) = (0, Instant::now());
    }
}

impl Receiver {
    /// Attaches to the queue of a consumer, and grants credit.
    pub(super) fn attach(mut session: Session, args: &QueueArgs, number: usize) -> Result<Self> {
        let address = address::of_queue(&args.queue_of(number));
        let delivery_count = session.attach(&Attach {
            name: Text(&format!("consumer-{number}")),
            is_receiver: true,
            snd_settle_mode: Some(if args.acks().is_some() { UNSETTLED } else { SETTLED }),
            source: Some(Source { address: Some(Text(&address)), ..Source::default() }),
            target: Some(Terminus::Target(Target::default())),
            ..Attach::default()
        })?;
        let link = Link {
            acks: args.acks().unwrap_or(AMPLE),
            next_transfer: session.begun.next_outgoing_id,
            delivery_count,
            taken: 0,
            renewed: Instant::now(),
            newest: 0,
            unsettled: None,
        };
        let mut receiver = Self { session, link, blank: payload::blank(args.load.size), pieces: Vec::new() };
        let mut out = Vec::new();
        // A refusal may have come with the answer. No message has, for lack of credit.
        receiver.take(&mut out, |_| ())?;
        receiver.link.renew(&mut out);
        receiver.session.wire.send(&out)?;
        Ok(receiver)
    }
}

impl Consumes for Receiver {
    fn socket(&self) -> &Socket {
        &self.session.wire.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.session.wire.read()
    }

    fn take(&mut self, out: &mut Vec<u8>, mut on: impl FnMut(&Delivery)) -> Result<()> {
        let Self { session, link, blank, pieces } = self;
        let (data, mut done) = (session.wire.input.data(), 0);
        while let Some(frame) = frame::next(&data[done..], Kind::Amqp, FRAME_BYTES_MAX)? {
            done += frame.bytes;
            let Some((transfer, mut message)) = transfer_in(frame.body)? else { continue };
            link.next_transfer = link.next_transfer.wrapping_add(1);
            link.newest = transfer.delivery_id.unwrap_or(link.newest);
            if transfer.more.0 || !pieces.is_empty() {
                pieces.extend_from_slice(message);
                message = pieces;
            }
            if !transfer.more.0 {
                on(&Delivery::of_body(data_of(message)?, blank));
                pieces.clear();
                link.add_delivery(transfer.settled, out);
            }
        }
        session.wire.input.consume(done);
        if link.renewed.elapsed() > SILENCE_MAX {
            link.renew(out);
        }
        Ok(())
    }

    fn take_rest(&mut self, out: &mut Vec<u8>) {
        if self.link.taken > 0 || self.link.renewed.elapsed() > SILENCE_MAX {
            self.link.renew(out);
        }
    }

    fn close(self, out: &[u8]) -> Result<()> {
        self.session.close(out)
    }
}

/// Reads the body of a frame. Returns a transfer with its payload, and fails for what ends the link.
#[inline]
fn transfer_in(body: &[u8]) -> Result<Option<(Transfer<'_>, &[u8])>> {
    let usual = Transfer::parse_usual(body);
    if usual.is_some() || body.is_empty() {
        return Ok(usual);
    }
    match Performative::parse(body)? {
        (Performative::Transfer(transfer), payload) => Ok(Some((transfer, payload))),
        (other, _) => session::refuse_end(&other).map(|()| None),
    }
}

/// Returns the content of the data section, which is the only kind that holds bytes. The others are not decoded.
#[inline]
fn data_of(message: &[u8]) -> Result<&[u8]> {
    let mut sections = Reader::new(message);
    while !sections.is_empty() {
        if let Value::Binary(data) = sections.described("a message section")?.value()? {
            return Ok(data);
        }
    }
    Ok(&[])
}
