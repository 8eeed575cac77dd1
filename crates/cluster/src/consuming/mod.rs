//! How clients of one node consume from a queue that another node leads.
//!
//! ```text
//! node: Consumers                                        leader: Leader
//!    <------------------------------------ Welcome       of the lane: lanes/mod.rs
//!   hold, settle, held, attach, credit ---------->       receive()
//!    <--------------------------------- Deliveries       deliver()
//!   settle, credit ------------------------------>
//!    <------------------------------------ Notices       notices(): settled, when the entry is applied
//! ```
//!
//! * The leader's queue treats a remote consumer like a local one. It delivers within the consumer's credit: the
//!   client's remaining prefetch, and never more than [`window_bytes`] ahead of the client.
//! * Both sides track the messages that the node *holds*: delivered to its clients and not yet settled. After a
//!   reconnect the node reports them again, keeps them, and resends unconfirmed settlements. The leader requeues
//!   deliveries lost in transit.
//! * A new leader knows of no deliveries. It delivers nothing until all connected nodes have reported their holds, or
//!   until its owner [opens](Leader::open) the queues, because a node may never return.
//! * Consumers keep their order and their messages. While a connection is lost they stay in their queues, without
//!   credit. A new leader gets each one's rank and holds in its *roll call*, and adds them by rank when that ends.
//! * Deliveries that a client has not taken are *recalled* when its consumer ends or stays blocked. They go back as if
//!   they had never left their queue.
//! * Stream readers hold nothing, since other readers get the same messages. Their node reports where they resume
//!   ([`read_progress`]).
//! * An unconfirmed requeue is [repeated](Request::RepeatRequeue) with the attempts that its messages had when they
//!   were delivered. The leader skips those that have more by now, so the requeue counts exactly once.
//!
//! Both sides are pure state machines, without sockets, clocks or threads.

mod consumer;
mod consumers;
mod events;
mod frames;
mod held;
mod holders;
mod inquiries;
mod leader;
mod probes;
mod queues;
mod reading;
mod seat;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::removal::removed::Reason;

pub use consumers::{Consumers, Movers, UNREADABLE};
pub use events::{ConsumerError, Event};
pub use frames::{
    ConsumingFrame, Credit, Delivered, Deliveries, Notices, Original, Request, Requests, Standing,
};
pub use leader::Leader;
pub use queues::{Attached, Queues};
pub use reading::read_progress;

/// Maximum bytes of messages that are in flight or buffered on its node for each of so many consumers. A few consumers
/// need large windows to keep a link busy; many need small ones to fit into memory.
pub fn window_bytes(consumers: usize) -> u64 {
    const SHARED_BYTES: u64 = 8 << 20;
    (SHARED_BYTES / consumers.max(1) as u64).max(512 << 10)
}

/// Inclusive ranges of messages' numbers.
pub type Ranges = Arc<[(Seq, Seq)]>;

/// The outcome for delivered messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Settlement {
    /// They are acknowledged.
    Acknowledged,
    /// A client that sends no acknowledgements has taken them.
    Consumed,
    /// They are rejected, for this reason.
    Rejected(Reason),
    /// They are requeued.
    Requeued(Return),
}
