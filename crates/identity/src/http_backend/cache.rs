//! The recent verdicts of the server, under digests of their questions: a question may have a password.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use posthouse_auth::providers::Answer;
use posthouse_model::sync::Mutex;
use sha2::{Digest, Sha256};

use crate::requests::Form;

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
    salt: [u8; 16],
    generations: Mutex<Generations>,
}

/// The newer one replaces the older when it is full, or when all of the older has expired.
struct Generations {
    newer: HashMap<[u8; 32], Entry>,
    older: HashMap<[u8; 32], Entry>,
    older_expires: Instant,
}

impl Cache {
    pub(super) fn new(ttl: Duration) -> Result<Self, String> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt).map_err(|problem| format!("cannot generate random numbers: {problem}"))?;
        let generations =
            Generations { newer: HashMap::new(), older: HashMap::new(), older_expires: Instant::now() };
        Ok(Self { ttl, salt, generations: Mutex::new(generations) })
    }

    /// Returns when a verdict expires that is given now.
    pub(super) fn next_expiry(&self) -> Instant {
        Instant::now() + self.ttl
    }

    pub(super) fn find(&self, url: &str, form: &Form) -> Option<Entry> {
        let (key, all) = (self.key(url, form), self.generations.lock());
        all.newer
            .get(&key)
            .or_else(|| all.older.get(&key))
            .filter(|entry| Instant::now() < entry.expires)
            .cloned()
    }

    pub(super) fn keep(&self, url: &str, form: &Form, verdict: Verdict) -> Entry {
        let (key, entry) = (self.key(url, form), Entry { verdict, expires: self.next_expiry() });
        let mut all = self.generations.lock();
        if all.newer.len() >= GENERATION_MAX || all.older_expires <= Instant::now() {
            (all.older, all.older_expires) = (std::mem::take(&mut all.newer), entry.expires);
        }
        all.newer.insert(key, entry.clone());
        entry
    }

    fn key(&self, url: &str, form: &Form) -> [u8; 32] {
        Sha256::new()
            .chain_update(self.salt)
            .chain_update(url)
            .chain_update(" ")
            .chain_update(&form.0)
            .finalize()
            .into()
    }
}
