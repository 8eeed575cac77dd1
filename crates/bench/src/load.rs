//! What the loads of all protocols but AMQP 0-9-1 have in common: flags, and the course of a run from its connections
//! to its verdict.

use std::thread::Scope;

use anyhow::{Context, Result};
use clap::Args;

use crate::ahead::Ahead;
use crate::amqp::flags::between;
use crate::amqp::run::Outcome;
use crate::consuming::{self, Seen};
use crate::pace::Pace;
use crate::payload::{STAMP_BYTES, WORD_BYTES};
use crate::phases::{Handles, Phases};
use crate::publishing::{self, Published};
use crate::results::histogram::Histogram;
use crate::results::monitor::Monitor;
use crate::results::process::Process;
use crate::results::report::{Measured, Summary};
use crate::results::tally::Verdict;
use crate::shared::{Shared, set};
use crate::window::Window;

/// The flags that do not depend on the protocol.
#[derive(Args, Debug, Clone)]
pub(crate) struct LoadArgs {
    /// Bytes of a body; 16 are needed for full checking
    #[arg(long, value_name = "BYTES", default_value_t = 16)]
    pub(crate) size: usize,
    /// Seconds measured, after the warm-up
    #[arg(long, value_name = "S", default_value_t = 10.0)]
    pub(crate) seconds: f64,
    /// Seconds not measured at the start
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    warmup: f64,
    /// Publish exactly this many messages, however long it takes, and measure the whole run
    #[arg(long, value_name = "N")]
    messages: Option<u64>,
    /// Messages per second of all publishers together
    #[arg(long, value_name = "N")]
    rate: Option<f64>,
    /// Measure send to receive, and send to the broker's acknowledgement if there is one
    #[arg(long)]
    latency: bool,
    /// Prefix of the names that the run uses (default: unique for this process); queues and streams with these
    /// names are deleted
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,
    /// Add this process's CPU time per message and memory
    #[arg(long, value_name = "PID")]
    pub(crate) broker_pid: Option<u32>,
    /// Print the summary as JSON, live lines on stderr
    #[arg(long)]
    pub(crate) json: bool,
}

impl LoadArgs {
    /// Checks the flags together.
    ///
    /// # Errors
    /// A flag is out of range; the message names it.
    pub(crate) fn check(&self) -> Result<(), String> {
        between("--size", self.size, 0, 256 << 20)?;
        for (flag, value) in [("--seconds", self.seconds), ("--rate", self.rate.unwrap_or(1.0))] {
            if !(value > 0.0 && value < 1e9) {
                return Err(format!("{flag}: expected more than 0, got {value}"));
            }
        }
        if !(0.0..1e6).contains(&self.warmup) {
            return Err(format!("--warmup: expected 0 or more, got {}", self.warmup));
        }
        if self.latency && self.size < STAMP_BYTES {
            return Err(format!("--latency: expected --size 16 or more, got {}", self.size));
        }
        Ok(())
    }

    /// Returns the beginning of the run's names.
    pub(crate) fn prefix(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("posthouse-bench-{}", std::process::id()))
    }
}

/// The connections of a run, and which messages each of them is to get.
pub(crate) trait Sides {
    /// Connects the consumers and starts their threads.
    fn spawn_consumers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>>;

    /// Connects the publishers and starts their threads.
    fn spawn_publishers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>>;

    /// Returns how often each message of a publisher is delivered.
    fn readers_of(&self, publisher: usize) -> u64;

    /// Whether the broker acknowledges messages.
    fn confirms(&self) -> bool;

    /// Whether consumers begin only when all is published.
    fn is_backlog(&self) -> bool {
        false
    }

    /// Compares what the consumers have seen with what was published.
    fn verdict(&self, published: &[Published], seen: &[Seen]) -> Verdict;
}

/// The state of one run.
pub(crate) struct Load<'a> {
    args: &'a LoadArgs,
    shared: Shared,
}

impl<'a> Load<'a> {
    /// Prepares a run of so many connections.
    pub(crate) fn new(args: &'a LoadArgs, publishers: usize, consumers: usize) -> Self {
        Self { args, shared: Shared::new(publishers, consumers, 0) }
    }

