//! A node's end of a shard's lane: the messages that its sessions have published, until they are answered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use posthouse_cluster::lanes::Messages;
use posthouse_model::ids::QueueId;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::replies;
use serde::{Deserialize, Serialize};

use super::shard_client::{Outgoing, ShardClient, Ticket};
use super::{Shard, Shards};
use crate::broker::Broker;
use crate::cluster::requests::relay::{Command, SURVEY_TIME};

/// How long a node that stops waits for the answers to its messages, and for the disk before its own last answers.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// How long [`AwaitArrival`] waits.
const ARRIVAL_TIME: Duration = Duration::from_secs(1);

/// The pause between two checks meanwhile.
const PAUSE: Duration = Duration::from_millis(5);

/// Messages that are not in the lane yet.
pub(super) struct PendingPublish {
    pub(super) messages: Outgoing,
    pub(super) ticket: Ticket,
    pub(super) published_at: Instant,
}

/// Who waits for messages in a lane.
pub(super) enum Sent {
    /// A session, since this time.
    Published(Ticket, Instant),
    /// Their copies in proxy queues, which the shard's thread knows by this number.
    Buffered(u64),
}

/// Waits until the queue with this id has the messages that were published for it so far. Returns false if it has not
/// after [`ARRIVAL_TIME`].
#[derive(Serialize, Deserialize)]
pub(crate) struct AwaitArrival(u64);

impl Command for AwaitArrival {
    const NAME: &str = "await_arrival";
    const IS_BULKY: bool = false;
    type Output = bool;
}

impl AwaitArrival {
    pub(crate) fn run(self, broker: &Broker) -> bool {
        if !broker.services().batches().await_open(SURVEY_TIME) {
            return false;
        }
        let (id, asked_at) = (QueueId(self.0), Instant::now());
        let Some((shards, queue)) = broker.shards.get().zip(broker.vhosts().queue_by_id(id)) else {
            return true;
        };
        let shard = shards.lane_to(&queue);
        while shard.lock().wants.has_published_by(id, asked_at) || shards.buffers.contains(id) {
            if asked_at.elapsed() > ARRIVAL_TIME {
                return false;
            }
            std::thread::sleep(PAUSE);
        }
        true
    }
}

impl Outgoing {
    /// Names the queues as other nodes do.
    pub(super) fn for_lane(self, id_of: impl Fn(&Arc<QueueHandle>) -> QueueId) -> Messages {
        let Self { is_numbered, must_enter, failures, source, connected_at, count, records, .. } = self;
        let replies_in = self.queues.first().and_then(|queue| replies::vhost_of_way(queue));
        let queues = self.queues.iter().map(id_of).collect();
        Messages {
            queues,
            replies_in,
            is_numbered,
            must_enter,
            failures,
            source,
            connected_at,
            count,
            records,
        }
    }
}

impl ShardClient {
    /// Moves pending messages into the lane to their home node if that `is_open`, unless they would overtake those in
    /// `buffers`. Returns the messages that are to be buffered.
    pub(super) fn dispatch(
        &mut self,
        is_open: bool,
        buffers: &BTreeSet<QueueId>,
        is_buffered: impl Fn(&Ticket, Instant) -> bool,
    ) -> Vec<PendingPublish> {
        let (mut buffered, mut held) = (Vec::new(), BTreeSet::new());
        let (was_full, mut awaited) = (self.is_full(), BTreeSet::new());
        for _ in 0..self.coming.len() {
            let Some(pending) = self.coming.pop_front() else { break };
            let PendingPublish { messages, ticket, published_at } = &pending;
            let (ids, bytes) = (messages.queues.iter().map(|queue| queue.id), messages.records.len());
            let is_behind = ids.clone().any(|id| buffers.contains(&id) || held.contains(&id));
            // A steady flow of dead letters must not keep a buffer from emptying while publishers wait for that.
            let gives_way = ids.clone().any(|id| awaited.contains(&id) && !self.lane.is_throttling(id));
            if is_buffered(ticket, *published_at) || is_behind && !ticket.can_be_refused() && !gives_way {
                held.extend(ids.filter(|_| is_open));
                buffered.push(pending);
            } else if is_open && !is_behind {
                let sent = Sent::Published(pending.ticket, pending.published_at);
                self.lane.push(pending.messages.for_lane(|queue| queue.id), sent);
            } else {
                awaited.extend(ids.clone().filter(|_| is_open));
                held.extend(ids.filter(|_| is_open));
                self.coming.push_back(pending);
                continue;
            }
            self.coming_bytes -= bytes;
        }
        if std::mem::replace(&mut self.held, held) != self.held || was_full {
            self.resume_sessions();
        }
        buffered
    }

