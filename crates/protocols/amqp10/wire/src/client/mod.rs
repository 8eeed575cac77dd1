//! The client's role: a connection with one session and one link, as an end of a shovel needs it. Bytes in, bytes out.
//!
//! Every delivery is unsettled. The link is never detached, because closing it would delete a durable subscription: it
//! ends with its connection.

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod opening;
mod receiving;
mod sending;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;

use crate::composites::performatives::{Close, Detach, End, Flow, Performative};
use crate::composites::states::Error;
use crate::composites::{Field, Flag};
use crate::frame::{self, AMQP_HEADER, HEARTBEAT, Kind, SASL_HEADER};

/// The capability of a connection whose end is not to count as a failure of its deliveries.
pub const LINK_CAPABILITY: &str = "posthouse:link";

/// The session's windows, in frames. The link's credit is what limits the peer.
const WINDOW: u32 = i32::MAX as u32;

/// What a client asks for.
#[derive(Clone)]
pub struct Request {
    /// The SASL mechanism and its response; none to skip that layer.
    pub login: Option<(&'static str, Vec<u8>)>,
    /// The container id, which JMS brokers take for the client id.
    pub container: String,
    /// The host, or `vhost:NAME`.
    pub hostname: String,
    /// The largest frame in either direction, at least 512 bytes.
    pub frame_max: u32,
    /// Milliseconds within which the peer is to send something; 0 for no limit.
    pub idle_ms: u32,
    /// The largest message that is received, in bytes.
    pub message_max: usize,
    /// The link's name.
    pub name: String,
    /// What the link is attached to.
    pub role: Role,
}

/// What a link does. An address may begin with `queue://` or `topic://`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Role {
    /// It sends to this address.
    Send(String),
    /// It receives from this address. A topic gets a durable subscription.
    Receive(String, Filter),
}

/// Which messages a link receives.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// A JMS selector.
    pub selector: Option<String>,
    /// Whether those of its own container are left out.
    pub no_local: bool,
}

/// What the peer has said of itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peer {
    /// Milliseconds within which it expects a frame.
    pub idle_ms: Option<u32>,
    /// Whether it has agreed to [`LINK_CAPABILITY`].
    pub knows_links: bool,
    /// The largest message that it takes, in bytes.
    pub message_max: Option<u64>,
    /// The messages that it has ready for the link, if it tells.
    pub available: Option<u32>,
}

/// News of a link. Messages are numbered from 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A message has arrived with this payload.
    Message(u64, Vec<u8>),
    /// A message that was sent has its only answer.
    Answer(u64, Answer),
}

/// What the peer has done with a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// It has taken it over.
    Accepted,
    /// Nothing.
    Released,
    /// Any other outcome, or none.
    Refused(Problem),
}

/// Why the connection is of no further use, or a message was refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The peer's [condition](crate::fault::condition), or empty.
    pub condition: String,
    /// The cause, for people.
    pub text: String,
}

impl Problem {
    fn of(text: impl fmt::Display) -> Self {
        Self { condition: String::new(), text: text.to_string() }
    }

    fn of_peer(error: Option<Error<'_>>, otherwise: &str) -> Self {
        let Some(error) = error else { return Self::of(otherwise) };
        let condition = format!("{:.100}", error.condition.0);
        let description = error.description.map_or(otherwise, |text| text.0);
        Self { text: format!("{condition}: {description:.400}"), condition }
    }
}

/// What the peer must send next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Awaited {
    SaslHeader,
    Mechanisms,
    Outcome,
    Header,
    Open,
    Begin,
    Attach,
    /// The reason why it has refused the link.
    Detach,
    Traffic,
}

/// A connection.
pub struct Client {
    request: Request,
    awaited: Awaited,
    peer: Peer,
    out: Vec<u8>,
    frame_max_out: usize,
    session: Session,
    link: Link,
}

/// Counts transfer frames.
#[derive(Default)]
struct Session {
    next_incoming_id: u32,
    next_outgoing_id: u32,
    /// Those that the peer has room for.
    room: u32,
}

#[derive(Default)]
struct Link {
    delivery_count: u32,
    credit: u32,
    /// The number of the last message that was begun to be sent, or has arrived whole.
    last: u64,
    /// The delivery id of a message that has arrived in part, and that part.
    arriving: Option<(u32, Vec<u8>)>,
    /// The delivery ids of the last messages that have arrived.
    unaccepted: VecDeque<u32>,
    /// The payload of the last message, while only so many of its bytes are in frames.
    leaving: Option<(Vec<u8>, usize)>,
    unanswered: BTreeSet<u64>,
}

impl Client {
    /// Begins a connection.
    pub fn new(request: Request) -> Self {
        let (peer, out, session, link) = Default::default();
        let (awaited, frame_max_out) = (Awaited::SaslHeader, request.frame_max as usize);
        let mut client = Self { request, awaited, peer, out, frame_max_out, session, link };
        match client.request.login {
            Some(_) => client.out.extend_from_slice(&SASL_HEADER),
            None => client.open(),
        }
        client
    }

    /// Handles the complete frames at the start of `input`, and returns their bytes.
    ///
    /// # Errors
    /// The peer has ended the link or broken the protocol. The `events` before that count.
    pub fn input(&mut self, input: &[u8], events: &mut Vec<Event>) -> Result<usize, Problem> {
        let mut used = 0;
        while let Some(bytes) = self.step(&input[used..], events)? {
            used += bytes;
        }
        Ok(used)
    }