    /// Returns the number of its publishers.
    pub(crate) fn publishers(&self) -> usize {
        self.shared.producers.len()
    }

    /// Returns the number of its consumers.
    pub(crate) fn consumers(&self) -> usize {
        self.shared.consumers.len()
    }

    /// Returns its phases.
    pub(crate) fn phases(&self) -> Phases<'_> {
        let LoadArgs { warmup, seconds, messages, .. } = *self.args;
        Phases { shared: &self.shared, warmup, seconds, is_counted: messages.is_some() }
    }

    /// Returns a publisher's task.
    pub(crate) fn publishing<'s>(
        &'s self,
        number: usize,
        window: Option<Window>,
        ahead: Option<Ahead<'s>>,
    ) -> publishing::Task<'s> {
        let of = self.shared.producers.len() as u64;
        publishing::Task {
            window,
            ahead,
            pace: Pace(self.args.rate.map(|rate| rate / of as f64)),
            quota: self.args.messages.map(|all| all / of + u64::from((number as u64) < all % of)),
            counters: &self.shared.producers[number],
            shared: &self.shared,
        }
    }

    /// Returns a consumer's task.
    pub(crate) fn consuming(&self, number: usize) -> consuming::Task<'_> {
        consuming::Task {
            latency: self.args.latency,
            counter: &self.shared.consumers[number],
            shared: &self.shared,
            seen: Seen::new(1, self.shared.producers.len(), 1, 0),
        }
    }

    /// Runs it to its end.
    pub(crate) fn run(&self, sides: &impl Sides) -> Result<Outcome> {
        let broker = self.args.broker_pid.map(Process::of).transpose()?;
        let outcome = std::thread::scope(|scope| {
            let outcome = Monitor::new(&self.shared, broker, self.args.json)
                .and_then(|mut monitor| self.measure(sides, scope, &mut monitor));
            self.shared.end();
            outcome
        });
        // A thread's own error is more precise than the one that the main thread saw.
        outcome.map_err(|error| self.shared.failure().unwrap_or(error))
    }

    fn measure<'s>(
        &'s self,
        sides: &'s impl Sides,
        scope: &'s Scope<'s, '_>,
        monitor: &mut Monitor<'_>,
    ) -> Result<Outcome> {
        let phases = self.phases();
        let early = (!sides.is_backlog()).then(|| sides.spawn_consumers(scope)).transpose()?;
        let begin = monitor.mark()?;
        let publishers = sides.spawn_publishers(scope)?;
        let timed = phases.timed(monitor)?;
        let published = phases.join(publishers, monitor)?;
        let all_published = monitor.mark()?;
        let (consumers, consuming) = match early {
            Some(consumers) => (consumers, begin),
            None => {
                let rested = monitor.await_rest()?;
                (sides.spawn_consumers(scope)?, rested)
            }
        };
        let deliveries =
            |(number, of): (usize, &Published)| (of.sent - of.refused) * sides.readers_of(number);
        let all_consumed = phases.drain(monitor, published.iter().enumerate().map(deliveries).sum())?;
        set(&self.shared.quit);
        let seen = phases.join(consumers, monitor)?;
        let (publish, consume) = match timed {
            Some(marks) => (marks, marks),
            None => ((begin, all_published), (consuming, all_consumed)),
        };
        let verdict = (self.args.size >= WORD_BYTES && !seen.is_empty()).then(|| {
            let mut verdict = sides.verdict(&published, &seen);
            verdict.corrupted += seen.iter().map(|seen| seen.corrupted).sum::<u64>();
            verdict
        });
        let summary = Summary::new(&Measured {
            publish: Some(publish),
            consume: Some(consume),
            confirms: sides.confirms(),
            refused: published.iter().map(|of| of.refused).sum(),
            latency: Histogram::of_all(seen.iter().map(|seen| &seen.latency)),
            confirm_latency: Histogram::of_all(
                published.iter().filter(|_| self.args.latency).map(|of| &of.confirm_latency),
            ),
            memory: monitor.memory(),
            verdict: verdict.as_ref(),
        });
        let summary = summary.context("nothing was measured")?;
        Ok(Outcome { summary, complaint: verdict.and_then(|verdict| verdict.complaint()) })
    }
}
