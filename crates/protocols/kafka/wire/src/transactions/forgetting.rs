//! Ends what has timed out, and keeps the transactional ids within their memory.
//!
//! A producer whose id is forgotten fails, so age alone must not choose: a program that takes a new id for each
//! transaction would displace every producer that pauses. Similar ids form a set instead, all sets get equal room, and
//! each set keeps its newest ids.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use posthouse_model::support::sort::ColdSort;

use super::{Phase, Registration, Transactions, stored};

/// Keeps a transactional id from being forgotten, until this is dropped.
#[derive(Debug)]
pub struct Hold {
    _name: Arc<str>,
}

/// A transactional id that may be forgotten.
struct Candidate<'a> {
    name: &'a Arc<str>,
    since: u64,
    bytes: usize,
    /// The hashes of its sets, the narrowest first.
    sets: [u64; 3],
    /// How many ids of its set are kept before this one.
    rank: usize,
}

impl Transactions {
    /// Holds a transactional id for a connection that has used it.
    pub fn hold(&self, name: &str) -> Option<Hold> {
        self.by_name.get_key_value(name).map(|(name, _)| Hold { _name: name.clone() })
    }

    /// Aborts the transactions whose time is over, and forgets unused ids. It costs nothing while there are none.
    pub fn expire(&mut self, now: u64) {
        if now < self.next_deadline {
            return;
        }
        let due = self.by_name.iter().filter(|(_, known)| known.deadline() <= now);
        let due: Vec<_> = due.map(|(name, it)| (is_held(name), name.clone(), it.clone())).collect();
        for (is_held, name, known) in due {
            let producer = known.latest.producer;
            match known.phase {
                Phase::Ongoing => self.put(&name, known.raised(false, Some(producer), now)),
                _ if is_held => self.put(&name, Registration { since: now, ..known }),
                _ => self.forget(&name),
            }
        }
        self.next_deadline = self.by_name.values().map(Registration::deadline).min().unwrap_or(u64::MAX);
    }

    /// Follows a clock that was set: ongoing transactions keep the time that they had left.
    pub fn shift_timeouts(&mut self, by_ms: i64, now: u64) {
        let ongoing = self.by_name.iter().filter(|(_, known)| known.phase == Phase::Ongoing);
        for (name, known) in ongoing.map(|(name, known)| (name.clone(), known.clone())).collect::<Vec<_>>() {
            // The transaction may have begun under a coordinator whose clock was set earlier.
            let since = known.since.saturating_add_signed(by_ms).min(now);
            self.put(&name, Registration { since, ..known });
        }
    }

    /// Forgets ids without a transaction if they take more than `max_bytes` of memory. Returns their number.
    pub fn displace(&mut self, max_bytes: usize) -> usize {
        // Choosing takes a pass over all ids, so each pass makes room for many.
        let (slack, idle_bytes) = (max_bytes / 8, self.bytes - self.open_bytes);
        self.held_bytes = self.held_bytes.min(idle_bytes);
        if idle_bytes <= max_bytes + self.held_bytes {
            return 0;
        }
        let (mut bytes, mut displaced) = (0, Vec::new());
        for candidate in self.candidates(max_bytes / 4) {
            bytes += candidate.bytes;
            if bytes > max_bytes - slack {
                displaced.push(candidate.name.clone());
            }
        }
        self.held_bytes = idle_bytes - bytes;
        for name in &displaced {
            self.incomplete_until = self.incomplete_until.max(self.by_name[name].deadline());
            self.forget(name);
        }
        // The id that expires last tells the next coordinator.
        if let Some((name, known)) = self.by_name.iter().max_by_key(|(_, known)| known.since) {
            self.changes.push(stored::entry(name, known, self.incomplete_until));
        }
        displaced.len()
    }

