//! `basic.publish`: from frames to a batch for the target queues.

use posthouse_amqp::errors;
use posthouse_amqp::frame::{self, Frame, FrameKind};
use posthouse_amqp::messages::assembler::Step;
use posthouse_amqp::messages::deliver::Return;
use posthouse_amqp::messages::invalid::Invalid;
use posthouse_amqp::messages::publish::{PublishView, is_publish};
use posthouse_model::errors::BrokerError;
use posthouse_model::errors::reply::ReplyError;
use posthouse_model::field::long_tags;
use posthouse_model::message::props::{CLASS_BASIC, HeaderView};
use posthouse_model::message::section;
use posthouse_node::publish::publishing::{Destination, Message, Outcome, RouteId};

use super::channel::{self, Incoming};
use super::session::{Failure, Session};

/// Class and method id of `basic.publish`.
pub(crate) const PUBLISH_IDS: (u16, u16) = (60, 40);

/// Limit on a connection's partly received messages, in multiples of the maximum message size.
const UNFINISHED_MESSAGES_MAX: usize = 4;

/// The lower bound of that limit in bytes, for a small maximum message size: a frame or two on every channel.
const UNFINISHED_BYTES_MIN: usize = 16 << 20;

impl Session {
    /// Handles a `basic.publish` frame, its header and body if they are complete in `rest`, and the plain messages that
    /// follow them. Returns the bytes of `rest` consumed.
    pub(crate) fn on_publish(&mut self, number: u16, payload: &[u8], rest: &[u8]) -> Result<usize, Failure> {
        let max_payload = self.max_payload();
        let Some(channel) = self.channel(number) else {
            return Err(Failure { error: errors::expected_channel_open(), ids: PUBLISH_IDS });
        };
        if channel.is_closing {
            return Ok(0);
        }
        if !channel.assembler.in_content()
            && let Some((Message { header, body }, mut after)) = whole_content(number, rest, max_payload)
            && self.publishing.get(&self.client).can_store(header)
        {
            match self.message(number, payload, header, body) {
                Ok(()) => after = self.publish_series(number, after),
                Err(error) => self.fail(number, Failure { error, ids: PUBLISH_IDS })?,
            }
            return Ok(rest.len() - after.len());
        }
        let frame = Frame { kind: FrameKind::Method, channel: number, payload };
        let Some(channel) = self.channel(number) else { return Ok(0) };
        channel.assembler.step(&frame).map_err(|e| Failure { error: e.reply(), ids: e.ids() })?;
        let (header, body) = (Vec::new(), Vec::new());
        channel.incoming =
            Some(Box::new(Incoming { publish: payload.to_vec(), header, body, refused: None }));
        self.count_unfinished(payload.len())?;
        Ok(0)
    }

