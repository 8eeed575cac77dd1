//! Removes the oldest messages of a log.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::connection::waker::SessionWaker;

use super::{Log, LogResult, Trimmable};

impl Trimmable {
    /// Removes the messages below `floor`, or without one all safe messages, on the leader. When that is safe, replies
    /// with the first offset; with none if `floor` is beyond the safe messages, and nothing is removed.
    pub fn remove_below(&self, floor: Option<Seq>) -> Reply<LogResult<Option<Seq>>> {
        self.0.remove_below(floor)
    }
}

impl Log {
    fn remove_below(&self, floor: Option<Seq>) -> Reply<LogResult<Option<Seq>>> {
        let removed = self.record(|state, effects, _| {
            let stream = self.led(state)?;
            let floor = Some(floor.unwrap_or(stream.safe_end())).filter(|floor| *floor <= stream.safe_end());
            let floor = floor.map(|floor| floor.max(stream.floor()));
            if let Some(range) = floor.and_then(|floor| stream.remove_first(floor, &mut effects.consumers)) {
                effects.removed(&self.queue, vec![range]);
            }
            Ok(floor)
        });
        if let Some((group, groups)) = self.queue.definition.group.zip(self.broker.services().groups()) {
            groups.hurry(group);
        }
        let (log, reign, logged) = (self.clone(), self.leadership(), self.when_safe(removed));
        Reply::new(async move {
            let (floor, waker) = (logged.await?, Arc::default());
            // A replicated stream raises its floor when the removal is committed.
            while !log.has_floor(floor.unwrap_or(0), &waker)? {
                if log.leadership() != reign {
                    return Err(super::LogError::NotLeader);
                }
                waker.notified().await;
            }
            Ok(floor)
        })
    }

    /// If not, `waker` is notified of the stream's next change.
    fn has_floor(&self, floor: Seq, waker: &Arc<SessionWaker>) -> LogResult<bool> {
        let mut state = self.queue.lock();
        let has_floor = self.led(&mut state)?.floor() >= floor;
        if !has_floor {
            state.getting.push(waker.clone());
        }
        Ok(has_floor)
    }
}
