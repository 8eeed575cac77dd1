//! Numbers of users, which stand for them in records of messages.
//!
//! A number is reused only after all others were assigned, and never while a user has it: messages of a deleted user
//! must not count for the quota of a new one, nor be published in the name of a new one.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::limits::UserLimits;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;

use super::{AuthError, Authorities, Entry, Identity};
use crate::users::{AuthChange, User};

/// How many numbers were assigned or passed over. The numbers begin again at 1 after the highest.
#[derive(Debug, Default)]
pub(super) struct Numbers(AtomicU64);

impl Numbers {
    /// Records that a user has, or had, this number.
    pub(super) fn note(&self, number: UserNumber) {
        self.0.fetch_max(number.0.into(), Ordering::Relaxed);
    }

    /// Assigns the next number that none of these users has, or [`UserNumber::NONE`] when all are in use. Called with
    /// the users locked.
    pub(super) fn next(&self, users: &BTreeMap<Name, Entry>) -> UserNumber {
        let Some(used) = self.pass_taken(users) else { return UserNumber::NONE };
        self.0.fetch_max(used + 1, Ordering::Relaxed);
        Self::after(used)
    }

    /// Passes over the next numbers while users have them, and returns the new count. None if no number is free.
    fn pass_taken(&self, users: &BTreeMap<Name, Entry>) -> Option<u64> {
        let (used, round) = (self.0.load(Ordering::Relaxed), u64::from(u16::MAX));
        if used < round {
            return Some(used);
        }
        let taken: HashSet<UserNumber> = users.values().map(|entry| entry.user.number).collect();
        let used = (used..used.saturating_add(round)).find(|&used| !taken.contains(&Self::after(used)))?;
        self.0.fetch_max(used, Ordering::Relaxed);
        Some(used)
    }

    fn after(used: u64) -> UserNumber {
        UserNumber((used % u64::from(u16::MAX)) as u16 + 1)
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
    /// Returns how many numbers are used up, including those that other nodes have assigned to the present users.
    pub fn used_numbers(&self) -> u64 {
        self.numbers.pass_taken(&self.users.read()).unwrap_or(0)
    }

    /// Takes over an earlier result of [`Self::used_numbers`], or that of another node.
    pub fn note_used_numbers(&self, count: u64) {
        self.numbers.0.fetch_max(count, Ordering::Relaxed);
    }

    /// Returns whether the user who had this name and number is deleted, even if a new user has the name.
    pub fn is_deleted(&self, name: &str, number: UserNumber) -> bool {
        self.identity(name).is_none_or(|user| number != UserNumber::NONE && user.number != number)
    }

    /// Returns the numbers of the users who exist.
    pub fn present_numbers(&self) -> HashSet<UserNumber> {
        self.users.read().values().map(|entry| entry.user.number).collect()
    }

    /// Returns whether nobody else can publish with this user's number. A namesake of another backend does, and two
    /// nodes may assign the same number at the same moment.
    pub fn is_alone_with_number(&self, user: &Identity) -> bool {
        let has_namesakes = self.settings.tokens.is_some() || self.settings.providers.has_servers();
        let shares = |entry: &Entry| entry.user.number == user.number && entry.user.name != user.user;
        !has_namesakes && !self.users.read().values().any(shares)
    }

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
