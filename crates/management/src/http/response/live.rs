//! Server-sent event streams. The source is polled several times a second as long as the client keeps reading, so no
//! thread blocks and nothing is buffered for a slow client.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::http::login::LoginCheck;

/// Maximum number of concurrent streams.
pub(crate) const STREAMS_MAX: usize = 32;

/// Interval between polls of a source.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Polls between two checks whether a stream must end, and polls without an event after which a comment is written, so
/// that proxies keep the connection open and a disconnected client is detected.
const CHECK_LOOKS: u32 = 10;
const QUIET_LOOKS: u32 = 150;

/// The source of a stream.
pub(crate) trait Source: Send {
    /// Writes the events since the last call.
    fn write(&mut self, stream: &mut Events);

    /// Returns the reason to end the stream, or `None` to continue.
    fn end(&mut self) -> Option<String>;
}

/// Events as text.
#[derive(Debug, Default)]
pub(crate) struct Events(String);

impl Events {
    /// Writes an event. Unnamed events carry the stream's main content.
    pub(crate) fn write(&mut self, name: Option<&str>, data: &Value) {
        if let Some(name) = name {
            self.0 += &format!("event: {name}\n");
        }
        // Serialised JSON has no line breaks.
        self.0 += &format!("data: {data}\n\n");
    }

    /// Writes an event with an id, from which a reconnecting client can resume.
    pub(crate) fn write_with_id(&mut self, id: impl std::fmt::Display, data: &Value) {
        self.0 += &format!("id: {id}\n");
        self.write(None, data);
    }

    /// Reports the number of dropped messages or events, if any.
    pub(crate) fn write_dropped(&mut self, count: u64) {
        if count > 0 {
            self.write(Some("dropped"), &json!({"count": count}));
        }
    }
}

pub(crate) struct Live {
    source: Box<dyn Source>,
    check_login: LoginCheck,
    looks: Interval,
    looked: u32,
    quiet: u32,
    is_over: bool,
    /// Closed when the server stops.
    places: Arc<Semaphore>,
    _place: OwnedSemaphorePermit,
}

impl Live {
    /// Starts a stream; `None` when the limit of streams is reached.
    pub(crate) fn new(
        places: &Arc<Semaphore>,
        source: Box<dyn Source>,
        check_login: LoginCheck,
    ) -> Option<Self> {
        let place = places.clone().try_acquire_owned().ok()?;
        let mut looks = interval(LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let places = places.clone();
        Some(Self { source, check_login, looks, looked: 0, quiet: 0, is_over: false, places, _place: place })
    }

    /// Polls for the next part; empty at the end.
    pub(crate) fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Bytes> {
        while !self.is_over {
            ready!(self.looks.poll_tick(context));
            let part = self.look();
            if !part.is_empty() {
                return Poll::Ready(part.into());
            }
        }
        Poll::Ready(Bytes::new())
    }

    fn look(&mut self) -> String {
        let mut events = Events::default();
        let login = (self.check_login)();
        if login.is_ok() {
            self.source.write(&mut events);
        }
        self.quiet = if events.0.is_empty() { self.quiet + 1 } else { 0 };
        if self.looked == 0 || self.quiet == QUIET_LOOKS {
            // Also the first output: a client that has read it misses no later event.
            events.0 += ": still here\n\n";
            self.quiet = 0;
        }
        let reason = match self.places.is_closed() {
            true => Some("the broker is stopping".to_owned()),
            false if login.is_err() => login.err().map(str::to_owned),
            false if self.looked.is_multiple_of(CHECK_LOOKS) => self.source.end(),
            false => None,
        };
        if let Some(reason) = reason {
            events.write(Some("end"), &json!({"reason": reason}));
            self.is_over = true;
        }
        self.looked = self.looked.wrapping_add(1).max(1);
        events.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Emits numbers from 0, then ends.
    struct Numbers(u32);

    impl Source for Numbers {
        fn write(&mut self, stream: &mut Events) {
            stream.write_with_id(self.0, &json!(self.0));
            stream.write_dropped(0);
            self.0 += 1;
        }

        fn end(&mut self) -> Option<String> {
            (self.0 > 1).then(|| "two\nlines".to_owned())
        }
    }

    #[tokio::test]
    async fn stream_says_what_happens_and_why_it_ends() {
        let places = Arc::new(Semaphore::new(1));
        let mut live = Live::new(&places, Box::new(Numbers(0)), Box::new(|| Ok(()))).unwrap();
        assert!(Live::new(&places, Box::new(Numbers(0)), Box::new(|| Ok(()))).is_none());
        let first = std::future::poll_fn(|context| live.poll_part(context)).await;
        assert_eq!(first, "id: 0\ndata: 0\n\n: still here\n\n");
        let parts: Vec<String> = std::iter::repeat_with(|| live.look()).take(CHECK_LOOKS as usize).collect();
        assert_eq!(parts[0], "id: 1\ndata: 1\n\n");
        let end = "event: end\ndata: {\"reason\":\"two\\nlines\"}\n\n";
        assert!(parts[CHECK_LOOKS as usize - 1].ends_with(end), "{parts:?}");
        let over = std::future::poll_fn(|context| live.poll_part(context)).await;
        assert!(over.is_empty());
    }

    #[tokio::test]
    async fn stream_ends_when_the_server_stops() {
        let places = Arc::new(Semaphore::new(1));
        let mut live = Live::new(&places, Box::new(Numbers(0)), Box::new(|| Ok(()))).unwrap();
        places.close();
        assert!(live.look().ends_with("{\"reason\":\"the broker is stopping\"}\n\n"));
        assert!(live.is_over);
    }
}
