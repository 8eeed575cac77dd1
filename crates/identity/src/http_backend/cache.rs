//! The recent verdicts of the server, under digests of their questions: a question may have a password.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use posthouse_auth::providers::Answer;
use posthouse_model::sync::Mutex;

use crate::rounds::Key;

/// Verdicts in each of the two generations.
const GENERATION_MAX: usize = 50_000;

/// The tags that came with `allow`, or why there was none.
pub(crate) type Verdict = Result<Vec<String>, String>;

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) verdict: Verdict,
    expires: Instant,
}

impl Entry {
    pub(super) fn answer(&self) -> Answer {
        Answer { is_allowed: self.verdict.is_ok(), expires: self.expires }
    }
}

pub(super) struct Cache {
    ttl: Duration,
    generations: Mutex<Generations>,
}

/// The newer one replaces the older when it is full, or when all of the older has expired.
struct Generations {
    newer: HashMap<Key, Entry>,
    older: HashMap<Key, Entry>,
    older_expires: Instant,
}

impl Cache {
    pub(super) fn new(ttl: Duration) -> Self {
        let generations =
            Generations { newer: HashMap::new(), older: HashMap::new(), older_expires: Instant::now() };
        Self { ttl, generations: Mutex::new(generations) }
    }

    /// Returns when a verdict expires that is given now.
    pub(super) fn next_expiry(&self) -> Instant {
        Instant::now() + self.ttl
    }

    pub(super) fn find(&self, key: Key) -> Option<Entry> {
        let all = self.generations.lock();
        all.newer
            .get(&key)
            .or_else(|| all.older.get(&key))
            .filter(|entry| Instant::now() < entry.expires)
            .cloned()
    }

    pub(super) fn keep(&self, key: Key, verdict: Verdict) -> Entry {
        let entry = Entry { verdict, expires: self.next_expiry() };
        let mut all = self.generations.lock();
        if all.newer.len() >= GENERATION_MAX || all.older_expires <= Instant::now() {
            (all.older, all.older_expires) = (std::mem::take(&mut all.newer), entry.expires);
        }
        all.newer.insert(key, entry.clone());
        entry
    }
}
