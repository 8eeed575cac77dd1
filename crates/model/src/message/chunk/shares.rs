//! The publishers of the bytes in a run of records, for quotas of stored bytes.
//!
//! Every record has the number of its user ([`UserNumber`]) beside its time. A run of one user's messages, the usual
//! case, costs no more than that number.

use std::fmt;

/// A user's number: small, and not reused while others are free.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct UserNumber(pub u16);

impl UserNumber {
    /// The broker itself, and users who published before they had numbers. It counts for no quota.
    pub const NONE: Self = Self(0);
}

impl fmt::Display for UserNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One user's part of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Share {
    /// The user.
    pub user: UserNumber,
    /// Bytes of records, at the time when the run was made.
    pub bytes: u32,
}

/// The users' parts of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Shares {
    /// All of it is one user's.
    One(UserNumber),
    /// The shares of several users, in ascending order, each user once.
    Several(Box<[Share]>),
}

impl Default for Shares {
    fn default() -> Self {
        Self::One(UserNumber::NONE)
    }
}

impl Shares {
    /// Makes shares from a list that [`add`] filled.
    pub fn of(list: &[Share]) -> Self {
        match list {
            [] => Self::default(),
            [only] => Self::One(only.user),
            several => Self::Several(several.into()),
        }
    }

    /// Divides the bytes that the run takes now: fewer than when it was made, once some of its messages are left out.
    pub fn divide(&self, bytes: u64, mut to: impl FnMut(UserNumber, u64)) {
        match self {
            Self::One(user) => to(*user, bytes),
            Self::Several(list) => {
                let made_of: u64 = list.iter().map(|share| u64::from(share.bytes)).sum();
                for share in list {
                    let part = u128::from(bytes) * u128::from(share.bytes) / u128::from(made_of.max(1));
                    to(share.user, part as u64);
                }
            }
        }
    }

    /// Returns the bytes of memory it takes beside itself.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::One(_) => 0,
            Self::Several(list) => size_of_val(&**list),
        }
    }
}

/// Adds to a user's share, in a list in ascending order.
pub fn add(list: &mut Vec<Share>, user: UserNumber, bytes: u32) {
    match list.binary_search_by_key(&user, |share| share.user) {
        Ok(at) => list[at].bytes = list[at].bytes.saturating_add(bytes),
        Err(at) => list.insert(at, Share { user, bytes }),
    }
}

/// Returns the shares of two runs together, of which the first has `bytes.0` bytes and the second `bytes.1`.
pub fn joined(first: &Shares, second: &Shares, bytes: (u32, u32)) -> Shares {
    if let (Shares::One(one), Shares::One(other)) = (first, second)
        && one == other
    {
        return first.clone();
    }
    let mut list = Vec::new();
    for (shares, bytes) in [(first, bytes.0), (second, bytes.1)] {
        // Not more than `bytes`, which are 32 bits.
        shares.divide(bytes.into(), |user, part| add(&mut list, user, part as u32));
    }
    Shares::of(&list)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divided(shares: &Shares, bytes: u64) -> Vec<(u16, u64)> {
        let mut parts = Vec::new();
        shares.divide(bytes, |user, part| parts.push((user.0, part)));
        parts
    }

    #[test]
    fn bytes_of_a_run_are_divided_by_the_recorded_shares() {
        let mut list = Vec::new();
        assert_eq!(Shares::of(&list), Shares::One(UserNumber::NONE));
        add(&mut list, UserNumber(7), 100);
        add(&mut list, UserNumber(7), 200);
        assert_eq!(divided(&Shares::of(&list), 55), [(7, 55)]);
        add(&mut list, UserNumber(2), 100);
        assert_eq!(divided(&Shares::of(&list), 400), [(2, 100), (7, 300)]);
        // Half of it was omitted when it was written again.
        assert_eq!(divided(&Shares::of(&list), 200), [(2, 50), (7, 150)]);
        assert_eq!(Shares::of(&list).memory_bytes(), 16);
    }

    #[test]
    fn runs_are_joined() {
        let (one, other) = (Shares::One(UserNumber(1)), Shares::One(UserNumber(2)));
        assert_eq!(joined(&one, &one, (5, 6)), one);
        let both = joined(&one, &other, (5, 6));
        assert_eq!(divided(&both, 11), [(1, 5), (2, 6)]);
        assert_eq!(divided(&joined(&both, &other, (11, 4)), 15), [(1, 5), (2, 10)]);
    }

    #[test]
    fn users_without_bytes_have_no_share() {
        let list = [Share { user: UserNumber(1), bytes: 0 }, Share { user: UserNumber(2), bytes: 0 }];
        assert_eq!(divided(&Shares::Several(list.into()), 9), [(1, 0), (2, 0)]);
    }
}
