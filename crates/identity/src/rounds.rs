//! Lets callers with the same question share one request. A server counts each wrong password, and locks the account
//! after a few.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

/// The digest of a question, which may have a password.
pub(crate) type Key = [u8; 32];

/// One request, and its answer when that has come. Of those who wait for it, one asks.
#[derive(Debug)]
pub(crate) struct Round<T> {
    pub(crate) began: Instant,
    pub(crate) answer: OnceCell<T>,
}

/// The latest round of each question.
#[derive(Debug)]
pub(crate) struct Rounds<T> {
    salt: [u8; 16],
    /// How long a round that nobody waits for is kept at least.
    kept: Duration,
    latest: Mutex<HashMap<Key, Arc<Round<T>>>>,
}

impl<T> Rounds<T> {
    pub(crate) fn new(kept: Duration) -> Result<Self, String> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt).map_err(|problem| format!("cannot generate random numbers: {problem}"))?;
        Ok(Self { salt, kept, latest: Mutex::default() })
    }

    pub(crate) fn key(&self, subject: &str, secret: &[u8]) -> Key {
        let digest = Sha256::new_with_prefix(self.salt).chain_update(subject.len().to_be_bytes());
        digest.chain_update(subject).chain_update(secret).finalize().into()
    }

    #[cfg(feature = "ldap")]
    pub(crate) fn find(&self, key: &Key) -> Option<Arc<Round<T>>> {
        self.latest.lock().get(key).cloned()
    }

    /// Returns the round that is under way, or the last one if its answer `holds` at its age, or else a new one.
    pub(crate) fn join(&self, key: Key, holds: impl Fn(&T, Duration) -> bool) -> Arc<Round<T>> {
        let (mut latest, is_awaited) =
            (self.latest.lock(), |round: &Arc<Round<T>>| Arc::strong_count(round) > 1);
        if let Some(round) = latest.get(&key)
            && round.answer.get().map_or(is_awaited(round), |answer| holds(answer, round.began.elapsed()))
        {
            return round.clone();
        }
        if latest.len() == latest.capacity() {
            latest.retain(|_, round| is_awaited(round) || round.began.elapsed() < self.kept);
            let left = latest.len();
            latest.reserve(left);
        }
        let round = Arc::new(Round { began: Instant::now(), answer: OnceCell::new() });
        latest.insert(key, round.clone());
        round
    }
}
