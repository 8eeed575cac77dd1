//! Groups as entries of a [table](crate::table), version 1.
//!
//! ```text
//! key                                      value
//! 'g' group                                generation i32, protocol type, protocol, leader, emptied at i64
//! 'm' group, member id                     instance id or null, client id, host, session timeout i32,
//!                                          rebalance timeout i32, [protocol, metadata], assignment
//! 'o' group, topic, partition i32          next i64, leader epoch i32, metadata, stream i64, committed at i64,
//!                                          expires at i64 or -1
//! 'p' group, producer i64                  epoch i16, serial i64, ended at i64 or -1
//! 'q' group, producer i64, topic, i32      an offset of the open transaction, as under 'o'
//! 's' group                                [value i32 or -1], in the order of the settings; unknown to release 0.3
//! ```
//!
//! Members are stored when a rebalance ends. A new coordinator continues with the last generation that had assignments,
//! and members that were in a later one join again. `modern/stored.rs` draws the entries of modern groups.

use super::membership::{Member, Membership, Protocol, State};
use super::offset_map::OffsetMap;
use super::offsets::{Offset, Participation, Partition};
use super::{Group, Groups, Settings, Step};
use crate::table::{self, Entry, Fields, TableError};
use crate::transactions::{self, Producer, Transaction};
use crate::{Reader, WireError, Writer};

const GROUP: u8 = b'g';
const MEMBER: u8 = b'm';
pub(super) const OFFSET: u8 = b'o';
pub(super) const PARTICIPATION: u8 = b'p';
pub(super) const PENDING_OFFSET: u8 = b'q';
const SETTINGS: u8 = b's';

impl Groups {
    /// Continues with the entries of a table, which are in the order of their keys. All sessions begin anew.
    ///
    /// # Errors
    /// An entry is of another version, or malformed.
    pub fn load(entries: &[Entry], now: u64) -> Result<Self, TableError> {
        let mut groups = Self::default();
        for entry in entries {
            let fields = table::read(entry)?;
            if fields.kind != transactions::KIND {
                groups.by_name.entry(fields.name.to_owned()).or_default().read(fields, now)?;
            }
        }
        for (name, group) in &mut groups.by_name {
            group.membership.resume(now);
            group.modern.iter_mut().for_each(|modern| modern.resume(group.settings, now));
            group.measure(name);
            groups.memory_bytes += group.memory_bytes;
            groups.bytes += group.bytes;
        }
        Ok(groups)
    }
}

impl Group {
    fn read(
        &mut self,
        Fields { kind, mut key, mut value, name }: Fields<'_>,
        now: u64,
    ) -> Result<(), TableError> {
        let (membership, offsets) = (&mut self.membership, &mut self.offsets);
        match kind {
            GROUP => {
                membership.generation = value.i32()?;
                membership.protocol_type = value.string()?.to_owned();
                membership.protocol = value.string()?.to_owned();
                membership.leader = value.string()?.to_owned();
                membership.emptied_at = read_time(&mut value)?.unwrap_or(0);
            }
            MEMBER => {
                let (id, mut member) = (key.string()?.to_owned(), read_member(&mut value)?);
                member.renew(now);
                membership.state = State::Stable;
                membership.stored_members.push(id.clone());
                membership.members.insert(id, member);
            }
            OFFSET => offsets.committed.insert(read_partition(&mut key)?, read_offset(&mut value)?),
            PARTICIPATION => {
                let producer = Producer { id: key.i64()? as u64, epoch: value.i16()? as u16 };
                let transaction = Transaction { producer, serial: value.i64()? as u64 };
                let (ended_at, pending) = (read_time(&mut value)?, OffsetMap::default());
                offsets
                    .transactions
                    .insert(producer.id, Participation { transaction, ended_at, offsets: pending });
            }
            PENDING_OFFSET => {
                let open = offsets.transactions.get_mut(&(key.i64()? as u64)).ok_or(WireError::Null)?;
                open.offsets.insert(read_partition(&mut key)?, read_offset(&mut value)?);
            }
            SETTINGS => {
                let values = self.settings.0.iter_mut().zip(value.array(Reader::i32)?);
                values.for_each(|(setting, value)| *setting = value.try_into().ok());
            }
            _ => self.modern.get_or_insert_default().read(Fields { kind, name, key, value })?,
        }
        Ok(())
    }
}

