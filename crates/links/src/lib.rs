//! Runs shovels and federation links. All are one loop (`link`) around one core without I/O (`pump`), which
//! acknowledges a message at its source after the destination has confirmed it. They differ only in their
//! [plans](posthouse_link_plans::plan::Plan).
//!
//! An end is a connection of AMQP 0-9-1 (`connection`, `channel`) or AMQP 1.0 (`attachment`), also where it is this
//! broker. So limits, alarms and the queues of other nodes need no code here. One task starts and stops the links of a
//! node (`reconciler`).

mod attachment;
mod bindings;
mod carried;
mod channel;
mod cleanup;
mod connection;
mod dialer;
mod ends;
mod link;
mod preparing;
mod pump;
mod reconciler;
mod stamping;

pub use dialer::Inside;
pub use reconciler::RunningLinks;
