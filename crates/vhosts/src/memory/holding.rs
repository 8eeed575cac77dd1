//! What one connection holds, and whether more may be read from it.
//!
//! Only more input ends a transaction or a partial message, so connections that have filled the pool would wait for
//! each other. One of them therefore has the *turn*: it is read until it holds no more than when it got the turn,
//! within the limits of one connection. A holder that makes no progress while others wait is closed.
//!
//! Messages in transit stay for as long as a database or node is down, and where unread input will go is unknown. So
//! when they are *backed up*, each user gets its next turn once the messages of its last one are answered.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::errors::BrokerError;
use posthouse_model::message::chunk::Chunk;

use super::line::Line;
use super::{MemoryUse, Purpose, Role, SMALL_BYTES};
use crate::connection::waker::SessionWaker;

/// For how long a connection may hold memory that is needed, without progress.
const PATIENCE: Duration = Duration::from_secs(5);

/// For how long a connection keeps its place in the line while it waits for its user's messages in transit.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Bytes by which a holder may grow without the turn, so that a commit or a heartbeat does not wait.
const GRACE_BYTES: usize = 16 << 10;

/// The bytes that a connection holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sizes {
    /// See [`Purpose::Unfinished`].
    pub unfinished: usize,
    /// See [`Purpose::Output`].
    pub output: usize,
    /// See [`Purpose::Buffers`].
    pub buffers: usize,
    /// Output that the client has not read, with its bodies.
    pub unread: usize,
}

/// The memory of one connection. It is counted until this is dropped.
#[derive(Debug)]
pub struct Holding {
    memory: Arc<MemoryUse>,
    id: u64,
    session: Arc<SessionWaker>,
    sizes: Sizes,
    bodies: Vec<Arc<Chunk>>,
    /// Its fewest unfinished bytes since it has found the pool full.
    level: Option<usize>,
    is_waiting: bool,
}

/// The connections that hold more than [`SMALL_BYTES`], by their ids, and those that wait.
#[derive(Debug, Default)]
pub(super) struct Holders {
    senders: HashMap<u64, Holder>,
    readers: HashMap<u64, Holder>,
    /// Who has the turn, and its unfinished bytes when it got it.
    turn: Option<(u64, usize)>,
    pub(super) for_turn: Line,
    /// Those that wait for their own or their users' messages in transit.
    for_transit: Line,
    /// The session of each user that has last had the turn while messages in transit were backed up.
    last_of_users: HashMap<String, Arc<SessionWaker>>,
}

#[derive(Debug)]
struct Holder {
    session: Arc<SessionWaker>,
    bytes: usize,
    /// When it last made progress or was kept from that, and its bytes then.
    moved: (Instant, usize),
}

impl Holding {
    /// Begins with nothing.
    pub fn new(memory: Arc<MemoryUse>, id: u64, session: Arc<SessionWaker>) -> Self {
        Self {
            memory,
            id,
            session,
            sizes: Sizes::default(),
            bodies: Vec::new(),
            level: None,
            is_waiting: false,
        }
    }

    /// Whether the last [`Self::may_read`] has said no.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Counts what the connection holds now.
    pub fn set(&mut self, sizes: Sizes) {
        let before = std::mem::replace(&mut self.sizes, sizes);
        if sizes == before {
            return;
        }
        self.memory.change_held(Purpose::Unfinished, before.unfinished, sizes.unfinished);
        self.memory.change_held(Purpose::Output, before.output, sizes.output);
        self.memory.change_held(Purpose::Buffers, before.buffers, sizes.buffers);
        if sizes.unfinished != before.unfinished && sizes.unfinished.max(before.unfinished) > SMALL_BYTES {
            let (mut holders, bytes) = (self.memory.holders.lock(), sizes.unfinished);
            holders.turn.take_if(|(id, level)| *id == self.id && bytes <= *level);
            // With the turn only growth is progress. That has a limit, so every turn ends.
            let has_turn = self.has_turn(&holders);
            self.list(&mut holders.senders, bytes, |then| {
                bytes >= then + SMALL_BYTES || bytes < then && !has_turn
            });
            if bytes < before.unfinished {
                holders.for_turn.wake_first();
            }
        }
        if sizes.unread != before.unread && sizes.unread.max(before.unread) > SMALL_BYTES {
            self.list(&mut self.memory.holders.lock().readers, sizes.unread, |_| {
                sizes.unread < before.unread
            });
        }
    }

    fn list(&self, holders: &mut HashMap<u64, Holder>, bytes: usize, has_moved: impl FnOnce(usize) -> bool) {
        if bytes <= SMALL_BYTES {
            holders.remove(&self.id);
            return;
        }
        let moved = (Instant::now(), bytes);
        let holder =
            holders.entry(self.id).or_insert_with(|| Holder { session: self.session.clone(), bytes, moved });
        holder.bytes = bytes;
        if has_moved(holder.moved.1) {
            holder.moved = moved;
        }
    }

    /// Counts the chunks that the connection's output refers to now.
    pub fn set_bodies(&mut self, bodies: Vec<Arc<Chunk>>) {
        if bodies.iter().map(Arc::as_ptr).eq(self.bodies.iter().map(Arc::as_ptr)) {
            return;
        }
        let before = std::mem::replace(&mut self.bodies, bodies);
        let mut all = self.memory.bodies.lock();
        for body in &self.bodies {
            let readers = all.entry(Arc::as_ptr(body).addr()).or_default();
            *readers += 1;
            if *readers == 1 {
                self.memory.change_held(Purpose::Bodies, 0, body.bytes().len());
            }
        }
        for body in &before {
            let address = Arc::as_ptr(body).addr();
            match all.remove(&address) {
                Some(readers @ 2..) => _ = all.insert(address, readers - 1),
                _ => self.memory.change_held(Purpose::Bodies, body.bytes().len(), 0),
            }
        }
    }

