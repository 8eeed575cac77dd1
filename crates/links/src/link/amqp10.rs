//! What a link does at an end of AMQP 1.0. Credit takes the place of the prefetch, and outcomes that of confirms.

use std::sync::Arc;

use posthouse_amqp10::client::{Answer, Event, Filter, Role};
use posthouse_amqp10::fault::condition;
use posthouse_link_plans::plan::Interest;
use posthouse_link_plans::status::LinkId;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::consumer::LOOK_PERIODS;
use super::{Link, Setup};
use crate::attachment::{Wish, is_of_message};
use crate::carried::Carried;
use crate::connection::Failure;
use crate::ends::Opened;
use crate::pump::Sending;

/// The state of one connection to the source.
pub(super) struct Receiver {
    /// Whether the source may count the link's failures against its messages.
    pub(super) is_counted: bool,
    /// Whether it has given credit.
    pub(super) has_begun: bool,
    pub(super) accepted: u64,
    /// The ready messages at the source, if it tells.
    pub(super) ready: Option<u64>,
    look_at: Instant,
}

/// The names are the same on every node and after a restart, because they find a durable subscription again.
fn wish(setup: &Setup, end: &str, name: &str, role: Role) -> Wish {
    let LinkId { vhost, name: shovel, .. } = &setup.id;
    let container = format!("{}:{vhost}:{shovel}:{end}", setup.broker.cluster_name());
    Wish { container, name: if name.is_empty() { shovel } else { name }.to_owned(), role }
}

pub(super) async fn open_source(setup: Arc<Setup>) -> Result<Opened, Failure> {
    // Any of its messages may be stored here, if only as a refused one.
    let (broker, plan) = (setup.broker.clone(), &setup.plan);
    spawn_blocking(move || broker.await_sections()).await.map_err(Failure::of)?.map_err(Failure::of)?;
    let Interest { subscription, selector, no_local } = plan.interest.clone();
    let role = Role::Receive(plan.queue.name.clone(), Filter { selector, no_local });
    let wish = wish(&setup, "source", subscription.as_ref().unwrap_or(&plan.consumer_tag), role);
    setup.source.attachment(&wish).await.map(Opened::Amqp10)
}

pub(super) async fn open_destination(setup: Arc<Setup>, address: String) -> Result<Opened, Failure> {
    let wish = wish(&setup, "destination", "", Role::Send(address));
    setup.destination.attachment(&wish).await.map(Opened::Amqp10)
}

impl Link {
    pub(super) fn on_source_attached(&mut self) {
        let Some(source) = self.source.attachment() else { return };
        let (is_counted, endpoint) = (!source.client.peer().knows_links, &source.endpoint);
        self.receiver = Some(Receiver {
            is_counted,
            has_begun: false,
            accepted: 0,
            ready: None,
            look_at: Instant::now(),
        });
        self.stamper = self.setup.stamper(endpoint, &endpoint.uri.host);
        self.reporter.note_source(endpoint);
    }

    /// Takes the messages of a source, or the answers of a destination.
    pub(super) fn on_events(&mut self, events: Vec<Event>) {
        for event in events {
            match event {
                Event::Message(number, payload) => {
                    self.pump.take(number, Some(Carried::Amqp10(payload.into())))
                }
                Event::Answer(number, answer) => self.on_answer(number, answer),
            }
        }
    }

    fn on_answer(&mut self, number: u64, answer: Answer) {
        let cause = match answer {
            Answer::Accepted => None,
            Answer::Released if self.setup.plan.addresses_exchange() => {
                self.reporter.unroutable += 1;
                None
            }
            Answer::Released => Some("it releases them".to_owned()),
            Answer::Refused(problem) if is_of_message(&problem) => {
                // The violation of a schema may quote the body, which the link's status must not.
                let may_quote = problem.condition == condition::PRECONDITION_FAILED;
                if let Some(message) = self.pump.set_aside(number) {
                    self.aside.add(message, if may_quote { &problem.condition } else { &problem.text });
                }
                None
            }
            Answer::Refused(problem) => Some(problem.text),
        };
        self.pump.answer(number, false, cause.is_none());
        if let Some(cause) = cause {
            self.reporter.refusal = Some(format!("the destination refuses messages; {cause}"));
        }
    }

    /// Sends as many messages as the destination has credit for.
    pub(super) fn transfer(&mut self) {
        let Some((destination, encoder)) = self.destination.attachment().zip(self.encoder.as_mut()) else {
            return;
        };
        let client = &mut destination.client;
        self.pump.send(|number, carried| {
            if !client.can_send() {
                return Sending::Later;
            }
            let sent = encoder.encode(carried, client.peer().message_max).map(|payload| client.send(payload));
            self.aside.add_unless(sent, (number, carried))
        });
    }

    /// Accepts what is done with, and gives credit for more. Returns when to look at the source again.
    pub(super) fn receive(&mut self, now: Instant) -> Option<Instant> {
        let (source, receiver) = (self.source.attachment()?, self.receiver.as_mut()?);
        source.hold(self.pump.bytes());
        let client = &mut source.client;
        client.accept_up_to(self.pump.settled());
        (receiver.accepted, receiver.ready) = (client.accepted(), client.peer().available.map(u64::from));
        // What is left of a former connection goes first.
        if self.stop_at.is_none()
            && self.destination.is_open()
            && (receiver.has_begun || self.pump.pending() == 0)
        {
            // After a cut the window doubles from one message, for the same reason as that of a consumer.
            let most =
                if receiver.is_counted && self.cuts.are_known() { receiver.accepted + 1 } else { u64::MAX };
            let last = receiver.accepted + most.min(self.setup.plan.prefetch.into());
            client.allow_up_to(last.min(self.progress.left.unwrap_or(u64::MAX)));
            receiver.has_begun = true;
        }
        if now >= receiver.look_at {
            client.ask_for_available();
            receiver.look_at = now + LOOK_PERIODS[usize::from(!self.reporter.is_busy())];
        }
        Some(receiver.look_at)
    }
}
