//! A transaction: publishes and settlements that take effect at its commit, or not at all.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::message::props::HeaderView;

use crate::publish::Origin;
use crate::publish::lazy::LazyPublishing;
use crate::publish::publishing::{Destination, Message, Outcome, Publishing, RouteId, Source};
use crate::queue::handle::QueueHandle;
use crate::session::channel_counts::PublishCounts;
use crate::session::client::Client;
use crate::session::consuming::Consuming;
use crate::session::consuming::deadlines::NEVER_MS;
use crate::session::consuming::deliveries::Deliveries;
use crate::session::consuming::settling::Verdict;
use crate::session::consuming::unacked::Outstanding;
use crate::session::positions::Positions;

/// Bytes that the transactions of one connection may hold: more is refused rather than let a client fill the memory.
pub const BYTES_MAX: usize = 256 << 20;

/// Bytes that a commit batches before it enqueues them: about the size of one read.
const GATHERED_BYTES_MAX: usize = 1 << 20;

/// The publishes and settlements since the last commit or rollback.
#[derive(Debug, Default)]
pub struct Transaction {
    publishes: Vec<Publish>,
    verdicts: Vec<(Outstanding, Verdict)>,
    bytes: usize,
}

#[derive(Debug)]
struct Publish {
    /// The key of its route: see [`Publishing::find_route`].
    sent: Box<[u8]>,
    exchange: Box<str>,
    routing_key: Box<str>,
    mandatory: bool,
    header: Box<[u8]>,
    body: Box<[u8]>,
}

/// The parts of a session that a commit acts on.
#[derive(Debug)]
pub struct Committer<'a, W> {
    /// The client.
    pub client: &'a mut Client,
    /// Its publishing side.
    pub publishing: &'a mut LazyPublishing,
    /// Its consuming side.
    pub consuming: &'a mut Consuming<W>,
    /// The channel from which the transaction has its deliveries.
    pub deliveries: &'a mut Deliveries,
    /// The counts of the channel's publishes.
    pub published: &'a mut PublishCounts,
    /// The source of all its messages. No other publish may have this origin's channel.
    pub source: Source<'a>,
}

/// A commit that has been carried out.
#[derive(Debug)]
#[must_use]
pub struct Committed {
    /// False if a queue has refused a message, or its route is gone. The rest has taken effect.
    pub is_complete: bool,
    /// The commit is durable when these positions have passed, unless its origin is refused by then.
    pub needs: Positions,
    /// All publishes of the session that were refused meanwhile.
    pub refused: Vec<Origin>,
}

impl Publish {
    fn route(&self, client: &mut Client, publishing: &mut Publishing) -> Result<RouteId, BrokerError> {
        let Self { sent, exchange, routing_key, mandatory, .. } = self;
        let to = Destination { exchange, routing_key, mandatory: *mandatory };
        publishing.find_route(sent).map_or_else(|| publishing.add_route(client, sent, to), Ok)
    }

    fn message(&self) -> Option<Message<'_>> {
        HeaderView::parse(&self.header).ok().map(|header| Message { header, body: &self.body })
    }
}

impl Transaction {
    /// Buffers a message that has passed [`Publishing::check`]. Returns the bytes that it takes, which the session
    /// counts against [`BYTES_MAX`].
    pub fn publish(&mut self, sent: &[u8], to: Destination<'_>, message: Message<'_>) -> usize {
        let (header, body) = (message.header.payload(), message.body);
        let names = sent.len() + to.exchange.len() + to.routing_key.len();
        let bytes = size_of::<Publish>() + names + header.len() + body.len();
        self.bytes += bytes;
        self.publishes.push(Publish {
            sent: sent.into(),
            exchange: to.exchange.into(),
            routing_key: to.routing_key.into(),
            mandatory: to.mandatory,
            header: header.into(),
            body: body.into(),
        });
        bytes
    }

    /// Buffers the verdict on deliveries.
    pub fn settle(&mut self, run: Outstanding, verdict: Verdict) {
        self.verdicts.push((run, verdict));
    }

    /// How many publishes it holds.
    pub fn publishes(&self) -> u64 {
        self.publishes.len() as u64
    }

    /// How many deliveries it holds.
    pub fn deliveries(&self) -> u64 {
        self.settled().map(|run| u64::from(run.count)).sum()
    }

    /// The deliveries that it holds: they are unacknowledged until it is committed.
    pub fn settled(&self) -> impl Iterator<Item = &Outstanding> {
        self.verdicts.iter().map(|(run, _)| run)
    }

