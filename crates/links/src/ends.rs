//! One end of a link, which is opened again after each failure, apart from the other end.

use std::pin::Pin;
use std::time::Duration;

use posthouse_amqp10::client;
use posthouse_link_plans::endpoint::Endpoint;
use posthouse_model::backoff::Backoff;
use posthouse_outbound::jitter::with_jitter;
use tokio::time::{Instant, sleep};

use crate::attachment::Attachment;
use crate::channel::{Channel, Event};
use crate::connection::Failure;

/// The first pause after a failure.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Work that is awaited again and again.
pub(crate) type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// An end that has just been opened.
pub(crate) enum Opened {
    Amqp091 {
        channel: Box<Channel>,
        /// The ready messages of a source.
        ready: u64,
        /// Runs for as long as the end is open, unless it fails.
        upkeep: Option<Later<Failure>>,
    },
    Amqp10(Box<Attachment>),
}

enum State {
    Opening(Later<Result<Opened, Failure>>),
    Open(Opened, Instant),
    GivenUp,
}

/// What has happened at an end.
pub(crate) enum News {
    /// It is open, and a source has so many ready messages.
    Opened(u64),
    Event(Event),
    /// An end of AMQP 1.0 is open.
    Attached,
    /// What it has read, if anything.
    Events(Vec<client::Event>),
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
            State::Open(Opened::Amqp091 { channel, .. }, _) => Some(channel),
            _ => None,
        }
    }

    /// The same in AMQP 1.0.
    pub(crate) fn attachment(&mut self) -> Option<&mut Attachment> {
        match &mut self.state {
            State::Open(Opened::Amqp10(attachment), _) => Some(attachment),
            _ => None,
        }
    }

    /// The broker that it is connected to.
    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        match &self.state {
            State::Open(Opened::Amqp091 { channel, .. }, _) => Some(&channel.connection().endpoint),
            State::Open(Opened::Amqp10(attachment), _) => Some(&attachment.endpoint),
            _ => None,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(..))
    }

    /// Waits for news. Nothing is lost if the wait is given up. After an error the caller must call [`Self::fail`].
    pub(crate) async fn next(&mut self) -> Result<News, Failure> {
        match &mut self.state {
            State::Opening(opening) => {
                let opened = opening.await?;
                let news = match opened {
                    Opened::Amqp091 { ready, .. } => News::Opened(ready),
                    Opened::Amqp10(_) => News::Attached,
                };
                (self.state, self.problem) = (State::Open(opened, Instant::now()), None);
                Ok(news)
            }
            State::Open(Opened::Amqp10(attachment), _) => attachment.next().await.map(News::Events),
            State::Open(Opened::Amqp091 { channel, upkeep, .. }, _) => match upkeep {
                None => channel.next().await.map(News::Event),
                Some(upkeep) => tokio::select! {
                    event = channel.next() => event.map(News::Event),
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
