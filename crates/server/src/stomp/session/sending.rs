//! SEND: from a frame to a batch for the target queues.

use posthouse_model::errors::BrokerError;
use posthouse_model::message::props::HeaderView;
use posthouse_node::publish::publishing::{self, Message, RouteId, Source};
use posthouse_node::session::defining::Request;
use posthouse_node::session::transaction::bytes_max;
use posthouse_stomp::destination::{Destination, is_temporary};
use posthouse_stomp::error::StompError;
use posthouse_stomp::frame::Frame;
use posthouse_stomp::send::Send;
use posthouse_stomp::subscribe::QueueTerms;

use super::receipts::Of;
use super::steps::{Pending, Step};
use super::subscribing::declaration;
use super::{CHANNEL, Handled, Session};
use crate::stomp::failure::Failure;

/// The buffer for content headers is not kept if it has grown beyond this.
const HEADER_BYTES_KEPT: usize = 4 << 10;

impl Session {
    /// Publishes a message, or adds it to a transaction.
    #[inline]
    pub(super) fn on_send(&mut self, frame: &Frame<'_>, now_ms: u64) -> Result<Handled, Failure> {
        let send = Send::read(frame)?;
        let temporary = send.reply_to.as_deref().filter(|reply_to| is_temporary(reply_to));
        if let Some(reply_to) = temporary
            && let Some(pending) = self.prepare_replies(frame, reply_to)?
        {
            return self.run(pending);
        }
        let route = match self.publishing.get(&self.client).find_route(send.destination.as_bytes()) {
            Some(route) => route,
            None => match self.add_route(frame, &send.destination)? {
                Some(route) => route,
                None => return Ok(Handled::Again),
            },
        };
        let mut header = std::mem::take(&mut self.header);
        header.clear();
        let reply_to = temporary.and_then(|name| self.temporary.get(name)).map(|it| it.queue.as_str());
        send.write_header(&mut header, reply_to, now_ms)?;
        self.client.check_header_size(header.len())?;
        let view = HeaderView::parse(&header)
            .map_err(|error| StompError::new("Invalid header", error.to_string()))?;
        self.publish(&send, route, Message { header: view, body: frame.body })?;
        if header.capacity() <= HEADER_BYTES_KEPT {
            self.header = header;
        }
        Ok(Handled::Done)
    }

    #[inline]
    fn publish(&mut self, send: &Send<'_>, route: RouteId, message: Message<'_>) -> Result<(), Failure> {
        let (client, publishing) = (&self.client, self.publishing.get(&self.client));
        // STOMP has no way to notify the client of an alarm.
        let _ = publishing.note_publish(client);
        let deny = |error: &BrokerError| client.audit_denial("publish", &send.destination, error);
        if let Some(transaction) = &send.transaction {
            publishing.check(client, route, message, None).inspect_err(deny)?;
            let destination = Destination::read(&send.destination)?;
            self.transactions.publish(
                transaction,
                send.destination.as_bytes(),
                to(&destination)?,
                message,
                bytes_max(client),
            )?;
            // It says that the transaction has the message. That of the COMMIT says that it is safe.
            send.receipt.as_ref().inspect(|id| self.send_receipt(id));
            return Ok(());
        }
        // Without a receipt of its own, a later one may cover it.
        let source =
            Source { origin: (CHANNEL, self.receipts.next_number()), is_answered: true, reply_queue: None };
        // It is not mandatory, so it is never returned.
        let _ = self
            .published
            .count(publishing, |it| it.publish(client, route, message, source))
            .inspect_err(deny)?;
        self.receipts.published();
        if let Some(id) = &send.receipt {
            self.receipts.confirm_with(id, Of::Send);
        }
        Ok(())
    }

    /// Finds and caches the route of a destination. Returns none if its queue is declared first.
    #[inline(never)]
    fn add_route(&mut self, frame: &Frame<'_>, text: &str) -> Result<Option<RouteId>, Failure> {
        let destination = Destination::read(text)?;
        // If the queue is deleted again at once, the message has no queue: the frame is not repeated for ever.
        if !std::mem::take(&mut self.has_declared)
            && let Some(request) = self.missing_queue(frame, &destination)?
        {
            self.has_declared = true;
            self.run(Pending::preparing(frame, ("declare_queue", text), [Step::define(request)]))?;
            return Ok(None);
        }
        let publishing = self.publishing.get(&self.client);
        let route = publishing.add_route(&mut self.client, text.as_bytes(), to(&destination)?);
        Ok(Some(route.inspect_err(|error| self.client.audit_denial("publish", text, error))?))
    }

    /// Returns the declaration that a SEND to this destination needs.
    pub(super) fn missing_queue(
        &self,
        frame: &Frame<'_>,
        destination: &Destination<'_>,
    ) -> Result<Option<Request>, StompError> {
        match destination {
            Destination::Queue(name) if self.client.vhost.find_queue(name).is_none() => {
                Ok(Some(Request::QueueIfMissing(declaration(QueueTerms::read(frame, name)?))))
            }
            _ => Ok(None),
        }
    }
}

fn to<'a>(destination: &'a Destination<'_>) -> Result<publishing::Destination<'a>, StompError> {
    let (exchange, routing_key) = destination.route()?;
    Ok(publishing::Destination { exchange, routing_key, mandatory: false })
}
