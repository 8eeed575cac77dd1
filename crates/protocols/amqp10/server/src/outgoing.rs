//! The transfers that a session sends. The client's window counts frames, so a message may have to wait in its middle.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use posthouse_amqp10::composites::performatives::{Flow, Transfer};
use posthouse_amqp10::composites::{Binary, Field, Flag};
use posthouse_amqp10::frame::{self, Kind};
use posthouse_model::message::chunk::Chunk;
use posthouse_net::outbox::Outbox;

pub(super) struct Outgoing {
    channel: u16,
    frame_max: usize,
    /// The id of the next transfer frame.
    next_id: u32,
    /// How many more frames the client takes.
    window: u32,
    held: VecDeque<Held>,
}

/// What identifies a delivery to the client.
#[derive(Clone, Copy)]
pub(super) struct Label {
    pub(super) handle: u32,
    pub(super) id: u32,
    pub(super) is_settled: bool,
}

/// The part of a delivery's payload that has not been sent.
#[derive(Default)]
pub(super) struct Payload {
    pub(super) head: VecDeque<u8>,
    pub(super) body: Option<(Arc<Chunk>, Range<usize>)>,
    pub(super) footer: VecDeque<u8>,
}

enum Held {
    /// Without a payload it is aborted.
    Delivery(Label, Option<Payload>),
    Frame(Vec<u8>),
}

/// The credit of a link on which the broker sends.
#[derive(Default)]
pub(super) struct Credit {
    pub(super) delivery_count: u32,
    pub(super) left: u32,
    pub(super) is_draining: bool,
    /// Whether the client waits for a flow frame.
    pub(super) is_asked_for: bool,
}

impl Credit {
    /// Applies the client's flow frame, which may not know of the latest deliveries.
    pub(super) fn update(&mut self, flow: &Flow) {
        if let Some(credit) = flow.link_credit {
            self.left =
                credit.saturating_sub(self.delivery_count.wrapping_sub(flow.delivery_count.unwrap_or(0)));
        }
        self.is_draining = flow.drain.0;
        self.is_asked_for |= flow.echo.0;
    }

    pub(super) fn spend(&mut self, deliveries: u32) {
        self.left -= deliveries;
        self.delivery_count = self.delivery_count.wrapping_add(deliveries);
    }

    /// Whether [`Self::take_answer`] has one.
    pub(super) fn owes_answer(&self, is_at_end: bool) -> bool {
        self.is_asked_for || self.is_drained(is_at_end)
    }

    fn is_drained(&self, is_at_end: bool) -> bool {
        self.is_draining && (is_at_end || self.left == 0)
    }

    /// Returns the delivery count, the credit and the drain flag, if a flow frame is due. That ends a drain.
    pub(super) fn take_answer(&mut self, is_at_end: bool) -> Option<(u32, u32, Flag)> {
        let is_drained = self.is_drained(is_at_end);
        if is_drained {
            self.spend(self.left);
        }
        let answer = (self.delivery_count, self.left, Flag(self.is_draining));
        self.is_draining &= !is_drained;
        (std::mem::take(&mut self.is_asked_for) || is_drained).then_some(answer)
    }
}

impl Payload {
    fn bytes(&self) -> usize {
        self.head.len() + self.body.as_ref().map_or(0, |(_, range)| range.len()) + self.footer.len()
    }

    fn write_front(&mut self, out: &mut Outbox, mut bytes: usize) {
        let of_head = bytes.min(self.head.len());
        out.bytes.extend(self.head.drain(..of_head));
        bytes -= of_head;
        if let Some((chunk, range)) =
            self.body.as_mut().filter(|(_, range)| bytes > 0 && range.start < range.end)
        {
            let of_body = bytes.min(range.len());
            out.push_piece(chunk, range.start, range.start + of_body);
            range.start += of_body;
            bytes -= of_body;
        }
        out.bytes.extend(self.footer.drain(..bytes));
    }
}

impl Outgoing {
    pub(super) fn new(channel: u16, window: u32, frame_max: u32) -> Self {
        Self { channel, frame_max: frame_max as usize, next_id: 0, window, held: VecDeque::new() }
    }

    pub(super) fn next_id(&self) -> u32 {
        self.next_id
    }

    /// How many deliveries may be begun.
    pub(super) fn room(&self) -> u32 {
        if self.is_behind() { 0 } else { self.window }
    }

    /// How many deliveries and frames wait for the window.
    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// Whether deliveries wait for the window.
    pub(super) fn is_behind(&self) -> bool {
        !self.held.is_empty()
    }

    /// Applies the client's flow frame, and sends what has waited for it.
    pub(super) fn set_window(&mut self, out: &mut Outbox, next_incoming_id: u32, window: u32) {
        self.window = window.saturating_sub(self.next_id.wrapping_sub(next_incoming_id));
        self.send_held(out);
    }

    /// Writes the performative of a transfer. Returns where its frame begins.
    #[inline]
    pub(super) fn begin(&self, out: &mut Vec<u8>, label: Label, more: bool, aborted: bool) -> usize {
        let tag = label.id.to_be_bytes();
        let transfer = Transfer {
            handle: label.handle,
            delivery_id: Some(label.id),
            delivery_tag: Some(Binary(&tag)),
            message_format: Some(0),
            settled: label.is_settled,
            more: Flag(more),
            aborted: Flag(aborted),
            ..Transfer::default()
        };
        frame::write(out, Kind::Amqp, self.channel, &transfer)
    }

    /// Counts a frame of so many bytes as sent, if it may be sent now.
    #[inline]
    pub(super) fn admit(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.frame_max && self.room() > 0;
        if fits {
            (self.window, self.next_id) = (self.window - 1, self.next_id.wrapping_add(1));
        }
        fits
    }

    /// Sends a delivery in as many frames as it needs; without a payload as aborted.
    pub(super) fn send(&mut self, out: &mut Outbox, label: Label, payload: Option<Payload>) {
        self.held.push_back(Held::Delivery(label, payload));
        self.send_held(out);
    }

    /// Sends a frame that must not overtake deliveries.
    pub(super) fn send_in_order<'a>(&mut self, out: &mut Outbox, performative: &impl Field<'a>) {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, Kind::Amqp, self.channel, performative);
        self.held.push_back(Held::Frame(bytes));
        self.send_held(out);
    }

    /// Drops what waits, because the session ends.
    pub(super) fn discard(&mut self) {
        self.held = VecDeque::new();
    }

    fn send_held(&mut self, out: &mut Outbox) {
        while let Some(held) = self.held.pop_front() {
            let (label, mut payload) = match held {
                Held::Frame(bytes) => {
                    out.bytes.extend(bytes);
                    continue;
                }
                held if self.window == 0 => return self.held.push_front(held),
                Held::Delivery(label, payload) => (label, payload),
            };
            (self.window, self.next_id) = (self.window - 1, self.next_id.wrapping_add(1));
            let start = self.begin(&mut out.bytes, label, payload.is_some(), payload.is_none());
            let Some(rest) = &mut payload else { continue };
            let bytes = rest.bytes().min(self.frame_max - (out.bytes.len() - start));
            let is_last = bytes == rest.bytes();
            if is_last {
                out.bytes.truncate(start);
                self.begin(&mut out.bytes, label, false, false);
            }
            let size = out.bytes.len() - start + bytes;
            frame::set_size(&mut out.bytes, start, size);
            rest.write_front(out, bytes);
            if !is_last {
                self.held.push_front(Held::Delivery(label, payload));
            }
        }
    }
}
