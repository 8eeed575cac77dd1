//! Clocks as plain numbers, for this crate and its dependents: the state machines get their readings as arguments.
//! Threads that only wait use `Instant`.
//!
//! A standalone broker follows the system clock. A node of a cluster does not trust that: its time of day runs on a
//! steady clock, and is corrected to what the nodes agree on.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// On a node of a cluster, the time of day at which the steady clock read zero.
static ORIGIN_NS: AtomicI64 = AtomicI64::new(STANDALONE);
const STANDALONE: i64 = i64::MIN;

static IS_TRUSTED: AtomicBool = AtomicBool::new(true);

const NS_PER_MS: i64 = 1_000_000;

/// Milliseconds since the Unix epoch. The clock may be set back.
#[inline]
pub fn now_ms() -> u64 {
    now_ns() / NS_PER_MS as u64
}

/// Nanoseconds since the Unix epoch. The clock may be set back.
pub fn now_ns() -> u64 {
    let now_ns = match ORIGIN_NS.load(Ordering::Relaxed) {
        STANDALONE => system_ns(),
        origin_ns => origin_ns.saturating_add(steady_ns()),
    };
    now_ns.max(0) as u64
}

/// Whether anything may be deleted for its age. It may not while a starting node has yet to compare its clock.
pub fn is_trusted() -> bool {
    IS_TRUSTED.load(Ordering::Acquire)
}

/// Stops following the system clock. The time is not trusted until it is [corrected](correct).
#[inline]
pub fn detach() {
    IS_TRUSTED.store(false, Ordering::Release);
    ORIGIN_NS.store(system_origin_ns(), Ordering::Relaxed);
}

/// Moves a [detached](detach) clock forward or back, and trusts it from now on. Only one task may call this.
pub fn correct(by_ns: i64) {
    // Less is the noise of the readings, which would make the time go back again and again.
    if by_ns / NS_PER_MS != 0 {
        ORIGIN_NS.store(ORIGIN_NS.load(Ordering::Relaxed).saturating_add(by_ns), Ordering::Relaxed);
    }
    IS_TRUSTED.store(true, Ordering::Release);
}

/// How far the system clock is ahead of [`now_ns`].
pub fn system_ahead_ns() -> i64 {
    match ORIGIN_NS.load(Ordering::Relaxed) {
        STANDALONE => 0,
        origin_ns => system_origin_ns().saturating_sub(origin_ns),
    }
}

fn system_origin_ns() -> i64 {
    // An interruption between the two readings makes the result too small.
    let read = || system_ns() - steady_ns();
    read().max(read()).max(read())
}

fn system_ns() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |age| age.as_nanos().try_into().unwrap_or(i64::MAX))
}

/// Nanoseconds of a monotonic clock that also runs while the machine is suspended.
pub fn steady_ns() -> i64 {
    posthouse_platform::steady_time().as_nanos() as i64
}

/// Microseconds of a monotonic clock.
#[inline]
pub fn monotonic_us() -> u64 {
    u64::try_from(START.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// Milliseconds of a monotonic clock, for measuring durations.
#[inline]
pub fn uptime_ms() -> u64 {
    START.elapsed().as_millis() as u64
}

/// Processor time that the calling thread has used.
pub fn thread_time() -> Duration {
    posthouse_platform::thread_time()
}
