//! Addresses that a broker can be given before it is started.

use std::net::TcpListener;
use std::ops::Range;
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ephemeral range, from which concurrent brokers get their ports.
const PORTS: Range<u32> = 10_000..32_768;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// A loopback address that nothing else uses. Each call returns another one, and each process begins elsewhere.
pub fn free_address() -> String {
    let begin = process::id().wrapping_mul(101);
    let count = PORTS.end - PORTS.start;
    let mut addresses = (0..count).map(|_| {
        let port = PORTS.start + begin.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % count;
        format!("127.0.0.1:{port}")
    });
    addresses.find(|address| TcpListener::bind(address).is_ok()).expect("a free port")
}
