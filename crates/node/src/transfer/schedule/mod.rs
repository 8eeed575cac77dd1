//! Scheduled messages: those that are delivered later, once or again and again.
//!
//! The scheduled messages of a virtual host are in one hidden queue. Each of its backlogs is a slot of the timing wheel
//! in [`posthouse_queue::schedule`], so they are stored, paged out, checkpointed and recovered like those of any other
//! queue, and memory does not grow with them. One thread (`worker`) moves due messages to their queues, for all virtual
//! hosts, and splits crowded slots. Each of these is a transfer (`crate::transfer`), which a crash finds done or not.
//!
//! A message is stored as it was published, but for three things in its record:
//!
//! * its time is when it is due, not when it was received;
//! * its [route] has its id, and its rule if it recurs;
//! * it cannot expire: its time to live begins when it enters a queue.
//!
//! It is routed when it is due, by the bindings of that time.
//!
//! A cluster has a second schedule, which is replicated, for messages that are bound for replicated queues or those of
//! other nodes. Nodes send them to its leader like those of a quorum queue, and the leader does all of this.

mod due;
mod handover;
pub mod leaving;
pub(crate) mod recurring;
pub mod resuming;
pub mod route;
pub mod walk;
pub(crate) mod worker;