    /// The ids that may be forgotten, in the order in which they are kept. The newest `recent_bytes` come first.
    fn candidates(&self, recent_bytes: usize) -> Vec<Candidate<'_>> {
        let idle = self.by_name.iter().filter(|(name, known)| !known.is_open() && !is_held(name));
        let mut all = Vec::from_iter(idle.map(|(name, known)| {
            // Release 0.4 does not store whether an id is reused.
            let sets = sets_of(name, known.is_reused || known.latest.producer.epoch > 1);
            Candidate { name, since: known.since, bytes: known.bytes(name), sets, rank: 0 }
        }));
        let sort = |all: &mut [Candidate<'_>]| all.cold_sort_by_key(|it| (it.rank, Reverse(it.since)));
        sort(&mut all);
        let left =
            all.iter().scan(recent_bytes, |left, it| left.checked_sub(it.bytes).map(|rest| *left = rest));
        let recent = left.count();
        for level in 0..3 {
            let mut counts = HashMap::<u64, usize>::new();
            for candidate in &mut all[recent..] {
                let count = counts.entry(candidate.sets[level]).or_default();
                (candidate.rank, *count) = (*count, *count + 1);
            }
            sort(&mut all[recent..]);
        }
        all
    }

    fn forget(&mut self, name: &str) {
        self.bytes -= self.by_name.remove(name).map_or(0, |known| known.bytes(name));
        self.changes.push(stored::deletion(name));
    }
}

fn is_held(name: &Arc<str>) -> bool {
    Arc::strong_count(name) > 1
}

