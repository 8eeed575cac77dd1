//! Transactional ids as entries of a [table](crate::table), version 1.
//!
//! ```text
//! key          't' transactional id
//! value        producer i64, epoch i16, serial i64, previous producer i64 or -1, its epoch i16, timeout i32,
//!              phase i8, since i64, [is a group i8, name], began i64 or -1, former producer id i64 or -1,
//!              is reused i8, until when the table lacks displaced ids i64
//! phase        0 empty, 1 ongoing, 2 aborting, 3 committing, 4 aborted, 5 committed
//! ```
//!
//! Release 0.3 neither writes nor reads the last four fields, and release 0.4 the last two. Those two are left out
//! if both are 0. The last one is about the whole table, and the greatest value counts.

use super::{Participant, Phase, Producer, Registration, Transaction, Transactions};
use crate::table::{self, Entry, Fields, TableError};
use crate::{Reader, WireError};

pub(crate) const KIND: u8 = b't';

impl Transactions {
    /// Continues with the entries of a table. Its decisions that are not complete are to be taken again.
    ///
    /// # Errors
    /// An entry is of another version, or malformed.
    pub fn load(entries: &[Entry]) -> Result<Self, TableError> {
        let mut transactions = Self::default();
        for entry in entries {
            if let Fields { kind: KIND, name, mut value, .. } = table::read(entry)? {
                transactions.insert(name, read(&mut value)?);
                if !value.rest().is_empty() {
                    transactions.incomplete_until = transactions.incomplete_until.max(value.i64()? as u64);
                }
            }
        }
        Ok(transactions)
    }
}

pub(super) fn entry(name: &str, registration: &Registration, incomplete_until: u64) -> Entry {
    (table::key(KIND, name).into_bytes(), write(registration, incomplete_until))
}

pub(super) fn deletion(name: &str) -> Entry {
    (table::key(KIND, name).into_bytes(), Vec::new())
}

fn write(known: &Registration, incomplete_until: u64) -> Vec<u8> {
    let Registration {
        latest,
        previous,
        former_id,
        timeout_ms,
        phase,
        since,
        began,
        participants,
        is_reused,
    } = known;
    let phase = phase.number() as i8;
    let (previous_id, previous_epoch) = previous.map_or((-1, -1), |it| (it.id as i64, it.epoch as i16));
    table::value(|value| {
        value.i64(latest.producer.id as i64).i16(latest.producer.epoch as i16).i64(latest.serial as i64);
        value.i64(previous_id).i16(previous_epoch).i32(*timeout_ms as i32).i8(phase).i64(*since as i64);
        value.array(participants, |value, participant| match participant {
            Participant::Stream(name) => _ = value.bool(false).string(name),
            Participant::Group(name) => _ = value.bool(true).string(name),
        });
        value.i64(began.map_or(-1, |it| it as i64)).i64(former_id.map_or(-1, |it| it as i64));
        if *is_reused || incomplete_until > 0 {
            value.bool(*is_reused).i64(incomplete_until as i64);
        }
        value
    })
}

fn read(value: &mut Reader<'_>) -> Result<Registration, TableError> {
    let producer = Producer::read(value)?.ok_or(WireError::Null)?;
    let mut known = Registration {
        latest: Transaction { producer, serial: value.i64()? as u64 },
        previous: Producer::read(value)?,
        timeout_ms: value.i32()? as u32,
        phase: match value.i8()? {
            0 => Phase::Empty,
            1 => Phase::Ongoing,
            phase @ (2 | 3) => Phase::Decided { is_commit: phase == 3 },
            phase @ (4 | 5) => Phase::Complete { is_commit: phase == 5 },
            other => return Err(TableError::Kind(other)),
        },
        since: value.i64()?.max(0) as u64,
        participants: value.array(read_participant)?.into_iter().collect(),
        began: None,
        former_id: None,
        is_reused: false,
    };
    if value.rest().is_empty() {
        known.began = (known.phase == Phase::Ongoing).then_some(known.since);
    } else {
        (known.began, known.former_id) = (value.i64()?.try_into().ok(), value.i64()?.try_into().ok());
    }
    known.is_reused = !value.rest().is_empty() && value.bool()?;
    Ok(known)
}

fn read_participant(value: &mut Reader<'_>) -> Result<Participant, WireError> {
    let kind = if value.bool()? { Participant::Group } else { Participant::Stream };
    Ok(kind(value.string()?.to_owned()))
}

impl Producer {
    /// Reads an id and an epoch, as requests have them too. Returns none if one of them is negative.
    pub fn read(fields: &mut Reader<'_>) -> Result<Option<Self>, WireError> {
        let (id, epoch) = (fields.i64()?.try_into().ok(), fields.i16()?.try_into().ok());
        Ok(id.zip(epoch).map(|(id, epoch)| Self { id, epoch }))
    }
}
