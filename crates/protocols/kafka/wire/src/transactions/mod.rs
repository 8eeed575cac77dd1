//! The coordinator of transactions, as a state machine without I/O or a clock.
//!
//! After each call the caller takes the changes and stores them. Only when they are safe does it answer, begin a
//! transaction at a participant, or tell participants of a [`Decision`]. So whoever continues with the table knows all
//! participants, and decides as its predecessor did. Times are milliseconds since the Unix epoch.

mod forgetting;
mod status;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use forgetting::Hold;
pub use status::{STATES, Status};
pub(crate) use stored::KIND;

use crate::ErrorCode;
use crate::copies::TransactionId;
use crate::table::{Entry, is_valid_name};

/// The timeouts that a producer may ask for, in milliseconds.
pub const TIMEOUTS_MS: std::ops::RangeInclusive<i32> = 1..=86_400_000;
/// The most partitions and groups of a transaction.
pub const MAX_PARTICIPANTS: usize = 2_000;
/// The most memory for the unfinished transactions of one coordinator, in bytes.
pub const MAX_OPEN_BYTES: usize = 32 << 20;
/// How long an unused transactional id is remembered.
pub const RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// Unused ids expire together at multiples of this time, because finding them takes a pass over all.
const EXPIRY_STEP_MS: u64 = 60_000;
/// The memory of an id here and in the table, beside its name.
const ID_BYTES: usize = 400;
/// The same for a set of participants, and for each participant.
const SET_BYTES: usize = 320;
const PARTICIPANT_BYTES: usize = 64;
/// No producer gets this epoch, so that there is always one to fence it with.
const LAST_EPOCH: u16 = i16::MAX as u16;

/// One run of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// It is below 2^63.
    pub id: u64,
    /// It rises when a successor begins, which fences this run, and by KIP-890 with the end of each transaction.
    pub epoch: u16,
}

/// One transaction of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The producer. In a decision that raises the epoch, this is the new one.
    pub producer: Producer,
    /// It rises from one transaction to the next, so participants can tell the late requests of a former coordinator.
    pub serial: u64,
}

/// Something that a transaction changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    /// The stream of a partition.
    Stream(String),
    /// The offsets of a consumer group.
    Group(String),
}

impl Participant {
    fn bytes(&self) -> usize {
        let (Self::Stream(name) | Self::Group(name)) = self;
        PARTICIPANT_BYTES + 2 * name.len()
    }
}

/// The end of a transaction. The caller tells all participants, and then calls [`Transactions::complete`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The transactional id.
    pub name: String,
    /// The transaction.
    pub transaction: Transaction,
    /// Otherwise it is aborted.
    pub is_commit: bool,
    /// Who must be told.
    pub participants: Vec<Participant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The producer has had no transaction in its epoch.
    Empty,
    Ongoing,
    Decided {
        is_commit: bool,
    },
    Complete {
        is_commit: bool,
    },
}

/// What is known of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Registration {
    /// The present producer, with its latest transaction.
    latest: Transaction,
    /// What that producer was before its epoch was raised without a successor. It may not have learnt of that.
    previous: Option<Producer>,
    /// The id that the producer had until its epochs were used up.
    former_id: Option<u64>,
    timeout_ms: u32,
    phase: Phase,
    /// When the phase began.
    since: u64,
    /// When the latest transaction began, if that is known.
    began: Option<u64>,
    participants: BTreeSet<Participant>,
    /// Whether the id has had more than one transaction.
    is_reused: bool,
}

impl Registration {
    fn bytes(&self, name: &str) -> usize {
        let participants: usize = self.participants.iter().map(Participant::bytes).sum();
        ID_BYTES + 2 * name.len() + if participants > 0 { SET_BYTES + participants } else { 0 }
    }

    fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Ongoing | Phase::Decided { .. })
    }

    fn deadline(&self) -> u64 {
        match self.phase {
            Phase::Ongoing => self.since + u64::from(self.timeout_ms),
            Phase::Decided { .. } => u64::MAX,
            Phase::Empty | Phase::Complete { .. } => {
                (self.since + RETENTION_MS).next_multiple_of(EXPIRY_STEP_MS)
            }
        }
    }

    fn decision(&self, name: &str) -> Option<Decision> {
        let Phase::Decided { is_commit } = self.phase else { return None };
        let participants = self.participants.iter().cloned().collect();
        Some(Decision { name: name.to_owned(), transaction: self.latest, is_commit, participants })
    }

    /// Begins a transaction, unless one is ongoing.
    fn begun(mut self, now: u64) -> Self {
        if self.phase != Phase::Ongoing {
            self.is_reused |= self.latest.serial > 0;
            // With the time, serials also rise when the table comes from an older backup than a partition.
            self.latest.serial = now.max(self.latest.serial + 1);
            (self.phase, self.since, self.began) = (Phase::Ongoing, now, Some(now));
        }
        self
    }

    /// Ends the ongoing transaction with an epoch that its producer does not have. Only `previous` may learn it.
    fn raised(mut self, is_commit: bool, previous: Option<Producer>, now: u64) -> Self {
        self.latest.producer.epoch += 1;
        Self { previous, phase: Phase::Decided { is_commit }, since: now, ..self }
    }

    /// Goes on with another id if the epochs are used up.
    fn renewed(mut self, new_id: u64) -> Self {
        if self.latest.producer.epoch >= LAST_EPOCH {
            self.former_id = Some(self.latest.producer.id);
            self.latest = Transaction::before_first(new_id);
        }
        self
    }

    /// Whether the present epoch directly follows that of a producer that has no successor.
    fn follows(&self, producer: Producer) -> bool {
        let next = Producer { epoch: producer.epoch.saturating_add(1), ..producer };
        self.previous == Some(producer) && (self.latest.producer == next || next.epoch == LAST_EPOCH)
    }
}

impl Transaction {
    fn before_first(id: u64) -> Self {
        Self { producer: Producer { id, epoch: 0 }, serial: 0 }
    }
}

/// The transactional ids of one coordinator.
#[derive(Debug, Default)]
pub struct Transactions {
    /// Each further reference to a name is a [`Hold`].
    by_name: BTreeMap<Arc<str>, Registration>,
    bytes: usize,
    /// How many ids have an unfinished transaction, and their part of `bytes`.
    open_count: usize,
    open_bytes: usize,
    max_open_bytes: Option<usize>,
    /// The part of `bytes` that idle ids with a [`Hold`] had when ids were last displaced.
    held_bytes: usize,
    /// When the ids that were displaced would all have expired.
    incomplete_until: u64,
    has_refused: bool,
    /// Nothing expires before this.
    next_deadline: u64,
    changes: Vec<Entry>,
    decisions: Vec<Decision>,
}