    /// Bytes that its publishes take. A commit or a rollback frees them.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Detaches deliveries from an ended consumer, whose slot may be reused, and restores their channel's credit.
    pub fn forget_consumer(&mut self, slot: u32, deliveries: &mut Deliveries) {
        for (run, _) in self.verdicts.iter_mut().filter(|(run, _)| run.consumer == Some(slot)) {
            run.consumer = None;
            deliveries.give_credit(run.count);
        }
    }

    /// Takes the held deliveries out of the transaction, for [`Consuming::release`].
    pub fn take_deliveries(&mut self) -> Vec<Outstanding> {
        self.verdicts.drain(..).map(|(run, _)| run).collect()
    }

    /// Rehearses the checks of its commit: see [`Client::begin_rehearsal`].
    pub fn rehearse(&self, client: &mut Client, publishing: &mut LazyPublishing, reply_queue: Option<&str>) {
        for Publish { sent, exchange, routing_key, header, .. } in &self.publishes {
            let header = HeaderView::parse(header).ok();
            publishing.get(client).rehearse(client, (sent, exchange, routing_key), header, reply_queue);
        }
    }

    /// Publishes in order, then settles. `returned` gets each mandatory message without a queue, after its exchange and
    /// key as two short strings.
    ///
    /// # Errors
    /// A message cannot be published any more, for example because its exchange is gone. Then none is, and the
    /// transaction keeps its deliveries.
    pub fn commit<W>(
        &mut self,
        mut session: Committer<'_, W>,
        returned: impl FnMut(&[u8], Message<'_>),
    ) -> Result<Committed, BrokerError> {
        let publishes = std::mem::take(&mut self.publishes);
        self.bytes = 0;
        let publishing = session.publishing.get(session.client);
        for publish in &publishes {
            let route = publish.route(session.client, publishing)?;
            if let Some(message) = publish.message() {
                publishing.check(session.client, route, message, session.source.reply_queue)?;
            }
        }
        let are_routed = session.publish(publishes, returned);
        let settled = session.settle(std::mem::take(&mut self.verdicts));
        let Committer { client, publishing, source, .. } = session;
        let refused = publishing.get(client).refused_now(client, source.origin.0);
        let appended = client.broker.appended();
        let here = Positions { lsn: appended, proposed: appended, ..Positions::default() };
        let needs = settled.max(publishing.needs()).max(here);
        Ok(Committed { is_complete: are_routed && !refused.contains(&source.origin), needs, refused })
    }

    /// Forgets the publishes, and makes the deliveries outstanding again.
    pub fn roll_back<W>(
        &mut self,
        client: &Client,
        consuming: &mut Consuming<W>,
        deliveries: &mut Deliveries,
    ) {
        (self.publishes, self.bytes) = (Vec::new(), 0);
        let mut runs = self.take_deliveries();
        runs.sort_unstable_by_key(|run| run.first_tag);
        // Some may have become due while the transaction held them.
        let due_ms = runs.iter().map(|run| run.due_ms).min().unwrap_or(NEVER_MS);
        deliveries.unacked.put_back(runs);
        consuming.await_deadline(client, due_ms);
    }
}

impl<W> Committer<'_, W> {
    /// Returns whether all messages still had a route.
    fn publish(&mut self, publishes: Vec<Publish>, mut returned: impl FnMut(&[u8], Message<'_>)) -> bool {
        let publishing = self.publishing.get(self.client);
        let (mut are_routed, mut gathered) = (true, 0);
        for publish in publishes {
            let Some(message) = publish.message() else { continue };
            let outcome = publish.route(self.client, publishing).and_then(|route| {
                self.published.count(publishing, |it| it.publish(self.client, route, message, self.source))
            });
            match outcome {
                Ok(Outcome::Unroutable(route)) => returned(&route, message),
                Ok(_) => {}
                Err(_) => are_routed = false,
            }
            gathered += publish.header.len() + publish.body.len();
            if gathered >= GATHERED_BYTES_MAX {
                // Otherwise messages for many queues would be in memory twice, here and in the batch.
                publishing.flush();
                gathered = 0;
            }
        }
        publishing.flush();
        are_routed
    }

    /// Returns the positions at which the settlements are durable.
    fn settle(&mut self, verdicts: Vec<(Outstanding, Verdict)>) -> Positions {
        let mut queues: Vec<Arc<QueueHandle>> = Vec::new();
        for (run, verdict) in verdicts {
            self.consuming.settle(self.client, self.deliveries, &run, verdict);
            if !queues.iter().any(|queue| queue.id == run.queue.id) {
                queues.push(run.queue.clone());
            }
        }
        self.consuming.flush(self.client);
        let (broker, waker) = (&self.client.broker, self.client.waker());
        queues.iter().map(|queue| broker.settled_at(queue, waker)).fold(Positions::default(), Positions::max)
    }
}
