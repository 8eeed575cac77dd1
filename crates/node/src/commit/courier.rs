//! Commits the moves of a schedule, on its thread. The schedule's own place decides, so its messages stay ready until
//! one record removes them, and no other place can leave them in doubt.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::commit::parts::{CommitId, PATIENCE, Part, Place};
use posthouse_vhosts::queue::handle::QueueHandle;
use tokio::time::sleep;

use super::coordinating::{call, is_down};
use super::serving::time_for;
use super::{Answer, Order, Step};
use crate::broker::Broker;
use crate::cluster::requests::BACKOFF;
use crate::cluster::requests::relay::CallError;

/// What the thread keeps from one commit to the next.
#[derive(Debug)]
pub(crate) struct Courier {
    broker: Weak<Broker>,
    /// Each outcome that a place has yet to confirm holds a reference. The place gets no new part meanwhile, which
    /// would overtake the last one, or make the thread wait again.
    unconfirmed: Mutex<BTreeMap<Place, Arc<()>>>,
}

/// Commits moves out of one queue that this node leads.
pub(crate) struct Sender<'a> {
    courier: &'a Courier,
    broker: Arc<Broker>,
    /// The place of that queue.
    pub(crate) decider: Place,
    /// The log of this node.
    own: Place,
}

/// Why a move is not known to be committed.
pub(crate) enum Failure {
    /// Some of the messages are not ready any more.
    Gone,
    /// These places have not taken their parts.
    Places(Vec<Place>),
    /// This node has stopped to lead the queue. Whoever leads it next knows the outcome.
    Deposed,
}

impl Courier {
    pub(crate) fn new(broker: &Arc<Broker>) -> Self {
        Self { broker: Arc::downgrade(broker), unconfirmed: Mutex::default() }
    }

    /// Finishes what an earlier leader or start has decided in a queue's place, if this node serves that.
    pub(crate) fn sender_for(&self, source: &QueueHandle) -> Option<Sender<'_>> {
        let broker = self.broker.upgrade()?;
        let shards = broker.shards.get()?;
        let shard = Some(shards.lane_to(source)).filter(|shard| shard.is_served_here(&broker))?;
        let inherited =
            broker.commits.get()?.take_inherited(source.definition.group.map_or(0, |it| it.get()));
        let sender = Sender { courier: self, decider: shard.place(), own: shards.own_place(), broker };
        let told: Vec<_> =
            inherited.iter().map(|(id, places)| sender.finish(*id, places, true, None)).collect();
        let deadline = Instant::now() + PATIENCE;
        told.iter().for_each(|told| _ = receive(told, deadline));
        Some(sender)
    }
}

impl Sender<'_> {
    /// The place that takes the messages for a queue now. The error is the place for which they must wait.
    pub(crate) fn place_of(&self, queue: &QueueHandle) -> Result<Place, Place> {
        let (broker, shards) = (&self.broker, self.broker.shards.get().ok_or(self.own)?);
        let place = match shards.leader_of(queue).map(|shard| (shard.place(), shard)) {
            Some((place, _)) if broker.is_being_declared(queue) => return Err(place),
            Some((place @ Place::Node(_), shard)) if place != self.own => match shard.has_open_lane() {
                // Messages that were buffered go first.
                true if !shards.buffers.contains(queue.id) => place,
                false if is_down(broker, place) && broker.minority().is_none() => self.own,
                _ => return Err(place),
            },
            led => led.map_or(self.own, |(place, _)| place),
        };
        let unconfirmed = self.courier.unconfirmed.lock();
        if unconfirmed.get(&place).is_none_or(|it| Arc::strong_count(it) == 1) {
            Ok(place)
        } else {
            Err(place)
        }
    }

    /// Makes one attempt. Blocks for the deciding place as long as that takes, and for the others briefly.
    pub(crate) fn commit(&self, mut parts: BTreeMap<Place, Part>) -> Result<(), Failure> {
        let run = |step| Order { place: self.decider, step }.run(&self.broker);
        let bytes = parts.values().map(Part::bytes).sum();
        let patience = PATIENCE + time_for(bytes);
        let Ok(Answer::Opened(id)) = run(Step::Open { bytes }) else { return Err(Failure::Deposed) };
        let part = parts.remove(&self.decider).unwrap_or_default();
        let others: Vec<Place> = parts.keys().copied().collect();
        let prepared = self.prepare(id, parts, Instant::now() + patience);
        let failed: Vec<Place> = others.iter().copied().filter(|place| !prepared.contains(place)).collect();
        let outcome = if failed.is_empty() {
            let decide =
                || Step::Decide { id, coordinator: self.own, others: others.clone(), part: part.clone() };
            loop {
                match run(decide()) {
                    Ok(Answer::Done) => break Ok(()),
                    Ok(Answer::Gone) => break Err(Failure::Gone),
                    Ok(_) => break Err(Failure::Places(vec![self.decider])),
                    // A prepared place is just asking for the outcome.
                    Err(CallError::Busy) => std::thread::sleep(Duration::from_millis(1)),
                    Err(_) => return Err(Failure::Deposed),
                }
            }
        } else {
            self.finish(id, &failed, false, None);
            Err(Failure::Places(failed))
        };
        let told =
            self.finish(id, &prepared, outcome.is_ok(), outcome.is_ok().then_some(Step::Forget { id }));
        receive(&told, Instant::now() + patience);
        outcome
    }

    /// Returns the places that have prepared their parts in time.
    fn prepare(&self, id: CommitId, parts: BTreeMap<Place, Part>, deadline: Instant) -> Vec<Place> {
        let ((prepared, answers), decider) = (channel(), self.decider);
        for (place, part) in parts {
            let (broker, prepared) = (self.broker.clone(), prepared.clone());
            self.spawn(async move {
                if call(&broker, place, Step::Prepare { id, decider, part }).await == Ok(Answer::Done) {
                    let _ = prepared.send(place);
                }
            });
        }
        drop(prepared);
        std::iter::from_fn(|| receive(&answers, deadline)).collect()
    }

    /// Tells places the outcome until they have confirmed it, and then gives the deciding one its `last` step. The
    /// returned channel closes when each has been tried once.
    fn finish(&self, id: CommitId, places: &[Place], is_committed: bool, last: Option<Step>) -> Receiver<()> {
        let (untried, told) = channel();
        let tell = |&place: &Place| {
            let (broker, mut untried, mut backoff) = (self.broker.clone(), Some(untried.clone()), BACKOFF);
            let unconfirmed = self.courier.unconfirmed.lock().entry(place).or_default().clone();
            async move {
                let is_confirmed = loop {
                    match call(&broker, place, Step::Finish { id, is_committed }).await {
                        Ok(Answer::Done) => break true,
                        Err(CallError::UnknownNode) => break false,
                        _ if broker.workers().are_stopping() => break false,
                        _ => drop(untried.take()),
                    }
                    sleep(backoff.next_pause()).await;
                };
                drop((unconfirmed, untried));
                is_confirmed
            }
        };
        let (all, broker, decider) = (join_all(places.iter().map(tell)), self.broker.clone(), self.decider);
        self.spawn(async move {
            if !all.await.contains(&false)
                && let Some(step) = last
            {
                let _ = call(&broker, decider, step).await;
            }
        });
        told
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(requests) = self.broker.requests.get() {
            requests.spawn(work);
        }
    }
}

fn receive<T>(from: &Receiver<T>, deadline: Instant) -> Option<T> {
    from.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
}
