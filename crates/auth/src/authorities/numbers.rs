//! Numbers of users, which stand for them in records of messages.
//!
//! A number is reused only after all others were assigned, and never while a user has it: messages of a deleted user
//! must not count for the quota of a new one.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU16, Ordering};

use posthouse_model::limits::UserLimits;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;

use super::{AuthError, Authorities, Entry};
use crate::users::{AuthChange, User};

/// The number that was assigned last.
#[derive(Debug, Default)]
pub(super) struct Numbers(AtomicU16);

impl Numbers {
    /// Records that a user has, or had, this number.
    pub(super) fn note(&self, number: UserNumber) {
        self.0.fetch_max(number.0, Ordering::Relaxed);
    }

    /// Assigns the next number that none of these users has, or [`UserNumber::NONE`] when all are in use. Called with
    /// the users locked.
    pub(super) fn next(&self, users: &BTreeMap<Name, Entry>) -> UserNumber {
        let last = self.0.load(Ordering::Relaxed);
        let next = match last.checked_add(1) {
            Some(next) => UserNumber(next),
            None => {
                let taken: HashSet<u16> = users.values().map(|entry| entry.user.number.0).collect();
                let free = (1..=u16::MAX).find(|number| !taken.contains(number));
                return free.map_or(UserNumber::NONE, UserNumber);
            }
        };
        self.0.store(next.0, Ordering::Relaxed);
        next
    }
}

/// Refuses limits on stored bytes for a user without a number, because they could not be enforced.
pub(super) fn check_number(name: &str, number: UserNumber, limits: &UserLimits) -> Result<(), AuthError> {
    match limits.stored_bytes() {
        Some(_) if number == UserNumber::NONE => Err(AuthError::NoNumber(name.to_owned())),
        _ => Ok(()),
    }
}

impl Authorities {
    /// Adds or replaces a user from imported definitions. A new user gets a number, an existing one keeps it.
    ///
    /// # Errors
    /// When no number is left, and a limit needs one.
    pub fn put_user(&self, mut user: User) -> Result<Vec<AuthChange>, AuthError> {
        let mut users = self.users.write();
        user.number = match users.get(&user.name) {
            Some(entry) => entry.user.number,
            None => self.numbers.next(&users),
        };
        check_number(&user.name, user.number, &user.limits)?;
        let known = users.remove(&user.name);
        let (permissions, topics) = known.map(|entry| (entry.permissions, entry.topics)).unwrap_or_default();
        users.insert(user.name.clone(), Entry { permissions, topics, ..Entry::new(user.clone()) });
        self.changed();
        Ok(vec![AuthChange::PutUser(user)])
    }

    /// Assigns numbers to users who were stored without one. Called when all users are restored; `highest` is the
    /// highest number in any message.
    pub fn number_users(&self, highest: UserNumber) -> Vec<AuthChange> {
        let mut users = self.users.write();
        self.numbers.note(highest);
        let nobody = |entry: &&Entry| entry.user.number == UserNumber::NONE;
        let names: Vec<Name> = users.values().filter(nobody).map(|entry| entry.user.name.clone()).collect();
        let mut changes = Vec::new();
        for name in names {
            let number = self.numbers.next(&users);
            let Some(entry) = users.get_mut(&name).filter(|_| number != UserNumber::NONE) else { continue };
            entry.renumber(number);
            changes.push(AuthChange::PutUser(entry.user.clone()));
        }
        self.changed();
        changes
    }
}