    /// Publishes the plain messages at the start of `input`, which follows a message of the same channel, and returns
    /// the rest. That message has had the checks whose result holds for the whole series: of the channel and of alarms.
    fn publish_series<'a>(&mut self, number: u16, mut input: &'a [u8]) -> &'a [u8] {
        let (max_payload, publishing) = (self.max_payload(), self.publishing.get(&self.client));
        let channel = channel::find(&mut self.channels, number);
        let Some(channel) = channel.filter(|c| c.transaction.is_none() && publishing.expects_plain()) else {
            return input;
        };
        while let Some((method, rest)) = frame::expect_frame(input, FrameKind::Method, number, max_payload)
            && is_publish(method)
            && let Some((message, rest)) = whole_content(number, rest, max_payload)
            && self.client.check_message_size(message.body.len() as u64).is_ok()
            && publishing.publish_plain(method, message, channel.next_origin())
        {
            if let Some(confirms) = &mut channel.confirms {
                confirms.published();
            }
            channel.published.publish += 1;
            input = rest;
        }
        input
    }

    /// Handles a content frame of a message that arrives in pieces, or whose headers must be rewritten.
    pub(crate) fn on_content(&mut self, frame: &Frame<'_>) -> Result<usize, Failure> {
        let Some(channel) = channel::find(&mut self.channels, frame.channel) else {
            return Err(Failure::general(errors::expected_channel_open()));
        };
        if channel.is_closing {
            return Ok(0);
        }
        let may_have_section = self.is_inside && frame.kind == FrameKind::Header;
        let plain = may_have_section.then(|| section::without(frame.payload));
        let checked = Frame { payload: plain.as_deref().unwrap_or(frame.payload), ..*frame };
        let step =
            channel.assembler.step(&checked).map_err(|e| Failure { error: e.reply(), ids: e.ids() })?;
        let Some(incoming) = channel.incoming.as_deref_mut() else { return Ok(0) };
        let before = incoming.bytes();
        let complete = match step {
            Step::Method(_) => false,
            Step::Header(header) => {
                incoming.header.extend_from_slice(frame.payload);
                long_tags::replace(&mut incoming.header);
                incoming.refused =
                    self.client.check_message_size(header.body_size()).err().map(ReplyError::from);
                header.body_size() == 0
            }
            Step::Body { bytes, complete } => {
                if incoming.refused.is_none() {
                    incoming.body.extend_from_slice(bytes);
                }
                complete
            }
        };
        let more = incoming.bytes() - before;
        self.count_unfinished(more)?;
        if complete {
            self.on_complete(frame.channel)?;
        }
        Ok(0)
    }

    /// Counts more bytes of partly received messages against the limit. A client could start a message on every channel
    /// and finish none.
    fn count_unfinished(&mut self, bytes: usize) -> Result<(), Failure> {
        self.unfinished_bytes += bytes;
        let one = self.client.broker.settings().max_message_bytes as usize;
        let max = one.saturating_mul(UNFINISHED_MESSAGES_MAX).max(UNFINISHED_BYTES_MIN);
        if self.unfinished_bytes <= max {
            return Ok(());
        }
        let error = errors::too_many_unfinished_bytes(self.unfinished_bytes, max);
        Err(Failure { error, ids: PUBLISH_IDS })
    }

    fn on_complete(&mut self, number: u16) -> Result<(), Failure> {
        let Some(incoming) = self.channel(number).and_then(|c| c.incoming.take()) else { return Ok(()) };
        self.unfinished_bytes -= incoming.bytes();
        let outcome = match incoming.refused {
            Some(error) => Err(error),
            None => match HeaderView::parse(&incoming.header) {
                Ok(header) => self.message(number, &incoming.publish, header, &incoming.body),
                Err(_) => Ok(()),
            },
        };
        outcome.or_else(|error| self.fail(number, Failure { error, ids: PUBLISH_IDS }))
    }

    /// Handles a complete message: adds it to the transaction, or publishes it.
    fn message(
        &mut self,
        number: u16,
        publish: &[u8],
        header: HeaderView<'_>,
        body: &[u8],
    ) -> Result<(), ReplyError> {
        self.client.check_message_size(body.len() as u64)?;
        if let Some(alarm) = self.publishing.get(&self.client).note_publish(&self.client) {
            self.notify_alarm(alarm);
        }
        let route = if self.enqueues { None } else { Some(self.route_of(publish)?) };
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        if let Some((transaction, route)) = channel.transaction.as_mut().zip(route) {
            let publishing = self.publishing.get(&self.client);
            publishing.check(
                &self.client,
                route,
                Message { header, body },
                channel.reply_queue.as_deref(),
            )?;
            let PublishView { exchange, routing_key, mandatory, .. } =
                PublishView::parse(publish).map_err(|e| e.reply())?;
            let to = Destination { exchange, routing_key, mandatory };
            let bytes = transaction.open.publish(publish, to, Message { header, body });
            return self.count_transaction(bytes);
        }
        if let Some(confirms) = &mut channel.confirms {
            confirms.published();
            if !channel.is_confirming {
                channel.is_confirming = true;
                self.confirming.push(number);
            }
        }
        let outcome = match route {
            Some(route) => self.publish(number, route, header, body),
            None => self.enqueue(number, publish, Message { header, body }),
        };
        if outcome.is_err()
            && let Some(confirms) = self.channel(number).and_then(|channel| channel.confirms.as_mut())
        {
            confirms.retract();
        }
        outcome
    }

    /// Puts a message into the queue that its channel has last declared, and keeps its exchange and key.
    #[cold]
    fn enqueue(&mut self, number: u16, publish: &[u8], message: Message<'_>) -> Result<(), ReplyError> {
        let PublishView { exchange, routing_key, .. } = PublishView::parse(publish).map_err(|e| e.reply())?;
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        let name = channel.last_queue.as_deref().unwrap_or_default();
        let queue = self.client.vhost.find_queue(name);
        let queue = queue.ok_or_else(|| BrokerError::no_queue(self.client.vhost.name(), name))?;
        let (named, origin) =
            (Destination { exchange, routing_key, mandatory: false }, channel.source().origin);
        self.publishing.get(&self.client).publish_refusable_into(
            &self.client,
            &queue,
            named,
            message,
            origin,
        )?;
        channel.published.publish += 1;
        Ok(())
    }

    /// Publishes a message by its route, and returns it to the client if it is mandatory and unroutable.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        number: u16,
        route: RouteId,
        header: HeaderView<'_>,
        body: &[u8],
    ) -> Result<(), ReplyError> {
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        let mut published = channel.published;
        let outcome = self.publishing.get(&self.client).counted(&mut published, |publishing| {
            // A series skips this, but a link sends a refused message again by itself.
            let never_fits = self.peer.is_link && publishing.never_fits(&self.client, route, body.len());
            match publishing.publish(&self.client, route, Message { header, body }, channel.source()) {
                // The channel stays open, as when a queue is full.
                Err(BrokerError::InvalidBody { rule, .. }) => {
                    if self.peer.is_link {
                        // The violation may quote the body, which the link's status must not.
                        let reason = format!("it is invalid by the schema rule '{rule}'");
                        tell_link(&mut self.out.bytes, channel.source().origin, &reason);
                    }
                    publishing.refuse(channel.source().origin);
                    Ok(Outcome::Accepted)
                }
                Ok(Outcome::Accepted) if never_fits => {
                    let reason = "it is larger than the max-length-bytes of its queue";
                    tell_link(&mut self.out.bytes, channel.source().origin, reason);
                    Ok(Outcome::Accepted)
                }
                outcome => outcome,
            }
        })?;
        channel.published = published;
        if let Outcome::Unroutable(route) = outcome {
            std::hint::cold_path();
            let returned = Return::no_route(&route);
            returned.write(
                &mut self.out.bytes,
                number,
                &section::without(header.payload()),
                body,
                self.peer.frame_max,
            );
        }
        Ok(())
    }

    /// Returns the cached route of a `basic.publish` payload, resolving it if new. Valid until the next route is
    /// resolved.
    #[inline]
    pub(crate) fn route_of(&mut self, payload: &[u8]) -> Result<RouteId, ReplyError> {
        match self.publishing.get(&self.client).find_route(payload) {
            Some(route) => Ok(route),
            None => self.add_route(payload),
        }
    }

    fn add_route(&mut self, payload: &[u8]) -> Result<RouteId, ReplyError> {
        let view = PublishView::parse(payload).map_err(|e| e.reply())?;
        if view.immediate {
            return Err(errors::immediate_not_supported());
        }
        let PublishView { exchange, routing_key, mandatory, .. } = view;
        let to = Destination { exchange, routing_key, mandatory };
        Ok(self.publishing.get(&self.client).add_route(&mut self.client, payload, to)?)
    }
}

/// Tells a link why its message is refused for good.
#[cold]
fn tell_link(out: &mut Vec<u8>, (channel, publish): (u16, u64), reason: &str) {
    Invalid { publish, reason }.write(out, channel);
}

/// Returns the content header and body at the start of `input`, and the bytes after them, if they are complete,
/// well-formed and on this channel, with at most one body frame.
#[inline(always)]
fn whole_content(number: u16, input: &[u8], max_payload: usize) -> Option<(Message<'_>, &[u8])> {
    let (header, rest) = frame::expect_frame(input, FrameKind::Header, number, max_payload)?;
    let header = HeaderView::parse(header).ok().filter(|header| header.class() == CLASS_BASIC)?;
    let size = header.body_size();
    if size == 0 {
        return Some((Message { header, body: &[] }, rest));
    }
    let (body, rest) = frame::expect_frame(rest, FrameKind::Body, number, max_payload)?;
    (body.len() as u64 == size).then_some((Message { header, body }, rest))
}
