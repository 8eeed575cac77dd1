//! Follows the changes of a coordinator's table, and tells which of them are the work of a transaction.

use std::collections::BTreeMap;

use super::stored::{OFFSET, PARTICIPATION, PENDING_OFFSET, read_offset, read_partition, read_time};
use super::{Offset, Partition};
use crate::Reader;
use crate::copies::TransactionId;
use crate::table::{self, Entry, TableError};

/// What a transaction does with one change.
pub(crate) enum Action {
    /// It commits an offset later, unless it is aborted.
    Proposes(Offset),
    /// It ends in one group.
    Ends,
    Other,
}

#[derive(Default)]
pub(crate) struct History<'a> {
    /// The latest serial by group and producer.
    serials: BTreeMap<(&'a str, u64), u64>,
    /// The offsets of open transactions, as they are stored.
    pending: BTreeMap<&'a [u8], &'a [u8]>,
    /// Those of ended ones. A commit stores the same bytes as the group's offset.
    released: BTreeMap<(&'a str, Partition, &'a [u8]), TransactionId>,
}

impl<'a> History<'a> {
    /// Takes the next entry of the table, and after those its next change.
    pub(crate) fn follow(&mut self, entry: &'a Entry) -> Result<Option<(TransactionId, Action)>, TableError> {
        let (mut key, value) = (Reader::new(&entry.0, 0, false), &entry.1[..]);
        let (kind, group) = (key.i8()? as u8, key.string()?);
        Ok(match kind {
            PARTICIPATION if !value.is_empty() => {
                let (producer, mut fields) = (key.i64()? as u64, table::read(entry)?.value);
                let (_epoch, serial) = (fields.i16()?, fields.i64()? as u64);
                self.serials.insert((group, producer), serial);
                let action = read_time(&mut fields)?.map_or(Action::Other, |_| Action::Ends);
                Some((TransactionId { producer, serial }, action))
            }
            PENDING_OFFSET => {
                let (producer, partition) = (key.i64()? as u64, read_partition(&mut key)?);
                let Some(&serial) = self.serials.get(&(group, producer)) else { return Ok(None) };
                let id = TransactionId { producer, serial };
                if value.is_empty() {
                    let former = self.pending.remove(&entry.0[..]);
                    self.released.extend(former.map(|offset| ((group, partition, offset), id)));
                    return Ok(Some((id, Action::Other)));
                }
                self.pending.insert(&entry.0, value);
                Some((id, Action::Proposes(read_offset(&mut table::read(entry)?.value)?)))
            }
            OFFSET => {
                self.released.remove(&(group, read_partition(&mut key)?, value)).map(|id| (id, Action::Other))
            }
            _ => None,
        })
    }
}
