//! A sending link. Each message is one frame, so its sequence is also its transfer's and its delivery's identifier.

use anyhow::{Context, Result, ensure};
use posthouse_amqp10::address;
use posthouse_amqp10::composites::performatives::{
    Attach, Disposition, Flow, Performative, SETTLED, Transfer, UNSETTLED,
};
use posthouse_amqp10::composites::states::State;
use posthouse_amqp10::composites::termini::{Source, Target, Terminus};
use posthouse_amqp10::composites::{Binary, Text};
use posthouse_amqp10::frame::{self, Kind};
use posthouse_amqp10::types::{Descriptor, Writer};

use super::session::{self, FRAME_BYTES_MAX, Session};
use crate::payload;
use crate::publishing::Publishes;
use crate::queues::flags::QueueArgs;
use crate::repeated::{Identifier, Repeated};
use crate::window::Window;
use posthouse_client::socket::Socket;

/// The descriptors of a message's sections.
const HEADER: u64 = 0x70;
const DATA: u64 = 0x75;

/// A delivery's identifier and tag in the prepared frame. As a number it needs all four bytes.
const PLACEHOLDER: [u8; 4] = [0xff; 4];

/// From the identifier to the tag, which has a type and a length before it.
const TAG_OFFSET: usize = PLACEHOLDER.len() + 2;

/// Prepares the messages of a producer.
pub(super) fn transfers(args: &QueueArgs, number: usize, frame_bytes_max: u32) -> Result<Repeated> {
    let transfer = Transfer {
        delivery_id: Some(u32::from_be_bytes(PLACEHOLDER)),
        delivery_tag: Some(Binary(&PLACEHOLDER)),
        message_format: Some(0),
        settled: args.confirm.is_none(),
        ..Transfer::default()
    };
    let (mut one, size) = (Vec::new(), args.load.size);
    session::write(&mut one, &transfer);
    let at = one.windows(PLACEHOLDER.len()).position(|bytes| bytes == PLACEHOLDER);
    let identifier = Identifier { at: at.context("expected a delivery-id")?, write: write_identifier };
    // RabbitMQ takes a message without a header for durable.
    Writer::new(&mut one).composite(HEADER, |fields| _ = fields.bool(args.persistent));
    Writer::new(&mut one).descriptor(Descriptor::Code(DATA)).binary(&payload::blank(size));
    let (bytes, head) = (one.len(), one.len() - size);
    let size_max = (frame_bytes_max as usize).saturating_sub(head);
    ensure!(
        size <= size_max,
        "--size: expected at most the {size_max} bytes that fit in a frame, got {size}"
    );
    frame::set_size(&mut one, 0, bytes);
    Ok(Repeated::new(number as u16, &one[..head], size, b"", Some(identifier)))
}

fn write_identifier(bytes: &mut [u8], sequence: u64) {
    let id = (sequence as u32).to_be_bytes();
    for at in [0, TAG_OFFSET] {
        bytes[at..at + id.len()].copy_from_slice(&id);
    }
}

/// So many messages may be sent from one on.
#[derive(Clone, Copy, Default)]
struct Grant {
    from: u32,
    count: u32,
}

impl Grant {
    fn left(self, sent: u64) -> u32 {
        self.count.saturating_sub((sent as u32).wrapping_sub(self.from))
    }
}

/// A publishing connection.
pub(crate) struct Sender {
    session: Session,
    session_window: Grant,
    credit: Grant,
}

impl Sender {
    /// Attaches to the queue of a producer.
    pub(super) fn attach(mut session: Session, args: &QueueArgs, number: usize) -> Result<Self> {
        let address = address::of_queue(&args.queue_of(number));
        session.attach(&Attach {
            name: Text(&format!("producer-{number}")),
            snd_settle_mode: Some(if args.confirm.is_some() { UNSETTLED } else { SETTLED }),
            source: Some(Source::default()),
            target: Some(Terminus::Target(Target { address: Some(Text(&address)), ..Target::default() })),
            initial_delivery_count: Some(0),
            ..Attach::default()
        })?;
        let session_window = Grant { from: 0, count: session.begun.incoming_window };
        let mut sender = Self { session, session_window, credit: Grant::default() };
        // The first credit may have come with the answer.
        sender.take_answers(None, 0, &mut Vec::new())?;
        Ok(sender)
    }
}

impl Publishes for Sender {
    fn socket(&self) -> &Socket {
        &self.session.wire.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.session.wire.read()
    }

    fn credit(&self, sent: u64) -> u64 {
        self.credit.left(sent).min(self.session_window.left(sent)).into()
    }

    fn take_answers(&mut self, mut window: Option<&mut Window>, nanos: u64, _: &mut Vec<u8>) -> Result<()> {
        let input = &mut self.session.wire.input;
        while let Some(frame) = frame::next(input.data(), Kind::Amqp, FRAME_BYTES_MAX)? {
            if !frame.body.is_empty() {
                match (Performative::parse(frame.body)?.0, &mut window) {
                    (
                        Performative::Flow(Flow {
                            next_incoming_id,
                            incoming_window,
                            delivery_count,
                            link_credit,
                            ..
                        }),
                        _,
                    ) => {
                        self.session_window =
                            Grant { from: next_incoming_id.unwrap_or(0), count: incoming_window };
                        if let Some(count) = link_credit {
                            self.credit = Grant { from: delivery_count.unwrap_or(0), count };
                        }
                    }
                    (Performative::Disposition(disposition), Some(window)) => {
                        settle(window, &disposition, nanos)?
                    }
                    (other, _) => session::refuse_end(&other)?,
                }
            }
            input.consume(frame.bytes);
        }
        Ok(())
    }

    fn close(self, _: bool) -> Result<()> {
        self.session.close(b"")
    }
}

/// Records the outcome of a range of deliveries.
fn settle(window: &mut Window, disposition: &Disposition<'_>, nanos: u64) -> Result<()> {
    let Disposition { first, last, state, .. } = disposition;
    let is_refused = !matches!(state, Some(State::Accepted(_)));
    // The window counts from 1, and does not wrap.
    let oldest = window.oldest();
    let from = oldest + u64::from(first.wrapping_sub((oldest - 1) as u32));
    let to = from + u64::from(last.unwrap_or(*first).wrapping_sub(*first));
    if from == oldest {
        return window.answer(to, true, is_refused, nanos);
    }
    (from..=to).try_for_each(|tag| window.answer(tag, false, is_refused, nanos))
}

#[cfg(test)]
mod tests {
    use posthouse_amqp10::composites::states::{Accepted, Released};

    use super::*;

    #[test]
    fn credit_is_counted_across_the_wrap_of_identifiers() {
        let (grant, wrap) = (Grant { from: u32::MAX - 1, count: 5 }, 1 << 32);
        assert_eq!([wrap - 2, wrap, wrap + 3, wrap + 9].map(|sent| grant.left(sent)), [5, 3, 0, 0]);
    }

    #[test]
    fn ranges_are_settled_in_any_order_and_only_accepted_ones_are_confirmed() {
        let mut window = Window::new(10);
        window.sent(6, 0);
        let mut answer = |first, last, state| {
            settle(&mut window, &Disposition { first, last, state: Some(state), ..Disposition::default() }, 1)
        };
        answer(3, Some(4), State::Released(Released {})).unwrap();
        answer(0, Some(2), State::Accepted(Accepted {})).unwrap();
        answer(6, None, State::Accepted(Accepted {})).unwrap_err();
        assert_eq!((window.confirmed(), window.refused(), window.outstanding()), (3, 2, 1));
    }
}