    /// When the oldest messages in the lane were published that a session waits for.
    pub(super) fn oldest_in_lane(&mut self) -> Option<Instant> {
        self.lane
            .parts_mut()
            .find_map(|(_, sent)| if let Sent::Published(_, at) = sent { Some(*at) } else { None })
    }

    /// Whether a session waits for an answer to messages.
    pub(super) fn has_unanswered(&mut self) -> bool {
        !self.coming.is_empty() || self.oldest_in_lane().is_some()
    }

    /// Whether messages for a queue that were published up to this time have no answer yet.
    fn has_published_by(&mut self, queue: QueueId, time: Instant) -> bool {
        let coming = self.coming.iter().filter(|pending| pending.published_at <= time);
        let mut in_lane =
            self.lane.parts_mut().filter(|(_, sent)| matches!(sent, Sent::Published(_, at) if *at <= time));
        coming.flat_map(|pending| &pending.messages.queues).any(|other| other.id == queue)
            || in_lane.any(|(messages, _)| messages.queues.contains(&queue))
    }

    /// Whether messages are on their way to a queue, apart from buffered ones that wait for a closed lane.
    pub(super) fn has_messages_for(&mut self, queue: QueueId) -> bool {
        let is_open = self.is_open;
        let mut in_lane =
            self.lane.parts_mut().filter(|(_, sent)| is_open || matches!(sent, Sent::Published(..)));
        self.coming.iter().flat_map(|pending| &pending.messages.queues).any(|other| other.id == queue)
            || in_lane.any(|(messages, _)| messages.queues.contains(&queue))
    }

    /// Keeps the buffered messages in the lane from entering a queue, because they get there in another way.
    pub(super) fn withdraw_copies(&mut self, queue: QueueId) {
        for (messages, sent) in self.lane.parts_mut().filter(|(messages, _)| messages.queues.contains(&queue))
        {
            if let Sent::Buffered(number) = sent {
                messages.queues = messages.queues.iter().copied().filter(|other| *other != queue).collect();
                messages.replies_in = None;
                self.withdrawn.push((*number, queue));
            }
        }
    }
}

impl Shards {
    /// The shard whose lane takes the messages for a queue. That is this node's own if it has inherited the queue, or
    /// does not know its home node yet.
    pub fn lane_to(&self, queue: &QueueHandle) -> Arc<Shard> {
        let shard = replies::way_to(queue).map_or_else(|| self.of(queue), |node| self.node(node));
        shard.unwrap_or_else(|| self.here.clone())
    }

    /// Like [`Self::lane_to`], unless messages enter the queue without a lane.
    pub(crate) fn leader_of(&self, queue: &QueueHandle) -> Option<Arc<Shard>> {
        let is_led = queue.definition.group.is_some() || queue.is_proxy && !queue.lock().is_replaced();
        is_led.then(|| self.lane_to(queue))
    }
}

impl Broker {
    /// Waits until a queue of this node has the messages that the reachable nodes have routed to it so far. Returns
    /// false if a node still has some. Blocks.
    pub(crate) fn await_arrival(&self, queue: QueueId) -> bool {
        let answers = self.call_others_within(&AwaitArrival(queue.0), ARRIVAL_TIME + SURVEY_TIME);
        answers.wait().into_iter().all(|has_arrived| has_arrived)
    }

    /// Ends the lanes between this node and the queues of single nodes, before it stops. Its own messages arrive or
    /// are buffered, and the other nodes learn exactly which of theirs it has taken.
    pub fn close_lanes(&self) {
        let Some(shards) = self.shards.get() else { return };
        let (closed, when_closed) = channel();
        shards.here.change(|state| (state.is_closing, state.closed) = (true, Some(closed)));
        let until = Instant::now() + CLOSE_TIME;
        for shard in shards.all().filter(|shard| shard.home.is_some()) {
            let is_sending = |wants: &mut ShardClient| wants.is_open && wants.has_unanswered();
            while is_sending(&mut shard.lock().wants) && Instant::now() < until {
                std::thread::sleep(PAUSE);
            }
            shard.change(|state| state.is_closing = true);
        }
        // The thread drops the sender.
        let _ = when_closed.recv_timeout(CLOSE_TIME);
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: AwaitArrival| Ok(command.run(broker)));
}
