//! Packet counters. Each session counts locally and adds to the totals once per batch.

use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_vhosts::connection::info::TrafficCounts;

/// Packets of all clients since the broker started.
#[derive(Debug, Default)]
pub(super) struct Packets {
    received: AtomicU64,
    sent: AtomicU64,
    payload_bytes_sent: AtomicU64,
    /// Bytes received and sent on closed connections.
    closed: [AtomicU64; 2],
}

/// A session's counts since the last flush.
#[derive(Default, Debug)]
pub(super) struct Counts {
    /// Packets that were received.
    pub(super) received: u64,
    /// Packets that were written.
    pub(super) sent: u64,
    /// Bytes of payloads that were written.
    pub(super) payload_bytes_sent: u64,
}

impl Counts {
    /// Adds the counts to the broker's totals, and resets them.
    pub(super) fn flush(&mut self, packets: &Packets) {
        for (count, all) in [
            (&mut self.received, &packets.received),
            (&mut self.sent, &packets.sent),
            (&mut self.payload_bytes_sent, &packets.payload_bytes_sent),
        ] {
            if *count > 0 {
                all.fetch_add(std::mem::take(count), Ordering::Relaxed);
            }
        }
    }
}

impl Packets {
    /// Adds the traffic of a connection that ends.
    pub(super) fn close(&self, traffic: TrafficCounts) {
        self.closed[0].fetch_add(traffic.received_bytes, Ordering::Relaxed);
        self.closed[1].fetch_add(traffic.sent_bytes, Ordering::Relaxed);
    }

    /// Returns the bytes received and sent on closed connections.
    pub(super) fn closed_traffic(&self) -> [u64; 2] {
        [&self.closed[0], &self.closed[1]].map(|bytes| bytes.load(Ordering::Relaxed))
    }

    /// Packets received, packets sent, and bytes of payloads sent.
    pub(super) fn totals(&self) -> [u64; 3] {
        [&self.received, &self.sent, &self.payload_bytes_sent].map(|count| count.load(Ordering::Relaxed))
    }
}
