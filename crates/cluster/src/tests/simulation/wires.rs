//! What TCP is to the links of simulated nodes. Bytes arrive in order and after a while. In a direction that is cut
//! they wait, as they would be sent again, and so does the news that a connection has closed.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use posthouse_model::sync::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::NODES;
use super::random::Random;
use super::scheduler::{self, Owner, WORLD, draw};
use crate::link::Purpose;
use crate::peers::Peers;

/// The size of a socket's buffer.
const BUFFER_BYTES: usize = 8 << 10;

/// A direction: from one node to another.
pub(super) type Way = (usize, usize);

#[derive(Default)]
pub(super) struct Wires {
    listeners: Mutex<BTreeMap<usize, (Owner, Peers)>>,
    cut: watch::Sender<BTreeSet<Way>>,
    /// Dropping one resets its connection.
    connections: Mutex<Vec<oneshot::Sender<()>>>,
}

impl Wires {
    /// Lets a node's new process accept connections, and keep its own to all other nodes.
    pub(super) fn plug(self: &Arc<Self>, node: usize, owner: Owner, peers: &Peers) {
        self.listeners.lock().insert(node, (owner, peers.clone()));
        for other in (0..NODES).filter(|other| *other != node) {
            for purpose in [Purpose::Control, Purpose::Data, Purpose::Copy] {
                scheduler::spawn(owner, self.clone().call((node, other), peers.clone(), purpose));
            }
        }
    }

    pub(super) fn unplug(&self, node: usize) {
        self.listeners.lock().remove(&node);
    }

    /// Cuts these directions, and repairs all others.
    pub(super) fn cut_only(&self, ways: BTreeSet<Way>) {
        self.cut.send_replace(ways);
    }

    /// Resets one of the connections.
    pub(super) fn reset(&self, random: &mut Random) {
        let mut connections = self.connections.lock();
        connections.retain(|connection| !connection.is_closed());
        if !connections.is_empty() {
            let at = random.below(connections.len());
            connections.remove(at);
        }
    }

    async fn call(self: Arc<Self>, way: Way, peers: Peers, purpose: Purpose) {
        loop {
            if let Some(socket) = self.connect(way) {
                peers.call_over(socket, purpose).await;
            }
            sleep(Duration::from_millis(50 + draw(|random| random.below(400)) as u64)).await;
        }
    }

    fn connect(&self, (from, to): Way) -> Option<DuplexStream> {
        let is_cut = [(from, to), (to, from)].iter().any(|way| self.cut.borrow().contains(way));
        let (owner, peers) = self.listeners.lock().get(&to).filter(|_| !is_cut)?.clone();
        let ((caller, near), (far, answerer)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
        let ((near_out, near_in), (far_out, far_in)) = (split(near), split(far));
        let there = carry(near_out, far_in, (from, to), self.cut.subscribe());
        let back = carry(far_out, near_in, (to, from), self.cut.subscribe());
        let (connection, reset) = oneshot::channel();
        self.connections.lock().push(connection);
        scheduler::spawn(WORLD, async move { _ = select(reset, select(pin!(there), pin!(back))).await });
        scheduler::spawn(owner, peers.answer_over(answerer));
        Some(caller)
    }
}

/// Carries bytes in one direction, until the sender has closed the connection.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    way: Way,
    mut cut: watch::Receiver<BTreeSet<Way>>,
) {
    let mut bytes = Vec::with_capacity(BUFFER_BYTES);
    loop {
        bytes.clear();
        let is_open = from.read_buf(&mut bytes).await.is_ok_and(|count| count > 0);
        let delay = draw(|random| match random.below(200) {
            0 => random.below(400),
            1..50 => random.below(5),
            _ => 0,
        });
        if delay > 0 {
            sleep(Duration::from_millis(delay as u64)).await;
        }
        let is_repaired = cut.wait_for(|cut| !cut.contains(&way)).await.is_ok();
        if !(is_repaired && is_open) {
            return;
        }
        // The other direction reports that the receiver has gone.
        let _ = to.write_all(&bytes).await;
    }
}
