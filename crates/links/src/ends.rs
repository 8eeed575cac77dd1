//! One end of a link, which is opened again after each failure, apart from the other end.

use std::pin::Pin;
use std::time::Duration;

use posthouse_model::backoff::Backoff;
use posthouse_outbound::jitter::with_jitter;
use tokio::time::{Instant, sleep};

use crate::channel::{Channel, Event};
use crate::connection::Failure;

/// The first pause after a failure.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Work that is awaited again and again.
pub(crate) type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// An end that has just been opened.
pub(crate) struct Opened {
    pub(crate) channel: Channel,
    /// The ready messages of a source.
    pub(crate) ready: u64,
    /// Runs for as long as the end is open, unless it fails.
    pub(crate) upkeep: Option<Later<Failure>>,
}

enum State {
    Opening(Later<Result<Opened, Failure>>),
    Open(Box<Opened>, Instant),
    GivenUp,
}

/// What has happened at an end.
pub(crate) enum News {
    /// It is open, and a source has so many ready messages.
    Opened(u64),
    Event(Event),
}

pub(crate) struct End {
    state: State,
    open: Box<dyn Fn() -> Later<Result<Opened, Failure>> + Send + Sync>,
    /// None if only one attempt is wanted.
    backoff: Option<Backoff>,
    /// Why it is not open.
    pub(crate) problem: Option<String>,
}

impl End {
    pub(crate) fn new(
        longest_pause: Duration,
        open: impl Fn() -> Later<Result<Opened, Failure>> + Send + Sync + 'static,
    ) -> Self {
        let backoff = (!longest_pause.is_zero()).then(|| Backoff::new(FIRST_PAUSE..=longest_pause));
        Self { state: State::Opening(open()), open: Box::new(open), backoff, problem: None }
    }

    /// Its channel, while it is open.
    pub(crate) fn channel(&mut self) -> Option<&mut Channel> {
        match &mut self.state {
            State::Open(opened, _) => Some(&mut opened.channel),
            _ => None,
        }
    }

    /// Waits for news. Nothing is lost if the wait is given up. After an error the caller must call [`Self::fail`].
    pub(crate) async fn next(&mut self) -> Result<News, Failure> {
        match &mut self.state {
            State::Opening(opening) => {
                let opened = opening.await?;
                let ready = opened.ready;
                (self.state, self.problem) = (State::Open(Box::new(opened), Instant::now()), None);
                Ok(News::Opened(ready))
            }
            State::Open(opened, _) => match &mut opened.upkeep {
                None => opened.channel.next().await.map(News::Event),
                Some(upkeep) => tokio::select! {
                    event = opened.channel.next() => event.map(News::Event),
                    failure = upkeep => Err(failure),
                },
            },
            State::GivenUp => std::future::pending().await,
        }
    }

    /// Closes it, and opens it again after a pause.
    pub(crate) fn fail(&mut self, problem: String) {
        let lasted = if let State::Open(_, since) = &self.state { since.elapsed() } else { Duration::ZERO };
        self.problem = Some(problem);
        self.state = self.backoff.as_mut().map_or(State::GivenUp, |backoff| {
            let (pause, opening) = (with_jitter(backoff.after(lasted)), (self.open)());
            State::Opening(Box::pin(async move {
                sleep(pause).await;
                opening.await
            }))
        });
    }

    /// Notes that a message has passed, so that the next pause is short again.
    pub(crate) fn note_success(&mut self) {
        self.backoff.iter_mut().for_each(Backoff::reset);
    }
}
