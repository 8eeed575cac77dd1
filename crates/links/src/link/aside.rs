//! Puts the messages that the destination can never take into a [queue of this broker](refused), so that later ones
//! pass. Left unacknowledged at the source, they would fill the prefetch and use up their delivery limit.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_amqp::frame::SLACK_BYTES;
use posthouse_amqp::messages::content::max_payload;
use posthouse_amqp::method::Method;
use posthouse_amqp10::address;
use posthouse_link_plans::plan::{Plan, Target};
use posthouse_link_plans::refused;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::headers::entries::{shortened, with_entries};
use posthouse_model::message::props::{HeaderView, Property};

use super::Setup;
use crate::carried::Carried;
use crate::channel::{Event, Message};
use crate::connection::{Connection, Failure};
use crate::ends::Later;
use crate::preparing::{PRECONDITION_FAILED, open_destination};
use crate::pump::Sending;
use crate::stamping::Delivery;

/// The header that says why a message was refused.
const REASON: &str = "x-refused-reason";

/// The header with the time to live that a message had. Like a dead letter, it no longer expires.
const EXPIRATION: &str = "x-original-expiration";

/// Whether the destination has closed a channel for something in one message: its size, a property, or its own topic.
pub(super) fn is_of_message(failure: &Failure, plan: &Plan) -> bool {
    // The messages of a migration go into their queue in the same way as they would go aside.
    !plan.keeps_routes
        && (failure.code == PRECONDITION_FAILED
            || failure.is_of_topic() && matches!(plan.target, Target::Exchange(_, None)))
}

/// What has become of some messages.
pub(super) struct Outcome {
    /// Their numbers in the pump, and whether each is in the queue.
    pub(super) messages: Vec<(u64, bool)>,
    /// Why some are not.
    pub(super) failure: Option<Failure>,
}

#[derive(Default)]
pub(super) struct Aside {
    /// Why the last message was refused.
    pub(super) reason: String,
    /// With their numbers and reasons.
    waiting: Vec<(u64, Carried, String)>,
    storing: Option<Later<(Outcome, Option<Arc<Connection>>)>>,
    /// Keeps the connection open for the next batch.
    connection: Option<Arc<Connection>>,
}

impl Aside {
    pub(super) fn add(&mut self, (number, message): (u64, &Carried), reason: &str) {
        reason.clone_into(&mut self.reason);
        self.waiting.push((number, message.clone(), reason.to_owned()));
    }

    /// Adds a message unless it was `sent`.
    pub(super) fn add_unless(&mut self, sent: Result<(), String>, message: (u64, &Carried)) -> Sending {
        let Err(reason) = sent else { return Sending::Done };
        self.add(message, &reason);
        Sending::Aside
    }

    /// Stores the messages that were added. Nothing is lost if the wait is given up.
    pub(super) async fn next(&mut self, setup: &Arc<Setup>) -> Outcome {
        if self.storing.is_none() && !self.waiting.is_empty() {
            let (setup, batch) = (setup.clone(), std::mem::take(&mut self.waiting));
            self.storing = Some(Box::pin(async move {
                let mut messages: Vec<_> = batch.iter().map(|(number, ..)| (*number, false)).collect();
                let stored = store(&setup, &batch, &mut messages).await;
                (Outcome { messages, failure: stored.as_ref().err().cloned() }, stored.ok())
            }));
        }
        let Some(storing) = &mut self.storing else { return std::future::pending().await };
        let (outcome, connection) = storing.await;
        (self.storing, self.connection) = (None, connection);
        outcome
    }
}

/// Returns the content header with which a message is kept.
fn as_refused(header: &[u8], reason: &str) -> Option<Vec<u8>> {
    let view = HeaderView::parse(header).ok()?;
    let mut entries = vec![(REASON.to_owned(), FieldValue::string(reason))];
    entries.extend(view.expiration().map(|ms| (EXPIRATION.to_owned(), FieldValue::LongStr(ms.to_vec()))));
    with_entries(&view.with_short(Property::Expiration, None), &FieldTable(entries))
}

/// Returns a message without those of the added headers that a frame has no room for.
fn fitted(message: &Message, frame_max: u32) -> Message {
    let (mut message, most) = (message.clone(), max_payload(frame_max));
    let shorten = |most| shortened(&message.header, &[REASON, EXPIRATION], most);
    if let Some(header) = [most, most + SLACK_BYTES].into_iter().find_map(shorten) {
        message.header = header.into();
    }
    message
}

/// Publishes messages with their own exchanges and keys, and marks those in `kept` that are confirmed.
async fn store(
    setup: &Setup,
    batch: &[(u64, Carried, String)],
    kept: &mut [(u64, bool)],
) -> Result<Arc<Connection>, Failure> {
    let (source, queue) = (&setup.plan.queue.name, refused::queue_of(&setup.id));
    let is_addressed = || address::decode(source).is_some_and(|address| address.ends_with(&queue));
    if *source == queue || setup.plan.reads_amqp10() && is_addressed() {
        return Err(Failure::of("that queue is its source"));
    }
    let plan = refused::plan(&setup.id, &setup.plan);
    let mut channel = open_destination(&setup.aside.connection().await?, &plan).await?;
    let frame_max = channel.connection().tune.frame_max;
    for (_, carried, reason) in batch {
        let mut message = carried.to_keep(channel.connection());
        if let Some(header) = as_refused(&message.header, reason) {
            message.header = header.into();
        }
        let route = Delivery::parse(&message.method).map(|own| (own.exchange, own.key));
        channel.publish(route.unwrap_or_default(), false, &fitted(&message, frame_max));
    }
    channel.flush();
    let mut unanswered: BTreeSet<u64> = (1..=batch.len() as u64).collect();
    while !unanswered.is_empty() {
        let Event::Method(payload) = channel.next().await? else { continue };
        let (last, multiple, is_kept) = match Method::decode(&payload).map_err(Failure::of)? {
            Method::BasicAck { delivery_tag, multiple } => (delivery_tag, multiple, true),
            Method::BasicNack { delivery_tag, multiple, .. } => (delivery_tag, multiple, false),
            _ => continue,
        };
        let first = if multiple { 0 } else { last };
        unanswered
            .extract_if(first..=last, |_| true)
            .for_each(|publish| kept[publish as usize - 1].1 = is_kept);
    }
    match kept.iter().all(|(_, is_kept)| *is_kept) {
        true => Ok(channel.connection().clone()),
        false => Err(Failure::of("that queue is full")),
    }
}
