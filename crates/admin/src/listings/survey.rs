//! Queries sessions for state that only they have: a listing puts a request into every inbox and waits for the
//! responses.
//!
//! No counters are maintained for this between listings.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use posthouse_model::support::sort::ColdSort;
use posthouse_node::session::connections::Connections;
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::reports::{ReportRequest, SessionReport, Wanted};

/// How long sessions are waited for. They never block, so they answer at once unless the machine is very busy.
const PATIENCE: Duration = Duration::from_secs(10);

/// Interval of the check for sessions that ended instead of responding.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Queries the open sessions of these connections. Returns the responses, oldest connection first. Blocks until each
/// session has responded or ended. The error is how many did neither within ten seconds.
pub fn ask(
    connections: &Connections,
    which: impl Fn(&ConnectionInfo) -> bool,
    wanted: Option<Arc<Wanted>>,
) -> Result<Vec<SessionReport>, usize> {
    let (sender, answers) = mpsc::channel();
    let asker = ReportRequest { answers: sender, wanted };
    let mut missing = HashSet::new();
    for info in connections.list().into_iter().filter(|info| which(info)) {
        missing.insert(info.id);
        info.waker.ask(asker.clone());
    }
    await_reports(connections, &answers, missing)
}

/// Waits for the reports of these connections, as [`ask`] says.
fn await_reports(
    connections: &Connections,
    answers: &mpsc::Receiver<SessionReport>,
    mut missing: HashSet<u64>,
) -> Result<Vec<SessionReport>, usize> {
    let deadline = Instant::now() + PATIENCE;
    let mut reports = Vec::with_capacity(missing.len());
    while !missing.is_empty() {
        match answers.recv_timeout(LOOK_AGAIN) {
            Ok(report) => {
                missing.remove(&report.info.id);
                reports.push(report);
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                if Instant::now() >= deadline {
                    return Err(missing.len());
                }
                missing.retain(|&id| connections.contains(id));
            }
        }
    }
    reports.cold_sort_by_key(|report| report.info.id);
    Ok(reports)
}

#[cfg(test)]
mod tests {
    use posthouse_vhosts::connection::protocol::Protocol;
    use posthouse_vhosts::connection::waker::Inbox;

    use crate::listings::survey::*;

    fn connect(connections: &Connections) -> Arc<ConnectionInfo> {
        let (id, name) = (connections.next_id(), "here -> there".to_owned());
        let info = Arc::new(ConnectionInfo::new(id, name, Protocol::Amqp091, "guest", "/"));
        connections.add(info.clone());
        info
    }

    /// Waits until a connection is queried, and returns the request.
    fn asked(info: &ConnectionInfo) -> ReportRequest {
        let mut inbox = Inbox::default();
        loop {
            info.waker.take(&mut inbox);
            if let Some(asker) = inbox.asked.pop() {
                return asker;
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn responses_are_ordered_by_age_and_omit_closed_sessions() {
        let connections = Connections::default();
        let [old, ended, young] = [connect(&connections), connect(&connections), connect(&connections)];
        let ids = std::thread::scope(|scope| {
            let survey = scope.spawn(|| ask(&connections, |_| true, None));
            for info in [&young, &old] {
                let report =
                    SessionReport { info: info.clone(), channels: Vec::new(), consumers: Vec::new() };
                asked(info).send(report);
            }
            drop(asked(&ended));
            connections.remove(ended.id);
            survey.join().unwrap().unwrap().iter().map(|report| report.info.id).collect::<Vec<_>>()
        });
        assert_eq!(ids, [old.id, young.id]);
    }
}