    /// Whether more may be read from the socket, which has `arrived` bytes. If not, the session is woken to ask again.
    pub fn may_read(
        &mut self,
        user: &str,
        is_congested: &dyn Fn() -> bool,
        arrived: &dyn Fn() -> usize,
    ) -> bool {
        let bytes = self.sizes.unfinished;
        let is_short = bytes > SMALL_BYTES && self.memory.is_short();
        self.level = is_short.then(|| self.level.map_or(bytes, |level| level.min(bytes)));
        let is_beyond = |level| matches!(arrived(), more @ 1.. if bytes + more > level + GRACE_BYTES);
        let may_read = if self.memory.room(Purpose::Transit) == 0
            && self.session.has_open_batches()
            && arrived() > GRACE_BYTES
        {
            let mut holders = self.memory.holders.lock();
            self.has_turn(&holders) || self.wait_for_transit(&mut holders)
        } else {
            !self.level.is_some_and(is_beyond) || self.take_turn(user, is_congested)
        };
        if std::mem::replace(&mut self.is_waiting, !may_read) && may_read {
            self.memory.holders.lock().for_turn.leave(&self.session);
        }
        may_read
    }

    fn has_turn(&self, holders: &Holders) -> bool {
        holders.turn.is_some_and(|(id, _)| id == self.id)
    }

    /// Waits without being in the way of others, or being closed for them. Returns false.
    fn wait_for_transit(&self, holders: &mut Holders) -> bool {
        self.list(&mut holders.senders, self.sizes.unfinished, |_| true);
        holders.for_turn.leave(&self.session);
        holders.for_transit.admits(&self.session, false)
    }

    fn take_turn(&self, user: &str, is_congested: &dyn Fn() -> bool) -> bool {
        // Not the steps that this node serves: the clients of other nodes could keep its own waiting for ever.
        let committing = self.memory.turns(Role::Coordinator).lock().moving_bytes(Instant::now());
        let is_congested = is_congested() || self.memory.is_behind() || committing > self.memory.pool_bytes();
        let (mut holders, bytes) = (self.memory.holders.lock(), self.sizes.unfinished);
        if self.has_turn(&holders) {
            return true;
        }
        let open_since = holders.last_of_users.get(user).and_then(|last| last.handed().open_since());
        if open_since.is_some_and(|since| since.elapsed() > ANSWER_TIME) {
            return self.wait_for_transit(&mut holders);
        }
        // Waiting is not its fault.
        self.list(&mut holders.senders, bytes, |_| true);
        let is_free = holders.turn.is_none() && !is_congested && open_since.is_none();
        let is_admitted = holders.for_turn.admits(&self.session, is_free);
        if is_admitted {
            holders.turn = Some((self.id, bytes));
            if self.memory.is_backed_up() {
                holders.last_of_users.insert(user.to_owned(), self.session.clone());
            }
        }
        is_admitted
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.set(Sizes::default());
        self.set_bodies(Vec::new());
        if self.is_waiting {
            self.memory.holders.lock().for_turn.leave(&self.session);
        }
    }
}

impl MemoryUse {
    /// Whether the pool of messages on their way to queues is full. Those in transit take at most half of it.
    fn is_short(&self) -> bool {
        self.held(Purpose::Unfinished) > self.room(Purpose::Transit).max(self.pool_bytes() / 2)
            || self.is_backed_up()
    }

    fn is_backed_up(&self) -> bool {
        self.held(Purpose::Transit) > 2 * self.pool_bytes()
    }

    /// Keeps a connection from being closed as idle while the broker works on its commit of so many bytes. It becomes a
    /// holder again when it reports another size, which is certain only if it frees more than a read adds.
    pub fn note_commit(&self, connection: u64, bytes: usize) {
        if bytes > 4 * SMALL_BYTES {
            self.holders.lock().senders.remove(&connection);
        }
    }

    pub(super) fn review_holders(&self, has_alarm: bool, now: Instant) {
        let mut holders = self.holders.lock();
        holders.turn.take_if(|_| !self.is_short());
        if !self.is_backed_up() {
            holders.last_of_users.clear();
        }
        holders.for_turn.wake_all();
        holders.for_transit.wake_all();
        if has_alarm {
            // Publishers are not read.
            holders.senders.values_mut().for_each(|holder| holder.moved.0 = now);
        } else if holders.turn.is_some()
            && holders.for_turn.since().is_some_and(|since| now >= since + PATIENCE)
        {
            close_largest(&holders.senders, now, "open transactions and partial messages");
        }
        if (self.held(Purpose::Output) + self.held(Purpose::Bodies)) / 4 > self.pool_bytes() {
            close_largest(&holders.readers, now, "output that it does not read");
        }
    }
}

/// Closes the largest of the holders without progress.
fn close_largest(holders: &HashMap<u64, Holder>, now: Instant, what: &str) {
    let stalled = holders.values().filter(|holder| now >= holder.moved.0 + PATIENCE);
    if let Some(Holder { session, bytes, .. }) = stalled.max_by_key(|holder| holder.bytes) {
        session.close(BrokerError::ClosedByOperator(format!(
            "low on memory: the connection holds {bytes} bytes of {what}, and has made no progress for {} s",
            PATIENCE.as_secs()
        )));
    }
}
