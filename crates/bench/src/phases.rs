//! The phases of every run: starting the connection threads, the measured period, and draining.

use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::event_loop::{self, Driven};
use super::shared::{Shared, set};
use crate::results::monitor::{Mark, Monitor};

/// How long consumers may receive nothing before missing messages count as lost.
const DRAIN_IDLE: Duration = Duration::from_secs(5);

/// Start and end of a period.
pub(super) type Marks = (Mark, Mark);
/// One per thread, each with the results of several connections.
pub(super) type Handles<'s, T> = Vec<ScopedJoinHandle<'s, Option<Vec<T>>>>;

#[derive(Clone, Copy)]
pub(super) struct Phases<'s> {
    /// Flags and counters.
    pub(super) shared: &'s Shared,
    /// Seconds that are not measured, at first.
    pub(super) warmup: f64,
    /// Seconds that are measured.
    pub(super) seconds: f64,
    /// Whether a message count ends the run instead of a duration.
    pub(super) is_counted: bool,
}

impl<'s> Phases<'s> {
    /// Runs the warm-up and the measured period, then stops. Returns `None` at once if a message count ends the run.
    pub(super) fn timed(&self, monitor: &mut Monitor<'_>) -> Result<Option<Marks>> {
        if self.is_counted {
            set(&self.shared.measuring);
            return Ok(None);
        }
        monitor.during(self.warmup)?;
        set(&self.shared.measuring);
        let from = monitor.mark()?;
        monitor.during(self.seconds)?;
        let to = monitor.mark()?;
        set(&self.shared.stop);
        Ok(Some((from, to)))
    }

    /// Waits until this many messages were consumed, or none arrive any more; returns the time of the last one.
    pub(super) fn drain(&self, monitor: &mut Monitor<'_>, expected: u64) -> Result<Mark> {
        let mut progress = (self.shared.totals().consumed, Instant::now());
        monitor.until(|totals| {
            if totals.consumed != progress.0 {
                progress = (totals.consumed, Instant::now());
            }
            totals.consumed >= expected || progress.1.elapsed() > DRAIN_IDLE
        })?;
        let mark = monitor.mark()?;
        let complete = mark.totals.consumed >= expected;
        Ok(Mark { at: if complete { progress.1 } else { mark.at }, ..mark })
    }

    /// Distributes connections over threads; each thread drives its own and returns their results in order.
    pub(super) fn spawn<D: Driven + Send + 's, T: Send + 's>(
        &self,
        scope: &'s Scope<'s, '_>,
        members: Vec<D>,
        finish: fn(D) -> Result<T>,
    ) -> Handles<'s, T> {
        let shared = self.shared;
        let shares: Vec<usize> = event_loop::shares(members.len()).collect();
        let mut members = members.into_iter();
        let run = move |mut share: Vec<D>| {
            event_loop::drive(&mut share)?;
            share.into_iter().map(finish).collect::<Result<Vec<T>>>()
        };
        shares
            .into_iter()
            .map(|n| members.by_ref().take(n).collect::<Vec<D>>())
            .map(|share| scope.spawn(move || run(share).map_err(|e| shared.fail(e)).ok()))
            .collect()
    }

    /// Waits for the threads, and returns the results of all connections.
    pub(super) fn join<T>(&self, handles: Handles<'s, T>, monitor: &mut Monitor<'_>) -> Result<Vec<T>> {
        monitor.until(|_| handles.iter().all(ScopedJoinHandle::is_finished))?;
        let ended = |handle: ScopedJoinHandle<'s, Option<Vec<T>>>| match handle.join() {
            Ok(Some(result)) => Ok(result),
            Ok(None) => Err(self.shared.failure().unwrap_or_else(|| anyhow!("a connection failed"))),
            Err(_) => Err(anyhow!("a connection's thread panicked")),
        };
        let results: Vec<Vec<T>> = handles.into_iter().map(ended).collect::<Result<_>>()?;
        Ok(results.into_iter().flatten().collect())
    }
}
