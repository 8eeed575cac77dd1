//! The bodies of frames after the login (part 2 of the specification).

use super::states::{Error, State};
use super::termini::{Source, Terminus};
use super::{Binary, Field, Flag, Symbols, Text, Unused};
use crate::types::{DecodeError, Pairs, Value, Writer};

/// The value of `snd_settle_mode` with which every delivery waits for an outcome.
pub const UNSETTLED: u8 = 0;

/// The value of `snd_settle_mode` with which no delivery does.
pub const SETTLED: u8 = 1;

/// The value of `rcv_settle_mode` with which a receiver settles without waiting for the sender.
pub const FIRST: u8 = 0;

composites! {
    /// Opens a connection.
    Open<'a> = 0x10 "amqp:open:list" {
        container_id: Text<'a>,
        hostname: Option<Text<'a>>,
        max_frame_size: Option<u32>,
        channel_max: Option<u16>,
        idle_time_out: Option<u32>,
        outgoing_locales: Unused,
        incoming_locales: Unused,
        offered_capabilities: Symbols<'a>,
        desired_capabilities: Symbols<'a>,
        properties: Pairs<'a>,
    }

    /// Begins a session on a channel.
    Begin = 0x11 "amqp:begin:list" {
        remote_channel: Option<u16>,
        next_outgoing_id: u32,
        incoming_window: u32,
        outgoing_window: u32,
        handle_max: Option<u32>,
    }

    /// Attaches a link to a session.
    Attach<'a> = 0x12 "amqp:attach:list" {
        name: Text<'a>,
        handle: u32,
        is_receiver: bool,
        snd_settle_mode: Option<u8>,
        rcv_settle_mode: Option<u8>,
        source: Option<Source<'a>>,
        target: Option<Terminus<'a>>,
        unsettled: Unused,
        incomplete_unsettled: Unused,
        initial_delivery_count: Option<u32>,
        max_message_size: Option<u64>,
        offered_capabilities: Symbols<'a>,
        desired_capabilities: Symbols<'a>,
        properties: Pairs<'a>,
    }

    /// The windows of a session, and with a handle the credit of a link.
    Flow = 0x13 "amqp:flow:list" {
        next_incoming_id: Option<u32>,
        incoming_window: u32,
        next_outgoing_id: u32,
        outgoing_window: u32,
        handle: Option<u32>,
        delivery_count: Option<u32>,
        link_credit: Option<u32>,
        available: Option<u32>,
        drain: Flag,
        echo: Flag,
        properties: Activity,
    }

    /// Precedes a message, or a part of one.
    Transfer<'a> = 0x14 "amqp:transfer:list" {
        handle: u32,
        delivery_id: Option<u32>,
        delivery_tag: Option<Binary<'a>>,
        message_format: Option<u32>,
        settled: bool,
        more: Flag,
        rcv_settle_mode: Unused,
        state: Option<State<'a>>,
        resume: Flag,
        aborted: Flag,
    }

    /// The state of a range of deliveries.
    Disposition<'a> = 0x15 "amqp:disposition:list" {
        is_receiver: bool,
        first: u32,
        last: Option<u32>,
        settled: bool,
        state: Option<State<'a>>,
    }

    /// Detaches or closes a link.
    Detach<'a> = 0x16 "amqp:detach:list" { handle: u32, closed: bool, error: Option<Error<'a>> }

    /// Ends a session.
    End<'a> = 0x17 "amqp:end:list" { error: Option<Error<'a>> }

    /// Closes a connection.
    Close<'a> = 0x18 "amqp:close:list" { error: Option<Error<'a>> }
}

choice! {
    /// The start of a frame's body.
    #[expect(clippy::large_enum_variant, reason = "it is matched where it is read")]
    Performative = "a performative" {
        Transfer(Transfer<'a>),
        Disposition(Disposition<'a>),
        Flow(Flow),
        Attach(Attach<'a>),
        Detach(Detach<'a>),
        Begin(Begin),
        End(End<'a>),
        Open(Open<'a>),
        Close(Close<'a>),
    }
}

/// The only property of a flow frame that has a meaning: whether its link is the single active consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity(pub Option<bool>);

const ACTIVE: &str = "rabbitmq:active";

impl Field<'_> for Activity {
    #[inline]
    fn read(value: Value<'_>, _: &'static str) -> Result<Self, DecodeError> {
        let Value::Map(properties) = value else { return Ok(Self(None)) };
        Ok(Self(properties.get(ACTIVE)?.map(|it| it == Value::Bool(true))))
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.optional(self.0, |writer, is_active| writer.map(|map| _ = map.symbol(ACTIVE).bool(is_active)));
    }
}

impl<'a> Performative<'a> {
    /// Reads the body of a frame. Returns also the payload.
    pub fn parse(body: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        Self::decode(body, "the body of a frame")
    }
}

impl<'a> Transfer<'a> {
    /// Reads the body of a frame if it is a transfer in the usual encoding. Returns also the payload. That spares most
    /// frames the copying of a [`Performative`].
    #[inline]
    pub fn parse_usual(body: &'a [u8]) -> Option<(Self, &'a [u8])> {
        body.starts_with(&[0x00, 0x53, 0x14]).then(|| Self::decode(body, "").ok())?
    }
}
