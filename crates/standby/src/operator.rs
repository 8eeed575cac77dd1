//! What operators see of a standby, and what they ask of it.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use posthouse_admin::backup::feeds::StandbyRow;
use posthouse_admin::losses::Loss;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::clock::now_ms;
use serde::Serialize;
use tokio::sync::watch;
use tracing::{info, warn};

/// The result of a promotion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Promoted {
    /// Durable queues.
    pub queues: u64,
    /// Messages, without those in databases.
    pub messages: u64,
    /// What the primary has done in so many milliseconds before may be missing.
    pub lag_ms: u64,
    /// Another standby for which the primary was demoted.
    pub rival: Option<String>,
    /// What else the broker may lack.
    pub warnings: Vec<String>,
}

/// A request to promote the standby.
pub(crate) struct Wish {
    pub(crate) is_forced: bool,
    pub(crate) answer: Sender<Result<Promoted, String>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Connecting,
    Copying,
    Following,
}

struct Status {
    state: State,
    is_promoting: bool,
    url: String,
    as_of_ms: Option<u64>,
    bytes: Option<u64>,
    problem: String,
    /// Why the objects of tiered streams are not held.
    hold_problem: Option<String>,
    demoted_for: Option<String>,
}

/// The standby's side of the control socket.
pub struct Operator {
    name: String,
    status: Mutex<Status>,
    wishes: Sender<Wish>,
    is_forced: watch::Sender<bool>,
}

impl Operator {
    pub(crate) fn new(name: String, url: &str, as_of_ms: Option<u64>) -> (Arc<Self>, Receiver<Wish>) {
        let (state, url, problem) = (State::Connecting, url.to_owned(), String::new());
        let status = Mutex::new(Status {
            state,
            is_promoting: false,
            url,
            as_of_ms,
            bytes: None,
            problem,
            hold_problem: None,
            demoted_for: None,
        });
        let (wishes, receiver) = mpsc::channel();
        (Arc::new(Self { name, status, wishes, is_forced: watch::Sender::new(false) }), receiver)
    }

    /// Returns the standby's state.
    pub fn status(&self) -> StandbyRow {
        let status = self.status.lock();
        StandbyRow {
            name: self.name.clone(),
            primary: status.url.clone(),
            state: match status.state {
                _ if status.is_promoting => "promoting",
                State::Connecting => "connecting",
                State::Copying => "copying",
                State::Following => "following",
            },
            lag_seconds: status.as_of_ms.map(|at| now_ms().saturating_sub(at) as f64 / 1000.0),
            lag_bytes: status.bytes,
            problem: match &status.demoted_for {
                Some(standby) if status.problem.is_empty() && !status.is_promoting => self.demotion(standby),
                _ if status.problem.is_empty() => status.hold_problem.clone().unwrap_or_default(),
                _ => status.problem.clone(),
            },
        }
    }

    fn demotion(&self, standby: &str) -> String {
        match standby == self.name {
            true => "the primary is demoted for this standby, and serves no clients: repeat promote_standby"
                .to_owned(),
            false => format!(
                "the primary is demoted for the standby {standby}: reset this one, and let it follow that"
            ),
        }
    }

    /// Returns the other standby for which the primary is demoted, if any.
    pub(crate) fn rival(&self) -> Option<String> {
        self.status.lock().demoted_for.clone().filter(|standby| *standby != self.name)
    }

    /// Promotes the standby, and returns when its directory is a broker's.
    ///
    /// # Errors
    /// It has no copy; or the promotion is not forced, and might lose something.
    pub fn promote(&self, is_forced: bool) -> Result<Promoted, String> {
        self.check_promotion(is_forced)?;
        let (answer, answered) = mpsc::channel();
        let mut status = self.status.lock();
        if self.is_forced() || (status.is_promoting && !is_forced) {
            return Err("the standby is being promoted".to_owned());
        }
        status.is_promoting = true;
        self.is_forced.send_replace(is_forced);
        let sent = self.wishes.send(Wish { is_forced, answer });
        drop(status);
        sent.ok()
            .and_then(|()| answered.recv().ok())
            .unwrap_or_else(|| Err("the standby has ended".to_owned()))
    }

