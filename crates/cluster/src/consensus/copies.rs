//! Transfers a group's snapshot to another node: in one request if it is small, in parts if it contains queues. The
//! body of a part:
//!
//! ```text
//! | copy u64, a number that no other has | part u32, from 0 | content |
//! ```
//!
//! The request after the last part carries `copy u64 | parts u32` instead of the state.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use crate::copying::{Incoming, Outgoing};
use crate::link::kind;
use crate::link::{Frame, Purpose};
use crate::peers::{AskError, Peers};
use crate::tasks::spawn_blocking;

/// Maximum bytes of parts in flight, unless a single part is larger.
const IN_FLIGHT_BYTES: usize = 8 << 20;

/// How long a node may take to store a part. Large messages and slow disks take their time.
const PART_TIME: Duration = Duration::from_secs(60);

/// The destination of a snapshot.
pub(crate) struct Route {
    pub(super) peers: Peers,
    pub(super) group: u16,
    pub(super) to: u64,
}

/// A snapshot of a group's state that can be sent to another node.
pub(crate) trait StateCopy: Sized + Send + 'static {
    /// Receives the parts.
    type Arrivals: Clone + Send + Sync + 'static;

    /// The connection used for the install request.
    const PURPOSE: Purpose;

    /// How late followers may [learn of a commit](super::commit_notices).
    const COMMIT_DELAY: Duration;

    /// Sends the parts, if any. Returns the body of the final request, and a guard to drop once the snapshot is
    /// installed.
    fn send(self, way: &Route) -> impl Future<Output = io::Result<(Bytes, Box<dyn Send>)>> + Send;

    /// Receives a part. Returns the response, or `None` if the part is rejected.
    fn take(arrivals: Self::Arrivals, part: Bytes) -> impl Future<Output = Option<Bytes>> + Send;

    /// Completes the snapshot with the final request's body; `None` if that is malformed or parts are missing.
    fn complete(arrivals: Self::Arrivals, rest: Bytes) -> impl Future<Output = Option<Self>> + Send;
}

impl StateCopy for Bytes {
    type Arrivals = ();
    const PURPOSE: Purpose = Purpose::Data;
    /// The reply to a declaration waits for the followers.
    const COMMIT_DELAY: Duration = Duration::ZERO;

    async fn send(self, _: &Route) -> io::Result<(Bytes, Box<dyn Send>)> {
        Ok((self, Box::new(())))
    }

    async fn take((): (), _: Bytes) -> Option<Bytes> {
        None
    }

    async fn complete((): (), rest: Bytes) -> Option<Self> {
        Some(rest)
    }
}

/// A snapshot of a group's queues.
pub(crate) enum QueuesCopy {
    /// A marker for the state, without data.
    Name,
    /// To be sent, with a guard that retains the entries after it.
    Outgoing(Box<dyn Outgoing>, Box<dyn Send>),
    /// Fully received.
    Incoming(Box<dyn Incoming>),
}

/// The response to a part.
type Stored = Pin<Box<dyn Future<Output = Result<Bytes, AskError>> + Send>>;

/// Starts receiving a snapshot.
type Begin = dyn Fn() -> io::Result<Box<dyn Incoming>> + Send + Sync;

/// The incoming snapshot of a group. A new snapshot replaces an incomplete one.
#[derive(Clone)]
pub(crate) struct Arrivals {
    group: u16,
    begin: Arc<Begin>,
    current: Arc<Mutex<Option<Arriving>>>,
}

struct Arriving {
    copy: u64,
    parts: u32,
    incoming: Box<dyn Incoming>,
}

impl Arrivals {
    pub(crate) fn new(
        group: u16,
        begin: impl Fn() -> io::Result<Box<dyn Incoming>> + Send + Sync + 'static,
    ) -> Self {
        Self { group, begin: Arc::new(begin), current: Arc::default() }
    }

    /// Returns false if an earlier part was lost with its connection; the snapshot is then sent again.
    fn take(&self, current: &mut Option<Arriving>, mut part: Bytes) -> io::Result<bool> {
        let (copy, number) = (part.try_get_u64_le()?, part.try_get_u32_le()?);
        if number == 0 {
            // Release the previous snapshot's disk space first.
            *current = None;
            *current = Some(Arriving { copy, parts: 0, incoming: (self.begin)()? });
        }
        let is_next = |arriving: &&mut Arriving| (arriving.copy, arriving.parts) == (copy, number);
        let Some(arriving) = current.as_mut().filter(is_next) else { return Ok(false) };
        arriving.incoming.take(part)?;
        arriving.parts += 1;
        Ok(true)
    }
}

impl StateCopy for QueuesCopy {
    type Arrivals = Arrivals;
    const PURPOSE: Purpose = Purpose::Copy;
    const COMMIT_DELAY: Duration = Duration::from_millis(2);

    async fn send(self, way: &Route) -> io::Result<(Bytes, Box<dyn Send>)> {
        let Self::Outgoing(mut outgoing, kept) = self else {
            return Err(io::Error::other("cannot send a snapshot marker: it contains no data"));
        };
        let mut number = [0; 8];
        getrandom::fill(&mut number).map_err(io::Error::other)?;
        let copy = u64::from_le_bytes(number);
        let (mut parts, mut underway, mut bytes) = (0, VecDeque::<(Stored, usize)>::new(), 0);
        loop {
            let (next, rest) = spawn_blocking(move || (outgoing.next(), outgoing)).await?;
            outgoing = rest;
            let next = next?;
            let size = next.iter().flatten().map(Bytes::len).sum::<usize>();
            while !underway.is_empty() && (next.is_none() || bytes + size > IN_FLIGHT_BYTES) {
                if let Some((answer, size)) = underway.pop_front() {
                    timeout(PART_TIME, answer).await?.map_err(io::Error::other)?;
                    bytes -= size;
                }
            }
            let mut head = BytesMut::with_capacity(12);
            head.put_u64_le(copy);
            head.put_u32_le(parts);
            let Some(rest) = next else { return Ok((head.freeze(), kept)) };
            let part =
                Frame { kind: kind::PART, group: way.group, body: head.freeze(), rest, ..Frame::default() };
            underway.push_back((Box::pin(way.peers.ask(way.to, Purpose::Copy, part)), size));
            bytes += size;
            parts += 1;
        }
    }

    async fn take(arrivals: Arrivals, part: Bytes) -> Option<Bytes> {
        // The lock is fair, so parts are stored in request order.
        let mut current = arrivals.current.clone().lock_owned().await;
        let stored = spawn_blocking(move || {
            arrivals.take(&mut current, part).unwrap_or_else(|problem| {
                *current = None;
                warn!(group = arrivals.group, %problem, "cannot receive a queue snapshot from another node");
                false
            })
        });
        stored.await.ok()?.then(Bytes::new)
    }

    async fn complete(arrivals: Arrivals, mut rest: Bytes) -> Option<Self> {
        let mut current = arrivals.current.clone().lock_owned().await;
        let (copy, parts) = (rest.try_get_u64_le().ok()?, rest.try_get_u32_le().ok()?);
        let is_whole = |arriving: &mut Arriving| (arriving.copy, arriving.parts) == (copy, parts);
        let mut arrived = current.take_if(is_whole).filter(|_| rest.is_empty())?.incoming;
        drop(current);
        let checked = arrived.check();
        if let Err(problem) = &checked {
            warn!(group = arrivals.group, %problem, "cannot receive a queue snapshot from another node");
        }
        checked.is_ok().then_some(Self::Incoming(arrived))
    }
}
