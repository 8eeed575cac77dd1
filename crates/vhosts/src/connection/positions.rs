//! Positions that a confirm or a reply may have to wait for.

use posthouse_model::ids::Lsn;
use posthouse_model::support::rare::Unchanged;

/// Positions in the log and one in the metadata store. The default is passed from the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Positions {
    /// Bytes of the log that are durable.
    pub lsn: Lsn,
    /// Bytes of the log that are written, durable or not.
    pub written: Lsn,
    /// Changes of the metadata store.
    pub meta: u64,
    /// Bytes of the log when changes were proposed to replication groups, which must be applied.
    pub proposed: Lsn,
    /// Batches of this session that leaders of replication groups must answer.
    pub handed: u64,
}

impl Unchanged for Positions {
    const UNCHANGED: &'static Self = &Self { lsn: 0, written: 0, meta: 0, proposed: 0, handed: 0 };
}

impl Positions {
    /// Whether all are at or below `passed`.
    #[inline]
    pub fn passed_by(self, passed: Self) -> bool {
        self.lsn <= passed.lsn
            && self.written <= passed.written
            && self.meta <= passed.meta
            && self.proposed <= passed.proposed
            && self.handed <= passed.handed
    }

    /// What is left to wait for once leaders have answered. None before that: their answers wake the session anyway.
    pub fn after_answers(self, passed: Self) -> Option<Self> {
        (self.handed <= passed.handed).then_some(Self { handed: 0, ..self })
    }

    /// The later of each.
    pub fn max(self, other: Self) -> Self {
        Self {
            lsn: self.lsn.max(other.lsn),
            written: self.written.max(other.written),
            meta: self.meta.max(other.meta),
            proposed: self.proposed.max(other.proposed),
            handed: self.handed.max(other.handed),
        }
    }
}

/// The position for which a session has requested a notification: one at a time, because the log, the replication
/// groups and the metadata store notify separately. When it is passed, the session requests the next one.
#[derive(Debug, Default)]
pub struct Awaited {
    lsn: Lsn,
    written: Lsn,
    meta: u64,
}

impl Awaited {
    /// Returns the position to request now on the way to `needs`; none when an earlier request suffices.
    pub fn next(&mut self, needs: Positions, passed: Positions) -> Option<Positions> {
        if needs.handed > passed.handed {
            // Responses from leaders wake the session anyway.
            return None;
        }
        if needs.proposed > passed.proposed {
            // Applied changes are on disk, and most of the log before them. An earlier request may be used up although
            // its position is not passed: another session has proposed at that position since.
            return Some(Positions { proposed: needs.proposed, ..Positions::default() });
        }
        let one = if needs.lsn > passed.lsn {
            Positions { lsn: needs.lsn, ..Positions::default() }
        } else if needs.written > passed.written {
            Positions { written: needs.written, ..Positions::default() }
        } else {
            Positions { meta: needs.meta, ..Positions::default() }
        };
        let earlier =
            Positions { lsn: self.lsn, written: self.written, meta: self.meta, ..Positions::default() };
        if !earlier.passed_by(passed) && earlier.passed_by(one) {
            return None;
        }
        *self = Self { lsn: one.lsn, written: one.written, meta: one.meta };
        Some(one)
    }
}

#[cfg(test)]
mod tests {
    use crate::connection::positions::*;

    fn at(lsn: Lsn, meta: u64) -> Positions {
        Positions { lsn, written: lsn, meta, ..Positions::default() }
    }

    fn one(lsn: Lsn, written: Lsn, meta: u64) -> Positions {
        Positions { lsn, written, meta, ..Positions::default() }
    }

    #[test]
    fn both_positions_are_requested_in_turn() {
        let mut awaited = Awaited::default();
        assert_eq!(awaited.next(at(10, 5), at(0, 0)), Some(one(10, 0, 0)));
        assert_eq!(awaited.next(at(10, 5), at(9, 0)), None, "asked for");
        assert_eq!(
            awaited.next(at(10, 5), at(10, 4)),
            Some(one(0, 0, 5)),
            "the log is there, the store is not"
        );
        assert_eq!(awaited.next(at(10, 5), at(10, 4)), None, "asked for");
    }

    #[test]
    fn applied_proposals_are_requested_first_and_every_time() {
        let (mut awaited, needs) = (Awaited::default(), Positions { proposed: 8, ..at(10, 5) });
        for passed in [at(0, 0), Positions { proposed: 7, ..at(10, 0) }] {
            assert_eq!(awaited.next(needs, passed), Some(Positions { proposed: 8, ..at(0, 0) }));
        }
        assert_eq!(awaited.next(needs, Positions { proposed: Lsn::MAX, ..at(10, 0) }), Some(one(0, 0, 5)));
        assert!(!needs.passed_by(at(10, 5)) && needs.passed_by(Positions { proposed: 8, ..at(10, 5) }));
    }

    #[test]
    fn an_earlier_position_is_enough_and_a_later_one_is_not() {
        let mut awaited = Awaited::default();
        assert_eq!(awaited.next(at(10, 0), at(0, 0)), Some(one(10, 0, 0)));
        assert_eq!(awaited.next(at(20, 9), at(0, 0)), None);
        assert_eq!(awaited.next(at(5, 0), at(0, 0)), Some(one(5, 0, 0)));
        assert_eq!(awaited.next(at(0, 3), at(0, 0)), Some(one(0, 0, 3)), "the log may not move at all");
        assert_eq!(awaited.next(one(0, 7, 3), at(5, 0)), Some(one(0, 7, 0)));
    }
}
