//! Keeps the keys of tokens as the provider publishes them. While it does not answer, the last good keys stay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_auth::providers::{KeySource, Later};
use posthouse_auth::tokens::Verifier;
use posthouse_outbound::http::HttpClient;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::discovery::{Discovery, check_url, fetch};
use crate::health::Health;

/// How long a key that the provider has withdrawn may still be accepted.
const INTERVAL: Duration = Duration::from_secs(3_600);

/// The pause after a failure, and after a fetch for an unknown key: anybody can send one.
const PAUSE: Duration = Duration::from_secs(10);

/// The source of a verifier's keys.
#[derive(Debug)]
pub struct Keys {
    verifier: Arc<Verifier>,
    place: Place,
    health: Health,
    /// Locked during a fetch, so that there is one at a time.
    last: Mutex<Last>,
}

#[derive(Debug)]
enum Place {
    Url(String, HttpClient),
    Discovered(Discovery),
}

#[derive(Debug, Default)]
struct Last {
    /// When the last fetch has ended.
    ended: Option<Instant>,
    /// Until when unknown keys cause no fetch.
    paused_until: Option<Instant>,
    problem: Option<String>,
}

impl Keys {
    /// Takes the keys from the JWKS at a URL.
    ///
    /// # Errors
    /// [`check_url`] refuses it.
    pub fn at(url: &str, client: HttpClient, verifier: Arc<Verifier>) -> Result<Self, String> {
        check_url(url).map(|()| Self::new(Place::Url(url.to_owned(), client), verifier))
    }

    /// Takes the keys from where the provider says.
    pub fn discovered(discovery: Discovery, verifier: Arc<Verifier>) -> Self {
        Self::new(Place::Discovered(discovery), verifier)
    }

    fn new(place: Place, verifier: Arc<Verifier>) -> Self {
        Self { verifier, place, health: Health::new("oauth2"), last: Mutex::default() }
    }

    /// Fetches the keys now and every hour, for ever.
    pub async fn follow(self: Arc<Self>) {
        loop {
            let outcome = self.update(&mut *self.last.lock().await).await;
            sleep(if outcome.is_ok() { INTERVAL } else { PAUSE }).await;
        }
    }

    async fn update(&self, last: &mut Last) -> Result<(), String> {
        let outcome = self.replace().await;
        self.health.note(&outcome);
        (last.ended, last.problem) = (Some(Instant::now()), outcome.clone().err());
        outcome
    }

    async fn replace(&self) -> Result<(), String> {
        let document = match &self.place {
            Place::Url(url, client) => fetch(client, url).await,
            Place::Discovered(provider) => fetch(&provider.client, &provider.endpoints().await?.keys).await,
        };
        let replaced = document.and_then(|document| Ok(self.verifier.replace_fetched_keys(&document)?));
        replaced.map_err(|problem| format!("keys: {problem}"))
    }
}

impl KeySource for Keys {
    fn refresh(&self) -> Later<'_, Result<(), String>> {
        Box::pin(async {
            let asked = Instant::now();
            let mut last = self.last.lock().await;
            if last.ended.is_some_and(|at| at >= asked)
                || last.paused_until.is_some_and(|until| asked < until)
            {
                return last.problem.clone().map_or(Ok(()), Err);
            }
            last.paused_until = Some(asked + PAUSE);
            self.update(&mut last).await
        })
    }
}
