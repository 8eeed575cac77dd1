//! Modern groups as entries of a [table](crate::table), version 1. Release 0.3 does not know these kinds.
//!
//! ```text
//! key                               value
//! 'C' group                         epoch i32, assignment epoch i32, emptied at i64
//! 'L' group, list i16               [topic]
//! 'M' group, member id              number i16, epoch i32, previous epoch i32, progress i8, named list i16,
//!                                   matched list i16, instance id or null, rack or null, client id, host, pattern,
//!                                   assignor or null, rebalance timeout i32, [protocol, metadata],
//!                                   and if there is a protocol: session timeout i32
//! 'P' group, topic, partition i32   target i16 or 0, owner i16 or 0, and if there is one: since i32, is revoking i8
//! 'T' group, topic                  id, partitions i32
//! ```
//!
//! Every change is stored, so a new coordinator continues in the middle of a rebalance.

use std::collections::BTreeSet;

use super::partitions::{Owner, Slot};
use super::subscriptions::{ListNumber, Subscription};
use super::{Assignor, Classic, ModernGroup, ModernMember, Profile, Progress, Session, TopicShape};
use crate::groups::stored::{read_protocols, read_time, write_protocols};
use crate::groups::{Settings, Step};
use crate::table::{self, Fields, TableError};
use crate::{Reader, WireError, Writer};

const GROUP: u8 = b'C';
const LIST: u8 = b'L';
const MEMBER: u8 = b'M';
const PARTITION: u8 = b'P';
const TOPIC: u8 = b'T';

impl ModernGroup {
    pub(in crate::groups) fn read(
        &mut self,
        Fields { kind, mut key, mut value, .. }: Fields<'_>,
    ) -> Result<(), TableError> {
        match kind {
            GROUP => {
                (self.epoch, self.assignment_epoch) = (value.i32()?, value.i32()?);
                self.emptied_at = read_time(&mut value)?.unwrap_or(0);
            }
            LIST => {
                let topics = value.array(Reader::string)?.into_iter().map(str::to_owned);
                self.lists.0.insert(key.i16()? as u16, topics.collect());
            }
            MEMBER => _ = self.members.insert(key.string()?.to_owned(), read_member(&mut value)?),
            PARTITION => {
                let target = Some(value.i16()? as u16).filter(|member| *member != 0);
                let owner = match value.i16()? as u16 {
                    0 => None,
                    member => Some(Owner { member, since: value.i32()?, is_revoking: value.bool()? }),
                };
                let topic = self.partitions.0.entry(key.string()?.to_owned()).or_default();
                topic.slots.insert(key.i32()?, Slot { target, owner });
            }
            TOPIC => {
                let shape = TopicShape { id: value.uuid()?, partitions: value.i32()?.max(0) };
                self.partitions.0.entry(key.string()?.to_owned()).or_default().shape = shape;
            }
            other => return Err(TableError::Kind(other as i8)),
        }
        Ok(())
    }

    /// Starts the timers of a group that has been read.
    pub(in crate::groups) fn resume(&mut self, settings: Settings, now: u64) {
        for member in self.members.values_mut() {
            member.renew(settings, now);
            if member.progress == Progress::Revoking {
                member.start_rebalance_timer(now);
            }
        }
    }
}

/// Stores a value, or deletes its key.
fn put<T>(
    step: &mut Step<'_>,
    kind: u8,
    write_key: impl FnOnce(&mut Writer) -> &mut Writer,
    value: Option<T>,
    write: impl FnOnce(&mut Writer, T) -> &mut Writer,
) {
    let mut key = table::key(kind, step.group);
    write_key(&mut key);
    let value = value.map(|value| table::value(|writer| write(writer, value)));
    step.effects.changes.push((key.into_bytes(), value.unwrap_or_default()));
}

pub(in crate::groups) fn put_group(step: &mut Step<'_>, group: Option<&ModernGroup>) {
    put(
        step,
        GROUP,
        |key| key,
        group,
        |value, it| value.i32(it.epoch).i32(it.assignment_epoch).i64(it.emptied_at as i64),
    );
}

pub(super) fn put_list(step: &mut Step<'_>, number: ListNumber, topics: Option<&BTreeSet<String>>) {
    put(
        step,
        LIST,
        |key| key.i16(number as i16),
        topics,
        |value, all| value.array(all, |value, it| _ = value.string(it)),
    );
}

pub(super) fn put_topic(step: &mut Step<'_>, name: &str, shape: Option<TopicShape>) {
    put(step, TOPIC, |key| key.string(name), shape, |value, it| value.uuid(it.id).i32(it.partitions));
}

pub(super) fn put_slot(step: &mut Step<'_>, topic: &str, index: i32, slot: Slot) {
    let slot = Some(slot).filter(|slot| *slot != Slot::default());
    put(step, PARTITION, |key| key.string(topic).i32(index), slot, write_slot);
}

pub(super) fn put_member(step: &mut Step<'_>, id: &str, member: Option<&ModernMember>) {
    put(step, MEMBER, |key| key.string(id), member, write_member);
}

fn write_slot(value: &mut Writer, slot: Slot) -> &mut Writer {
    value.i16(slot.target.unwrap_or(0) as i16);
    match slot.owner {
        Some(owner) => value.i16(owner.member as i16).i32(owner.since).bool(owner.is_revoking),
        None => value.i16(0),
    }
}

fn write_member<'a>(value: &'a mut Writer, member: &ModernMember) -> &'a mut Writer {
    let ModernMember { profile, subscription, .. } = member;
    value.i16(member.number as i16).i32(member.epoch).i32(member.previous_epoch).i8(member.progress as i8);
    value.i16(subscription.named as i16).i16(subscription.matched as i16);
    value.nullable_string(profile.instance_id.as_deref()).nullable_string(profile.rack.as_deref());
    value.string(&profile.client_id).string(&profile.host).string(&profile.pattern);
    value.nullable_string(profile.assignor.map(Assignor::name)).i32(profile.rebalance_timeout_ms as i32);
    match &profile.classic {
        Some(classic) => write_protocols(value, &classic.protocols).i32(classic.session_timeout_ms as i32),
        None => write_protocols(value, &[]),
    }
}

fn read_member(value: &mut Reader<'_>) -> Result<ModernMember, TableError> {
    Ok(ModernMember {
        number: value.i16()? as u16,
        epoch: value.i32()?,
        previous_epoch: value.i32()?,
        progress: match value.i8()? {
            0 => Progress::Complete,
            1 => Progress::Revoking,
            2 => Progress::Waiting,
            other => return Err(TableError::Kind(other)),
        },
        subscription: Subscription { named: value.i16()? as u16, matched: value.i16()? as u16 },
        profile: read_profile(value)?,
        session: Session::default(),
    })
}

fn read_profile(value: &mut Reader<'_>) -> Result<Profile, WireError> {
    Ok(Profile {
        instance_id: value.nullable_string()?.map(str::to_owned),
        rack: value.nullable_string()?.map(str::to_owned),
        client_id: value.string()?.to_owned(),
        host: value.string()?.to_owned(),
        pattern: value.string()?.to_owned(),
        assignor: value.nullable_string()?.and_then(Assignor::named),
        rebalance_timeout_ms: value.i32()? as u32,
        classic: match read_protocols(value)? {
            protocols if protocols.is_empty() => None,
            protocols => Some(Classic { protocols, session_timeout_ms: value.i32()? as u32 }),
        },
    })
}