impl Transactions {
    /// Takes the changes of the table, to be stored together and in this order.
    pub fn take_changes(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.changes)
    }

    /// Takes the decisions that were made or loaded since the last call.
    pub fn take_decisions(&mut self) -> Vec<Decision> {
        std::mem::take(&mut self.decisions)
    }

    /// Limits the memory of unfinished transactions. The last eighth is for producers that have had one before.
    pub fn limit_open(&mut self, max_bytes: usize) {
        self.max_open_bytes = Some(max_bytes);
    }

    /// Returns whether that limit has refused a request since the last call.
    pub fn take_refusal(&mut self) -> bool {
        std::mem::take(&mut self.has_refused)
    }

    /// Whether the participants of a decision are yet to be told. Requests get
    /// [`ErrorCode::ConcurrentTransactions`] meanwhile, and are to be repeated.
    pub fn is_completing(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|known| matches!(known.phase, Phase::Decided { .. }))
    }

    /// The producer ids and serials of the transactions that are not complete, once with each participant.
    pub fn unfinished(&self) -> Vec<(u64, u64, Participant)> {
        let all = self.by_name.values().flat_map(|Registration { latest, participants, .. }| {
            participants.iter().map(|participant| (latest.producer.id, latest.serial, participant.clone()))
        });
        all.collect()
    }

    /// The transactions up to which those of each producer are decided, with how many participants are to be told.
    pub(crate) fn decided(&self) -> impl Iterator<Item = (TransactionId, Option<usize>)> {
        self.by_name.values().flat_map(|Registration { latest, former_id, phase, participants, .. }| {
            let serial = latest.serial.saturating_sub(u64::from(*phase == Phase::Ongoing));
            let untold = matches!(phase, Phase::Decided { .. }).then_some(participants.len());
            let former = former_id.map(|producer| (TransactionId { producer, serial: u64::MAX }, None));
            former.into_iter().chain([(TransactionId { producer: latest.producer.id, serial }, untold)])
        })
    }

    /// Fences all producers of a table that is behind its original, and aborts their ongoing transactions. Producers
    /// and partitions may have come to any later epoch, so none is used again.
    pub(crate) fn fence_all(&mut self) {
        for (name, mut known) in self.by_name.clone() {
            // The producer's next EndTxn must not pass for a repetition of the last one in this table.
            known.previous = Some(known.latest.producer).filter(|producer| producer.epoch < LAST_EPOCH - 1);
            known.latest.producer.epoch = LAST_EPOCH;
            if known.phase == Phase::Ongoing {
                known.phase = Phase::Decided { is_commit: false };
            }
            self.put(&name, known);
        }
    }

    /// InitProducerId: fences the former producer of this name, and aborts its transaction. A producer that only wants
    /// a new epoch passes itself as `current`. `new_id` is an id that no producer has had.
    pub fn init(
        &mut self,
        name: &str,
        (timeout_ms, current): (i32, Option<Producer>),
        new_id: u64,
        now: u64,
    ) -> Result<Producer, ErrorCode> {
        if !is_valid_name(name) {
            return Err(ErrorCode::InvalidRequest);
        }
        if !TIMEOUTS_MS.contains(&timeout_ms) {
            return Err(ErrorCode::InvalidTransactionTimeout);
        }
        let (mut latest, mut former_id, mut is_reused) = (Transaction::before_first(new_id), None, false);
        match self.by_name.get(name) {
            Some(known) => {
                let is_repeated = current.is_some() && current == known.previous;
                if !is_repeated && current.is_some_and(|current| current != known.latest.producer) {
                    return Err(ErrorCode::ProducerFenced);
                }
                match known.phase {
                    // The producer has used its new epoch, so this request is an old one.
                    Phase::Ongoing if is_repeated => return Err(ErrorCode::ProducerFenced),
                    Phase::Ongoing => {
                        self.put(name, known.clone().raised(false, current, now));
                        return Err(ErrorCode::ConcurrentTransactions);
                    }
                    Phase::Decided { .. } => return Err(ErrorCode::ConcurrentTransactions),
                    Phase::Empty | Phase::Complete { .. } => {}
                }
                (latest, former_id, is_reused) = (known.latest, known.former_id, known.is_reused);
                latest.producer.epoch += u16::from(!is_repeated);
            }
            // Clients resume by themselves when their id is unknown, and a displaced id may have fenced this one.
            None if current.is_some() && now < self.incomplete_until => {
                return Err(ErrorCode::ProducerFenced);
            }
            None => {}
        }
        let known = Registration {
            latest,
            previous: current,
            former_id,
            timeout_ms: timeout_ms.unsigned_abs(),
            phase: Phase::Empty,
            since: now,
            began: None,
            participants: BTreeSet::new(),
            is_reused,
        }
        .renewed(new_id);
        let producer = known.latest.producer;
        self.put(name, known);
        Ok(producer)
    }

    /// Adds participants to the producer's transaction, which the first call begins. All are added, or none.
    pub fn add(
        &mut self,
        name: &str,
        producer: Producer,
        participants: &[Participant],
        now: u64,
    ) -> Result<Transaction, ErrorCode> {
        let known = self.undecided(name, producer)?;
        if known.phase == Phase::Ongoing && participants.iter().all(|it| known.participants.contains(it)) {
            return Ok(known.latest);
        }
        let before = if known.is_open() { known.bytes(name) } else { 0 };
        let mut known = known.clone().begun(now);
        known.participants.extend(participants.iter().cloned());
        if known.participants.len() > MAX_PARTICIPANTS {
            return Err(ErrorCode::PolicyViolation);
        }
        let max = self.max_open_bytes.unwrap_or(MAX_OPEN_BYTES);
        if self.open_bytes + known.bytes(name) - before > if known.is_reused { max } else { max - max / 8 } {
            self.has_refused = true;
            return Err(ErrorCode::PolicyViolation);
        }
        let transaction = known.latest;
        self.put(name, known);
        Ok(transaction)
    }

    /// Returns the producer's ongoing transaction, if a participant was added to it.
    pub fn verify(
        &self,
        name: &str,
        producer: Producer,
        participant: &Participant,
    ) -> Result<Transaction, ErrorCode> {
        let known = self.undecided(name, producer)?;
        known
            .participants
            .contains(participant)
            .then_some(known.latest)
            .ok_or(ErrorCode::TransactionAbortable)
    }

    /// EndTxn before KIP-890. It may be repeated, but ends the next transaction if that has begun.
    pub fn end(
        &mut self,
        name: &str,
        producer: Producer,
        is_commit: bool,
        now: u64,
    ) -> Result<(), ErrorCode> {
        let known = self.of_producer(name, producer)?;
        match known.phase {
            Phase::Ongoing => {
                self.put(
                    name,
                    Registration { phase: Phase::Decided { is_commit }, since: now, ..known.clone() },
                );
                Ok(())
            }
            Phase::Decided { is_commit: was } | Phase::Complete { is_commit: was } if was == is_commit => {
                Ok(())
            }
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// EndTxn of KIP-890, which ends the epoch too. It may be repeated, and a producer may abort without having begun.
    /// Returns the producer of the next transaction. If that needs a new id, the call must be repeated when the
    /// decision is complete.
    pub fn end_epoch(
        &mut self,
        name: &str,
        producer: Producer,
        is_commit: bool,
        now: u64,
    ) -> Result<Producer, ErrorCode> {
        let known = self.by_name.get(name).filter(|known| known.follows(producer));
        let next = match known.map(|known| (known.phase, known.latest.producer)) {
            Some((Phase::Decided { is_commit: was } | Phase::Complete { is_commit: was }, next)) => {
                (was == is_commit).then_some(next).ok_or(ErrorCode::InvalidTxnState)?
            }
            _ => {
                let known = self.undecided(name, producer)?;
                if is_commit && known.phase != Phase::Ongoing {
                    return Err(ErrorCode::InvalidTxnState);
                }
                self.put(name, known.clone().begun(now).raised(is_commit, Some(producer), now));
                Producer { epoch: producer.epoch + 1, ..producer }
            }
        };
        if next.epoch < LAST_EPOCH { Ok(next) } else { Err(ErrorCode::ConcurrentTransactions) }
    }

    /// Aborts a transaction as its timeout would, if it is one of this coordinator. Fails if it is committed.
    pub fn abort(
        &mut self,
        TransactionId { producer, serial }: TransactionId,
        now: u64,
    ) -> Result<(), ErrorCode> {
        let mut all = self.by_name.iter();
        let found = all.find(|(_, it)| (it.latest.producer.id, it.latest.serial) == (producer, serial));
        let Some((name, known)) = found.map(|(name, known)| (name.clone(), known.clone())) else {
            return Ok(());
        };
        match (known.phase, known.latest.producer) {
            (Phase::Ongoing, producer) => self.put(&name, known.raised(false, Some(producer), now)),
            (Phase::Decided { is_commit: true } | Phase::Complete { is_commit: true }, _) => {
                return Err(ErrorCode::InvalidTxnState);
            }
            _ => {}
        }
        Ok(())
    }

    /// Makes a change without an effect. Once that is safe, the caller knows that no successor had newer knowledge.
    pub fn probe(&mut self) {
        // No transactional id is empty.
        self.changes.push(stored::deletion(""));
    }

    /// Notes that all participants have stored a decision. `new_id` is an id that no producer has had.
    pub fn complete(&mut self, decision: &Decision, new_id: u64, now: u64) {
        let Decision { name, transaction, is_commit, .. } = decision;
        if let Some(known) = self.by_name.get(name.as_str()).filter(|known| known.latest == *transaction) {
            let (phase, participants) = (Phase::Complete { is_commit: *is_commit }, BTreeSet::new());
            self.put(name, Registration { phase, since: now, participants, ..*known }.renewed(new_id));
        }
    }

    fn of_producer(&self, name: &str, producer: Producer) -> Result<&Registration, ErrorCode> {
        let has_id = |known: &&Registration| {
            known.latest.producer.id == producer.id || known.former_id == Some(producer.id)
        };
        match self.by_name.get(name).filter(has_id) {
            Some(known) if known.latest.producer == producer && producer.epoch < LAST_EPOCH => Ok(known),
            Some(_) => Err(ErrorCode::ProducerFenced),
            None if name.is_empty() => Err(ErrorCode::InvalidRequest),
            None => Err(ErrorCode::InvalidProducerIdMapping),
        }
    }

    fn undecided(&self, name: &str, producer: Producer) -> Result<&Registration, ErrorCode> {
        match self.of_producer(name, producer)? {
            Registration { phase: Phase::Decided { .. }, .. } => Err(ErrorCode::ConcurrentTransactions),
            known => Ok(known),
        }
    }

    fn put(&mut self, name: &str, registration: Registration) {
        self.changes.push(stored::entry(name, &registration, self.incomplete_until));
        self.insert(name, registration);
    }

    fn insert(&mut self, name: &str, registration: Registration) {
        self.decisions.extend(registration.decision(name));
        self.next_deadline = self.next_deadline.min(registration.deadline());
        let size = |known: &Registration| (known.bytes(name), usize::from(known.is_open()));
        let (bytes, open) = size(&registration);
        // A map keeps the key that it has, and so the holds.
        let (former_bytes, former_open) =
            self.by_name.insert(name.into(), registration).as_ref().map_or((0, 0), size);
        self.bytes = self.bytes + bytes - former_bytes;
        self.open_count = self.open_count + open - former_open;
        self.open_bytes = self.open_bytes + open * bytes - former_open * former_bytes;
    }
}