    /// Returns what a promotion would lose now. A planned one loses no durable data.
    ///
    /// # Errors
    /// As [`Self::promote`].
    pub fn losses_of_promotion(&self, is_forced: bool) -> Result<Vec<Loss>, String> {
        self.check_promotion(is_forced)?;
        let StandbyRow { primary, lag_seconds, .. } = self.status();
        let mut losses =
            vec![Loss::uncounted("transient messages and queues", format!("the primary {primary}"))];
        if is_forced {
            const CHANGES: &str = "confirmed messages and other changes";
            let lag = lag_seconds.unwrap_or_default();
            losses.push(Loss::uncounted(
                CHANGES,
                format!("the last {lag:.1} seconds of the primary {primary}"),
            ));
            let of_rival = |rival| format!("the standby {rival}, for which the primary was demoted");
            losses.extend(self.rival().map(|rival| Loss::uncounted(CHANGES, of_rival(rival))));
            let at_risk = |problem| Loss::uncounted("tiered messages", format!("this standby: {problem}"));
            losses.extend(self.hold_problem().map(at_risk));
        }
        Ok(losses)
    }

    fn check_promotion(&self, is_forced: bool) -> Result<(), String> {
        if let Some(rival) = self.rival().filter(|_| !is_forced) {
            return Err(self.demotion(&rival));
        }
        if self.status.lock().as_of_ms.is_none() {
            return Err("the standby has no complete copy yet: see standby_status".to_owned());
        }
        self.obstacle().filter(|_| !is_forced).map_or(Ok(()), |obstacle| {
            Err(format!("{obstacle}; --force promotes it as it is, and loses what standby_status reports"))
        })
    }

    /// Returns why the standby cannot get everything that the primary has, if it cannot.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let status = self.status.lock();
        match status.state {
            _ if !status.problem.is_empty() => Some(format!("the standby is behind: {}", status.problem)),
            State::Connecting | State::Copying => {
                Some("the standby has not caught up with the primary".to_owned())
            }
            State::Following => status.hold_problem.clone(),
        }
    }

    pub(crate) fn is_forced(&self) -> bool {
        *self.is_forced.borrow()
    }

    pub(crate) fn watch_force(&self) -> watch::Receiver<bool> {
        self.is_forced.subscribe()
    }

    /// Reports that a planned promotion has failed.
    pub(crate) fn end_promotion(&self) {
        self.status.lock().is_promoting = self.is_forced();
    }

    pub(crate) fn report_problem(&self, problem: &str, next_url: &str) {
        let mut status = self.status.lock();
        if status.problem != problem {
            warn!(problem, "the standby is interrupted, and will retry");
        }
        (status.state, status.bytes) = (State::Connecting, None);
        (status.problem, status.url) = (problem.to_owned(), next_url.to_owned());
    }

    pub(crate) fn hold_problem(&self) -> Option<String> {
        self.status.lock().hold_problem.clone()
    }

    pub(crate) fn report_hold(&self, problem: Option<String>) {
        let before = std::mem::replace(&mut self.status.lock().hold_problem, problem.clone());
        if problem.is_some() && problem != before {
            warn!(problem, "the standby has a problem with tiering, and will retry");
        }
    }

    /// The problem stays: it says why there are new images.
    pub(crate) fn report_copying(&self, bytes_left: u64) {
        let mut status = self.status.lock();
        (status.state, status.bytes) = (State::Copying, Some(bytes_left));
    }

    pub(crate) fn report_cuts(&self, bytes_behind: u64, demoted_for: Option<String>) {
        let mut status = self.status.lock();
        (status.bytes, status.demoted_for) = (Some(bytes_behind), demoted_for);
    }

    pub(crate) fn report_round(&self, as_of_ms: Option<u64>, absent: &[&str]) {
        let mut status = self.status.lock();
        if std::mem::replace(&mut status.state, State::Following) != State::Following {
            info!(primary = status.url, "the standby follows its primary");
        }
        status.as_of_ms = as_of_ms;
        status.problem = match absent {
            [] => String::new(),
            nodes => {
                format!("only the other nodes are followed while these do not answer: {}", nodes.join(", "))
            }
        };
    }
}