    fn step(&mut self, input: &[u8], events: &mut Vec<Event>) -> Result<Option<usize>, Problem> {
        let kind = match self.awaited {
            Awaited::SaslHeader => return self.on_header(input, SASL_HEADER, Awaited::Mechanisms),
            Awaited::Header => return self.on_header(input, AMQP_HEADER, Awaited::Open),
            Awaited::Mechanisms | Awaited::Outcome => Kind::Sasl,
            _ => Kind::Amqp,
        };
        let next = frame::next(input, kind, self.request.frame_max).map_err(Problem::of)?;
        match next.map(|frame| frame.body) {
            None | Some([]) => {}
            Some(body) if kind == Kind::Sasl => self.on_login(body)?,
            Some(body) => self.on_frame(body, events)?,
        }
        Ok(next.map(|frame| frame.bytes))
    }

    fn on_frame(&mut self, body: &[u8], events: &mut Vec<Event>) -> Result<(), Problem> {
        use Performative as Got;
        let (performative, payload) = Performative::parse(body).map_err(Problem::of)?;
        let ended = |error, what| Err(Problem::of_peer(error, &format!("the server ended the {what}")));
        match (performative, self.awaited) {
            (Got::Close(Close { error }), _) => return ended(error, "connection"),
            (Got::End(End { error }), _) => return ended(error, "session"),
            (Got::Detach(Detach { error, .. }), _) => return ended(error, "link"),
            (Got::Open(open), Awaited::Open) => self.on_open(&open)?,
            (Got::Begin(begin), Awaited::Begin) => self.on_begin(&begin),
            (Got::Attach(attach), Awaited::Attach) => self.on_attach(&attach)?,
            (Got::Flow(flow), Awaited::Attach | Awaited::Detach | Awaited::Traffic) => self.on_flow(&flow),
            (Got::Transfer(transfer), Awaited::Traffic) if !self.sends() => {
                events.extend(self.on_transfer(&transfer, payload)?);
            }
            (Got::Disposition(disposition), Awaited::Traffic) => self.on_disposition(&disposition, events)?,
            (_, awaited) => return Err(Problem::of(format_args!("expected {awaited:?}, got another frame"))),
        }
        Ok(())
    }

    fn on_flow(&mut self, flow: &Flow) {
        let under_way = self.session.next_outgoing_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.session.room = flow.incoming_window.saturating_sub(under_way);
        let mut is_drained = false;
        if flow.handle.is_some() && !self.sends() {
            self.peer.available = flow.available;
        } else if let Some(credit) = flow.handle.and(flow.link_credit) {
            let link = &mut self.link;
            link.credit =
                credit.saturating_sub(link.delivery_count.wrapping_sub(flow.delivery_count.unwrap_or(0)));
            if flow.drain.0 {
                link.delivery_count = link.delivery_count.wrapping_add(std::mem::take(&mut link.credit));
                is_drained = true;
            }
        }
        if flow.echo.0 || is_drained {
            self.write(&Flow { drain: Flag(is_drained), ..self.flow() });
        }
        self.write_transfers();
    }

    fn flow(&self) -> Flow {
        Flow {
            next_incoming_id: Some(self.session.next_incoming_id),
            incoming_window: WINDOW,
            next_outgoing_id: self.session.next_outgoing_id,
            outgoing_window: WINDOW,
            handle: Some(0),
            delivery_count: Some(self.link.delivery_count),
            link_credit: Some(self.link.credit),
            ..Flow::default()
        }
    }

    fn write<'a>(&mut self, performative: &impl Field<'a>) {
        frame::write(&mut self.out, Kind::Amqp, 0, performative);
    }

    fn sends(&self) -> bool {
        matches!(self.request.role, Role::Send(_))
    }

    /// Whether the peer has agreed to the link. Only then may messages be sent or asked for.
    pub fn is_attached(&self) -> bool {
        self.awaited == Awaited::Traffic
    }

    /// What the peer has said of itself.
    pub fn peer(&self) -> Peer {
        self.peer
    }

    /// Whether the link's sender may begin a message.
    pub fn has_credit(&self) -> bool {
        self.link.credit > 0
    }

    /// The bytes of a message that is in part received or sent.
    pub fn unfinished_bytes(&self) -> usize {
        let Link { arriving, leaving, .. } = &self.link;
        arriving.as_ref().map_or(0, |(_, part)| part.len()) + leaving.as_ref().map_or(0, |(all, _)| all.len())
    }

    /// The bytes to be written. Input adds to them, so the caller must stop reading when they are many.
    pub fn output(&self) -> &[u8] {
        &self.out
    }

    /// Notes that so many of them have been written.
    pub fn note_written(&mut self, bytes: usize) {
        self.out = self.out.split_off(bytes);
        self.write_transfers();
    }

    /// Sends a heartbeat, unless other output waits.
    pub fn beat(&mut self) {
        if self.out.is_empty() && self.peer.idle_ms.is_some() {
            self.out.extend_from_slice(&HEARTBEAT);
        }
    }

    /// Closes the connection. The peer's answer is an error of [`Self::input`].
    pub fn close(&mut self) {
        (self.link.leaving, self.peer.idle_ms) = (None, None);
        self.write(&Close::default());
    }
}