/// Returns the sets of an id: the names that differ only in a final number, as those of one subtask of Flink do; the
/// names that differ only in numbers and UUIDs; and all names. Reused ids have sets of their own.
fn sets_of(name: &str, is_reused: bool) -> [u64; 3] {
    fn stem(text: &str) -> &str {
        text.trim_end_matches(|it: char| it.is_ascii_digit())
    }
    let mut all = DefaultHasher::new();
    is_reused.hash(&mut all);
    let (mut series, mut family) = (all.clone(), all.clone());
    stem(name).hash(&mut series);
    for word in name.split(|it: char| !it.is_alphanumeric()).map(stem) {
        let is_random =
            word.bytes().all(|it| it.is_ascii_hexdigit()) || word.bytes().any(|it| it.is_ascii_digit());
        (if is_random { "" } else { word }).hash(&mut family);
    }
    [series.finish(), family.finish(), all.finish()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorCode;
    use crate::table::testing::Table;
    use crate::transactions::{Participant, Producer, RETENTION_MS};

    const MAX_BYTES: usize = 64 << 10;
    const TIMEOUT_MS: i32 = 3_600_000;

    /// A coordinator with its table. Each new producer takes a millisecond.
    #[derive(Default)]
    struct Scene {
        all: Transactions,
        table: Table,
        now: u64,
    }

    impl Scene {
        fn init(&mut self, name: &str, current: Option<Producer>) -> Result<Producer, ErrorCode> {
            self.now += 1;
            let producer = self.all.init(name, (TIMEOUT_MS, current), self.now, self.now);
            self.all.displace(MAX_BYTES);
            self.table.apply(self.all.take_changes());
            producer
        }

        fn begin(&mut self, name: &str, producer: Producer) -> Result<(), ErrorCode> {
            self.all.add(name, producer, &[Participant::Stream("s".to_owned())], self.now).map(drop)
        }

        fn transact(&mut self, name: &str, producer: Producer) -> Result<(), ErrorCode> {
            self.begin(name, producer)?;
            self.all.end(name, producer, true, self.now)?;
            self.all.take_decisions().iter().for_each(|it| self.all.complete(it, u64::MAX, self.now));
            Ok(())
        }

        fn use_once(&mut self, name: &str) -> Producer {
            let producer = self.init(name, None).unwrap();
            self.transact(name, producer).unwrap();
            producer
        }

        fn churn(&mut self, name: impl Fn(u64) -> String) {
            (0..1_000).for_each(|_| _ = self.use_once(&name(self.now)));
        }

        fn fail_over(&mut self) {
            self.table.apply(self.all.take_changes());
            self.all = Transactions::load(&self.table.entries()).unwrap();
        }
    }

    #[test]
    fn million_ids_in_turn_refuse_nobody() {
        let mut scene = Scene::default();
        let idle = scene.use_once("billing");
        for number in 1..=1_000_000 {
            scene.all.init(&number.to_string(), (TIMEOUT_MS, None), number + 1, number).unwrap();
            scene.all.take_changes();
            // Few passes keep this test quick without optimisation.
            if number % 2_000 == 0 {
                scene.all.displace(MAX_BYTES);
                assert!(scene.all.memory_bytes() <= MAX_BYTES);
            }
        }
        assert_eq!(scene.transact("billing", idle), Ok(()));
    }

    #[test]
    fn churn_spares_idle_producers_open_transactions_and_the_last_commit_of_a_stopped_job() {
        let mut scene = Scene::default();
        scene.churn(|number| format!("job1-0-{number}"));
        let [stopped, idle, reused] = ["job1-0-1000", "billing", "job2-0-0"].map(|it| scene.use_once(it));
        scene.transact("job2-0-0", reused).unwrap();
        let open = scene.init("job2-0-1", None).unwrap();
        scene.begin("job2-0-1", open).unwrap();
        scene.fail_over();
        scene.churn(|number| format!("job2-0-{number}"));
        scene.churn(|number| format!("{:x}-worker", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        scene.fail_over();
        assert!(scene.all.count() < 200);
        assert_eq!(scene.all.end("job1-0-1000", stopped, true, scene.now), Ok(()));
        assert_eq!(scene.all.end("job2-0-1", open, true, scene.now), Ok(()));
        assert_eq!([scene.transact("billing", idle), scene.transact("job2-0-0", reused)], [Ok(()); 2]);
    }

    #[test]
    fn held_id_outlasts_churn_and_its_retention() {
        let mut scene = Scene::default();
        let (_, hold) = (scene.use_once("id-0"), scene.all.hold("id-0"));
        scene.churn(|number| format!("id-{number}"));
        scene.all.expire(2 * RETENTION_MS);
        assert_eq!(Vec::from_iter(scene.all.list().map(|(name, _)| name)), ["id-0"]);
        drop(hold);
        scene.all.expire(3 * RETENTION_MS);
        assert_eq!(scene.all.memory_bytes(), 0);
    }

    #[test]
    fn fenced_producer_stays_fenced_when_its_id_is_displaced() {
        let mut scene = Scene::default();
        let [fenced, _] = ["id-0"; 2].map(|name| scene.init(name, None).unwrap());
        while scene.all.describe("id-0").is_some() && scene.now < 1_000 {
            scene.init(&format!("id-{}", scene.now), None).unwrap();
        }
        for round in 0..3 {
            let unknown = ErrorCode::InvalidProducerIdMapping;
            assert_eq!(scene.begin("id-0", fenced), Err(unknown));
            assert_eq!(scene.all.end("id-0", fenced, true, scene.now), Err(unknown));
            assert_eq!(scene.all.end_epoch("id-0", fenced, true, scene.now), Err(unknown));
            assert_eq!(scene.init("id-0", Some(fenced)), Err(ErrorCode::ProducerFenced));
            if round == 1 {
                scene.use_once("id-0");
            }
            scene.fail_over();
        }
        scene.now = 2 * RETENTION_MS;
        assert!(scene.init("expired", Some(fenced)).is_ok(), "a producer may resume an id that has expired");
    }

    #[test]
    fn abandoned_transactions_leave_room_for_running_producers_and_keep_their_timeouts() {
        let mut scene = Scene::default();
        scene.all.limit_open(MAX_BYTES);
        let running = scene.use_once("running");
        let refusal = (0..1_000)
            .map(|number| number.to_string())
            .find_map(|name| scene.init(&name, None).and_then(|producer| scene.begin(&name, producer)).err());
        assert_eq!((refusal, scene.transact("running", running)), (Some(ErrorCode::PolicyViolation), Ok(())));
        scene.all.shift_timeouts(RETENTION_MS as i64, scene.now + RETENTION_MS);
        for (after_ms, is_aborted) in [(0, false), (TIMEOUT_MS as u64, true)] {
            scene.all.expire(scene.now + RETENTION_MS + after_ms);
            assert_eq!(scene.all.is_completing("0"), is_aborted);
        }
    }
}