impl Membership {
    /// Stores the group with its present members.
    pub(super) fn store(&mut self, step: &mut Step<'_>) {
        let group = table::value(|value| {
            value.i32(self.generation).string(&self.protocol_type).string(&self.protocol);
            value.string(&self.leader).i64(self.emptied_at as i64)
        });
        step.effects.changes.push((table::key(GROUP, step.group).into_bytes(), group));
        let former = std::mem::replace(&mut self.stored_members, self.members.keys().cloned().collect());
        let gone = former.iter().filter(|id| !self.members.contains_key(*id)).map(|id| (id, Vec::new()));
        for (id, value) in gone.chain(self.members.iter().map(|(id, member)| (id, write_member(member)))) {
            let mut key = table::key(MEMBER, step.group);
            key.string(id);
            step.effects.changes.push((key.into_bytes(), value));
        }
    }

    /// Forgets a group without members.
    pub(super) fn erase(&mut self, step: &mut Step<'_>) {
        step.effects.changes.push((table::key(GROUP, step.group).into_bytes(), Vec::new()));
        *self = Self::default();
    }
}

fn write_member(member: &Member) -> Vec<u8> {
    table::value(|value| {
        value.nullable_string(member.instance_id.as_deref()).string(&member.client_id).string(&member.host);
        value.i32(member.session_timeout_ms as i32).i32(member.rebalance_timeout_ms as i32);
        write_protocols(value, &member.protocols).bytes(&member.assignment)
    })
}

fn read_member(value: &mut Reader<'_>) -> Result<Member, WireError> {
    Ok(Member {
        instance_id: value.nullable_string()?.map(str::to_owned),
        client_id: value.string()?.to_owned(),
        host: value.string()?.to_owned(),
        session_timeout_ms: value.i32()? as u32,
        rebalance_timeout_ms: value.i32()? as u32,
        protocols: read_protocols(value)?,
        assignment: value.bytes()?.to_vec(),
        ..Member::default()
    })
}

pub(super) fn write_protocols<'a>(value: &'a mut Writer, protocols: &[Protocol]) -> &'a mut Writer {
    value.array(protocols, |value, protocol| _ = value.string(&protocol.name).bytes(&protocol.metadata))
}

pub(super) fn read_protocols(value: &mut Reader<'_>) -> Result<Vec<Protocol>, WireError> {
    value.array(|value| Ok(Protocol { name: value.string()?.to_owned(), metadata: value.bytes()?.to_vec() }))
}

pub(super) fn put_settings(step: &mut Step<'_>, settings: Settings) {
    let numbers = settings.0.map(|value| value.map_or(-1, |value| value as i32));
    let value = (settings != Settings::default()).then(|| table::value(|value| value.numbers(&numbers)));
    step.effects.changes.push((table::key(SETTINGS, step.group).into_bytes(), value.unwrap_or_default()));
}

/// Stores or deletes a committed offset, or one in the transaction of a producer.
pub(super) fn put_offset(
    step: &mut Step<'_>,
    producer: Option<u64>,
    partition: &Partition,
    offset: Option<&Offset>,
) {
    let mut key = table::key(producer.map_or(OFFSET, |_| PENDING_OFFSET), step.group);
    if let Some(id) = producer {
        key.i64(id as i64);
    }
    key.string(&partition.topic).i32(partition.index);
    let value = offset.map(|offset| {
        table::value(|value| {
            value
                .i64(offset.next)
                .i32(offset.leader_epoch)
                .string(&offset.metadata)
                .i64(offset.stream as i64);
            value.i64(offset.committed_at as i64).i64(offset.expires_at.map_or(-1, |time| time as i64))
        })
    });
    step.effects.changes.push((key.into_bytes(), value.unwrap_or_default()));
}

pub(super) fn read_partition(key: &mut Reader<'_>) -> Result<Partition, WireError> {
    Ok(Partition { topic: key.string()?.to_owned(), index: key.i32()? })
}

pub(super) fn read_offset(value: &mut Reader<'_>) -> Result<Offset, WireError> {
    Ok(Offset {
        next: value.i64()?,
        leader_epoch: value.i32()?,
        metadata: value.string()?.to_owned(),
        stream: value.i64()? as u64,
        committed_at: read_time(value)?.unwrap_or(0),
        expires_at: read_time(value)?,
    })
}

pub(super) fn put_participation(step: &mut Step<'_>, producer: u64, latest: Option<&Participation>) {
    let mut key = table::key(PARTICIPATION, step.group);
    key.i64(producer as i64);
    let value = latest.map(|Participation { transaction, ended_at, .. }| {
        table::value(|value| {
            value.i16(transaction.producer.epoch as i16).i64(transaction.serial as i64);
            value.i64(ended_at.map_or(-1, |time| time as i64))
        })
    });
    step.effects.changes.push((key.into_bytes(), value.unwrap_or_default()));
}

pub(super) fn read_time(value: &mut Reader<'_>) -> Result<Option<u64>, WireError> {
    Ok(value.i64()?.try_into().ok())
}
