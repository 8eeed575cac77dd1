//! Keeps the row of a link up to date, and logs its changes of state.

use std::sync::Arc;
use std::time::Duration;

use posthouse_link_plans::endpoint::Endpoint;
use posthouse_link_plans::refused;
use posthouse_link_plans::status::{LinkRow, LinkState};
use posthouse_model::sync::Mutex;
use posthouse_vhosts::clock::now_ms;
use tokio::time::Instant;
use tracing::{info, warn};

use super::aside::Outcome;
use crate::carried::Carried;
use crate::connection::Failure;
use crate::ends::End;
use crate::pump::Pump;

/// The time over which the rate is measured, and how often a quiet link looks at itself.
const PERIODS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// How long messages may wait for any confirm before the link counts as blocked.
const CONFIRM_TIME: Duration = Duration::from_secs(10);

/// The least time between two warnings of one link.
const LOG_PERIOD: Duration = Duration::from_secs(60);

pub(super) struct Reporter {
    row: Arc<Mutex<LinkRow>>,
    pub(super) unroutable: u64,
    /// How the destination has last failed to take a message.
    pub(super) refusal: Option<String>,
    /// Why the link takes no more messages.
    pub(super) halt: Option<String>,
    /// That a message was set aside, until the running link shows it as its last problem.
    set_aside: Option<String>,
    aside_logged_at: Option<Instant>,
    /// The confirms when the present period began.
    counted: (Instant, u64),
    /// When the link last had a confirm, or nothing to wait for.
    moved_at: Instant,
    is_busy: bool,
    warned_at: Option<Instant>,
    /// Whether the log says that the link does not run.
    is_warned: bool,
}

impl Reporter {
    pub(super) fn new(row: Arc<Mutex<LinkRow>>) -> Self {
        let (now, (unroutable, refusal, is_busy, warned_at, is_warned)) =
            (Instant::now(), Default::default());
        Self {
            row,
            unroutable,
            refusal,
            halt: None,
            set_aside: None,
            aside_logged_at: None,
            counted: (now, 0),
            moved_at: now,
            is_busy,
            warned_at,
            is_warned,
        }
    }

    pub(super) fn note_source(&self, endpoint: &Endpoint) {
        self.row.lock().src_uri = endpoint.to_string();
    }

    /// Notes a cut that the source may have counted as a failed delivery.
    pub(super) fn note_cut(&self) {
        self.row.lock().failed_deliveries += 1;
    }

    /// Notes what has become of messages that the destination has refused for good.
    pub(super) fn note_aside(&mut self, outcome: &Outcome, reason: &str) {
        let (row, now) = (&mut *self.row.lock(), Instant::now());
        let queue = refused::queue_of(&row.link);
        row.refused += outcome.messages.iter().filter(|(_, is_kept)| *is_kept).count() as u64;
        if let Some(Failure { text, .. }) = &outcome.failure {
            self.refusal = Some(format!(
                "the destination refuses a message: {reason}; '{queue}' cannot keep it: {text}"
            ));
            return;
        }
        self.set_aside =
            Some(format!("the destination has refused a message, which is kept in '{queue}': {reason}"));
        self.moved_at = now;
        if self.aside_logged_at.is_none_or(|at| now > at + LOG_PERIOD) {
            warn!(
                vhost = row.link.vhost,
                name = row.link.name,
                queue,
                reason,
                "link sets refused messages aside"
            );
            self.aside_logged_at = Some(now);
        }
    }

    pub(super) fn note_destination(&self, endpoint: &Endpoint) {
        self.row.lock().dest_uri = endpoint.to_string();
    }

    /// Whether messages have moved lately, or are held.
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Updates the row. `ready` are the messages at the source. Returns when to do that again at the latest.
    pub(super) fn report(
        &mut self,
        ends: [&mut End; 2],
        pump: &mut Pump<Carried>,
        ready: Option<u64>,
        now: Instant,
    ) -> Instant {
        let row = self.row.clone();
        let row = &mut *row.lock();
        if pump.forwarded() != row.forwarded || row.pending == 0 {
            self.moved_at = now;
        }
        if !self.is_busy {
            self.counted.0 = now;
        }
        (row.forwarded, row.unroutable, row.pending) = (pump.forwarded(), self.unroutable, pump.pending());
        row.lag = ready.map(|ready| ready + row.pending);
        if now >= self.counted.0 + PERIODS[0] {
            let (since, before) = std::mem::replace(&mut self.counted, (now, row.forwarded));
            row.rate = ((row.forwarded - before) as f64 / (now - since).as_secs_f64() * 10.0).round() / 10.0;
            if row.rate == 0.0 {
                pump.shrink();
            }
        }
        self.is_busy = row.pending > 0 || row.rate > 0.0 || row.forwarded > self.counted.1;
        let (state, problem) = self.state(ends, pump, now);
        self.note(row, state, problem, now);
        self.counted.0 + PERIODS[usize::from(!self.is_busy)]
    }

    fn state(
        &self,
        [source, destination]: [&mut End; 2],
        pump: &Pump<Carried>,
        now: Instant,
    ) -> (LinkState, Option<String>) {
        if let Some(problem) = destination.problem.as_ref().or(source.problem.as_ref()) {
            return (LinkState::Down, Some(problem.clone()));
        }
        if !source.is_open() || !destination.is_open() {
            return (LinkState::Starting, None);
        }
        let lacks_credit = destination.attachment().is_some_and(|it| !it.client.has_credit());
        let problem = match destination.channel().and_then(|channel| channel.blocked.as_ref()) {
            Some(reason) => Some(format!("the destination blocks publishers: {reason}")),
            None if lacks_credit && now > self.moved_at + CONFIRM_TIME => {
                Some("the destination gives no credit; it may be full or have an alarm".to_owned())
            }
            None if pump.is_troubled() => self.refusal.clone(),
            None if now > self.moved_at + CONFIRM_TIME => {
                Some("the destination confirms no messages".to_owned())
            }
            None => self.halt.clone(),
        };
        (if problem.is_some() { LinkState::Blocked } else { LinkState::Running }, problem)
    }

    fn note(&mut self, row: &mut LinkRow, state: LinkState, problem: Option<String>, now: Instant) {
        if (row.state == LinkState::Running) != (state == LinkState::Running) {
            row.since = now_ms();
        }
        let (vhost, name, object) = (&*row.link.vhost, &*row.link.name, &*row.link.object);
        let is_news = !self.is_warned || row.error != problem;
        match &problem {
            Some(problem) if is_news && self.warned_at.is_none_or(|at| now > at + LOG_PERIOD) => {
                warn!(vhost, name, object, problem, "link does not run; it will try again");
                (self.warned_at, self.is_warned) = (Some(now), true);
            }
            None if state == LinkState::Running && (self.is_warned || row.state == LinkState::Starting) => {
                info!(vhost, name, object, "link runs");
                self.is_warned = false;
            }
            _ => {}
        }
        (row.state, row.error) = (state, problem.or_else(|| self.set_aside.take()).or(row.error.take()));
    }
}
