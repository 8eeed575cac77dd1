//! All users and permissions of a broker, in memory.
//!
//! Reads hold a shared lock briefly; nothing slow happens under a lock. Every change raises
//! [`Authorities::generation`], by which sessions notice that their [`Access`] may be stale, and is returned to be
//! written to the metadata store.
//!
//! A login by password costs one Argon2id computation (tens of milliseconds, 19 MiB): try
//! [`Authorities::authenticate_cached`] first and call [`Authorities::authenticate`] on a blocking thread, few at
//! a time. A refusal costs the same whether the user exists, has a password or not.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::errors::{BrokerError, Permission};
use posthouse_model::limits::UserLimits;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;
use posthouse_model::sync::{Mutex, RwLock};
use posthouse_model::text::pattern::Pattern;

use crate::grant::Grant;
use crate::mechanism::Protocols;
use crate::password::{HashCost, PasswordError, PasswordHash};
use crate::permissions::{Access, Granted, InvalidPattern, Permissions};
use crate::providers::Backend;
use crate::providers::Providers;
use crate::tokens::Verifier;
use crate::topics::Topics;
use crate::users::{AuthChange, PermissionRecord, TopicPermissionRecord, User};
use crate::verified::VerifiedLogins;

pub use logins::Refusal;
use numbers::{Numbers, check_number};
pub use topic_permissions::check_topic_patterns;
use topic_permissions::delete_topic;

mod logins;
mod numbers;
mod pairs;
mod tokens;
mod topic_permissions;

/// The user every new broker has, its password, and its tag.
const DEFAULT_USER: &str = "guest";

/// Settings of logins.
#[derive(Clone, Debug)]
pub struct AuthSettings {
    /// Users that may log in from this machine only.
    pub loopback_users: Vec<String>,
    /// The user that ANONYMOUS logs in as; `None` refuses it.
    pub anonymous_user: Option<String>,
    /// If given, ANONYMOUS succeeds only while this is that user's password.
    pub anonymous_password: Option<String>,
    /// The cost of hashing a new password.
    pub hash_cost: HashCost,
    /// Whether users may log in by SCRAM, and new passwords get keys for that.
    pub scram: bool,
    /// Verifies tokens; `None` refuses them.
    pub tokens: Option<Arc<Verifier>>,
    /// Who verifies logins.
    pub providers: Providers,
    /// The protocols whose clients may log in by a password.
    pub password_logins: Protocols,
    /// The protocols whose clients may log in by a certificate.
    pub certificate_logins: Protocols,
    /// The minimum length of a new password, in bytes.
    pub password_min_length: usize,
    /// A regular expression that a new password must match.
    pub password_pattern: Option<String>,
}

impl AuthSettings {
    /// Checks a new password.
    ///
    /// # Errors
    /// It is too short, or does not match the pattern.
    pub fn check_password_rules(&self, password: &[u8]) -> Result<(), PasswordError> {
        if password.len() < self.password_min_length {
            return Err(PasswordError::TooShort(self.password_min_length));
        }
        let text = String::from_utf8_lossy(password);
        let matches =
            |pattern: &str| Pattern::new(pattern).is_ok_and(|it| it.matches(&text).unwrap_or(false));
        if self.password_pattern.as_deref().is_none_or(matches) {
            Ok(())
        } else {
            Err(PasswordError::NoMatch)
        }
    }

    /// Hashes a new password. Takes as long as a login: call it on a blocking thread.
    ///
    /// # Errors
    /// It is blank or breaks a rule, or the system has no random numbers.
    pub fn hash(&self, password: &[u8]) -> Result<PasswordHash, PasswordError> {
        self.check_password_rules(password)?;
        match self.scram {
            true => PasswordHash::with_scram_key(password, self.hash_cost),
            false => PasswordHash::new(password, self.hash_cost),
        }
    }
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self {
            loopback_users: vec![DEFAULT_USER.to_owned()],
            anonymous_user: Some(DEFAULT_USER.to_owned()),
            anonymous_password: None,
            hash_cost: HashCost::default(),
            scram: false,
            tokens: None,
            providers: Providers::default(),
            password_logins: Protocols::default(),
            certificate_logins: Protocols::default(),
            password_min_length: 0,
            password_pattern: None,
        }
    }
}

/// A logged-in user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The user.
    pub user: Name,
    /// The user's tags.
    pub tags: Vec<String>,
    /// The user's number in records of messages.
    pub number: UserNumber,
    /// What a token or a server says of the user; none if the broker has both authenticated and authorized it.
    pub grant: Option<Arc<Grant>>,
}

impl Identity {
    /// Returns whether the user has this tag.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|known| known == tag)
    }

    /// Returns the backend to which the user's name belongs.
    pub fn backend(&self) -> Backend {
        self.grant
            .as_deref()
            .filter(|grant| !grant.is_of_stored_user())
            .map_or(Backend::Internal, Grant::authn)
    }

    /// Returns the backend that has authenticated the user.
    pub fn authn(&self) -> Backend {
        self.grant.as_deref().map_or(Backend::Internal, Grant::authn)
    }

    /// Returns the backend that gives the permissions.
    pub fn authz(&self) -> Backend {
        self.grant.as_ref().map_or(Backend::Internal, |grant| grant.backend)
    }
}

/// Why a change was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthError {
    /// The user does not exist.
    #[error("user '{0}' does not exist")]
    NoSuchUser(String),
    /// The user exists already.
    #[error("user '{0}' already exists")]
    UserExists(String),
    /// No user number is left, so the user's stored messages cannot be accounted.
    #[error(
        "user '{0}' cannot have the limit max-stored-bytes: expected at most {max} users, got more",
        max = u16::MAX
    )]
    NoNumber(String),
    /// A name is empty or too long.
    #[error("expected a name of 1 to 255 bytes, got {0}")]
    InvalidName(usize),
    /// The password cannot be used.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// A pattern is no regular expression.
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
}

/// Whether a session's permissions have changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// Nothing changed.
    Unchanged,
    /// Something may have changed; the session checks with the new permissions from now on.
    Changed,
    /// The user is gone or has no permissions in the virtual host any more; every check is refused from now on.
    Revoked,
}

/// The registry of users and permissions.
pub struct Authorities {
    settings: AuthSettings,
    generation: AtomicU64,
    users: RwLock<BTreeMap<Name, Entry>>,
    numbers: Numbers,
    verified: Mutex<VerifiedLogins>,
    prepared_names: Mutex<logins::PreparedNames>,
}

struct Entry {
    user: User,
    identity: Arc<Identity>,
    /// By virtual host.
    permissions: BTreeMap<Name, Arc<Permissions>>,
    /// By virtual host; none of them is empty.
    topics: BTreeMap<Name, Arc<Topics>>,
}

impl Entry {
    fn new(user: User) -> Self {
        let identity = Arc::new(identity_of(&user));
        Self { user, identity, permissions: BTreeMap::new(), topics: BTreeMap::new() }
    }

    fn renumber(&mut self, number: UserNumber) {
        self.user.number = number;
        self.identity = Arc::new(identity_of(&self.user));
    }
}

fn one_or_all<'a>(users: &'a BTreeMap<Name, Entry>, user: Option<&str>) -> impl Iterator<Item = &'a Entry> {
    let bound = user.map_or(Bound::Unbounded, Bound::Included);
    users.range::<str, _>((bound, bound)).map(|(_, entry)| entry)
}

impl Authorities {
    /// A registry without users.
    pub fn new(settings: AuthSettings) -> Self {
        Self {
            settings,
            generation: AtomicU64::new(0),
            users: RwLock::default(),
            numbers: Numbers::default(),
            verified: Mutex::new(VerifiedLogins::new()),
            prepared_names: Mutex::default(),
        }
    }

    /// How passwords are hashed and users log in.
    pub fn settings(&self) -> &AuthSettings {
        &self.settings
    }

    /// Rises with every change.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Adds a user without tags and permissions. Hashes the password, if any: call it on a blocking thread.
    pub fn add_user(&self, name: &str, password: &[u8]) -> Result<Vec<AuthChange>, AuthError> {
        if self.users.read().contains_key(name) {
            return Err(AuthError::UserExists(name.to_owned()));
        }
        let password = (!password.is_empty()).then(|| self.settings.hash(password)).transpose()?;
        self.add_user_with(name, password)
    }

    /// Adds a user whose password was hashed before, or who has none.
    pub fn add_user_with(
        &self,
        name: &str,
        password: Option<PasswordHash>,
    ) -> Result<Vec<AuthChange>, AuthError> {
        let name = checked_name(name)?;
        let mut users = self.users.write();
        if users.contains_key(&name) {
            return Err(AuthError::UserExists(name.to_string()));
        }
        let user = User {
            name: name.clone(),
            password,
            tags: Vec::new(),
            limits: UserLimits::default(),
            number: self.numbers.next(&users),
        };
        users.insert(name, Entry::new(user.clone()));
        self.changed();
        Ok(vec![AuthChange::PutUser(user)])
    }

    /// Deletes a user and their permissions.
    pub fn delete_user(&self, name: &str) -> Result<Vec<AuthChange>, AuthError> {
        let mut users = self.users.write();
        let (user, entry) = users.remove_entry(name).ok_or_else(|| AuthError::NoSuchUser(name.to_owned()))?;
        self.changed();
        let gone = entry.permissions.into_keys();
        let mut changes: Vec<_> =
            gone.map(|vhost| AuthChange::DeletePermissions { user: user.clone(), vhost }).collect();
        for (vhost, topics) in &entry.topics {
            changes.extend(topics.keys().map(|exchange| delete_topic(&user, vhost, exchange)));
        }
        changes.push(AuthChange::DeleteUser(user));
        Ok(changes)
    }

    /// Gives a user another password. Hashes it: call it on a blocking thread.
    pub fn change_password(&self, name: &str, password: &[u8]) -> Result<Vec<AuthChange>, AuthError> {
        if !self.users.read().contains_key(name) {
            return Err(AuthError::NoSuchUser(name.to_owned()));
        }
        let hash = self.settings.hash(password)?;
        self.update_user(name, |user| user.password = Some(hash))
    }

    /// Gives a user a password that was hashed before, or none.
    pub fn set_password(
        &self,
        name: &str,
        password: Option<PasswordHash>,
    ) -> Result<Vec<AuthChange>, AuthError> {
        self.update_user(name, |user| user.password = password)
    }

    /// Removes a user's password, so that logins by password are refused.
    pub fn clear_password(&self, name: &str) -> Result<Vec<AuthChange>, AuthError> {
        self.update_user(name, |user| user.password = None)
    }

    /// Replaces a user's tags.
    pub fn set_user_tags(&self, name: &str, tags: Vec<String>) -> Result<Vec<AuthChange>, AuthError> {
        self.update_user(name, |user| user.tags = tags)
    }

    /// Replaces a user's permissions in a virtual host, which the caller knows to exist.
    pub fn set_permissions(
        &self,
        user: &str,
        vhost: &str,
        configure: &str,
        write: &str,
        read: &str,
    ) -> Result<Vec<AuthChange>, AuthError> {
        let vhost = checked_name(vhost)?;
        let permissions = Arc::new(Permissions::new(configure, write, read)?);
        let mut users = self.users.write();
        let entry = users.get_mut(user).ok_or_else(|| AuthError::NoSuchUser(user.to_owned()))?;
        let record = permission_record(&entry.user.name, &vhost, &permissions);
        entry.permissions.insert(vhost, permissions);
        self.changed();
        Ok(vec![AuthChange::PutPermissions(record)])
    }

    /// Removes a user's permissions in a virtual host; missing ones are no error.
    pub fn clear_permissions(&self, user: &str, vhost: &str) -> Result<Vec<AuthChange>, AuthError> {
        let mut users = self.users.write();
        let entry = users.get_mut(user).ok_or_else(|| AuthError::NoSuchUser(user.to_owned()))?;
        let Some((vhost, _)) = entry.permissions.remove_entry(vhost) else { return Ok(Vec::new()) };
        self.changed();
        Ok(vec![AuthChange::DeletePermissions { user: entry.user.name.clone(), vhost }])
    }

    /// Replaces a user's limits.
    pub fn set_user_limits(&self, name: &str, limits: UserLimits) -> Result<Vec<AuthChange>, AuthError> {
        if let Some(identity) = self.identity(name) {
            check_number(name, identity.number, &limits)?;
        }
        self.update_user(name, |user| user.limits = limits)
    }

    /// Returns a user's limits; `None` when there is no such user (any more).
    pub fn user_limits(&self, name: &str) -> Option<UserLimits> {
        self.users.read().get(name).map(|entry| entry.user.limits.clone())
    }

    /// Users with a limit on their stored bytes, and that limit.
    pub fn stored_limits(&self) -> Vec<(Arc<Identity>, u64)> {
        let users = self.users.read();
        let limited = |entry: &Entry| Some((entry.identity.clone(), entry.user.limits.stored_bytes()?));
        users.values().filter_map(limited).collect()
    }

    /// Removes all permissions in a virtual host that is deleted.
    pub fn forget_vhost(&self, vhost: &str) -> Vec<AuthChange> {
        let mut changes = Vec::new();
        for entry in self.users.write().values_mut() {
            if let Some((vhost, topics)) = entry.topics.remove_entry(vhost) {
                let user = &entry.user.name;
                changes.extend(topics.keys().map(|exchange| delete_topic(user, &vhost, exchange)));
            }
            if let Some((vhost, _)) = entry.permissions.remove_entry(vhost) {
                changes.push(AuthChange::DeletePermissions { user: entry.user.name.clone(), vhost });
            }
        }
        self.changed();
        changes
    }

    /// Applies a change that was read from the metadata store. Permissions need their user first.
    pub fn restore(&self, change: AuthChange) -> Result<(), AuthError> {
        match change {
            AuthChange::PutUser(user) => {
                let mut users = self.users.write();
                self.numbers.note(user.number);
                let known = users.remove(&user.name).map(|entry| (entry.permissions, entry.topics));
                let (permissions, topics) = known.unwrap_or_default();
                users.insert(user.name.clone(), Entry { permissions, topics, ..Entry::new(user) });
                self.changed();
            }
            AuthChange::DeleteUser(name) => drop(self.delete_user(&name)?),
            AuthChange::PutPermissions(PermissionRecord { user, vhost, configure, write, read }) => {
                self.set_permissions(&user, &vhost, &configure, &write, &read)?;
            }
            AuthChange::DeletePermissions { user, vhost } => drop(self.clear_permissions(&user, &vhost)?),
            AuthChange::PutTopicPermissions(TopicPermissionRecord { user, vhost, exchange, write, read }) => {
                self.set_topic_permissions(&user, &vhost, &exchange, &write, &read)?;
            }
            AuthChange::DeleteTopicPermissions { user, vhost, exchange } => {
                self.clear_topic_permissions(&user, &vhost, Some(&exchange))?;
            }
        }
        Ok(())
    }

    /// Returns all users by name.
    pub fn users(&self) -> Vec<User> {
        self.users.read().values().map(|entry| entry.user.clone()).collect()
    }

    /// One user.
    pub fn user(&self, name: &str) -> Option<User> {
        self.users.read().get(name).map(|entry| entry.user.clone())
    }

    /// Returns all permissions by user and virtual host.
    pub fn permissions(&self) -> Vec<PermissionRecord> {
        self.permissions_of(None)
    }

    /// Returns the permissions of one user, or of all.
    pub fn permissions_of(&self, user: Option<&str>) -> Vec<PermissionRecord> {
        let users = self.users.read();
        let of_one = |entry: &Entry| {
            let name = entry.user.name.clone();
            let records = entry.permissions.iter();
            records.map(|(vhost, patterns)| permission_record(&name, vhost, patterns)).collect::<Vec<_>>()
        };
        one_or_all(&users, user).flat_map(of_one).collect()
    }

    /// Returns the user as logged in; `None` when there is no such user (any more).
    pub fn identity(&self, user: &str) -> Option<Arc<Identity>> {
        self.users.read().get(user).map(|entry| entry.identity.clone())
    }

    /// Returns a user's permissions in a virtual host that exists; an error when there are none.
    pub fn access(&self, user: &str, vhost: &str) -> Result<Access, BrokerError> {
        // Before the look-up, so that a change in between is noticed by the next refresh.
        let generation = self.generation();
        let users = self.users.read();
        let entry = users.get(user).and_then(|entry| Some((entry, entry.permissions.get_key_value(vhost)?)));
        let Some((entry, (vhost, permissions))) = entry else {
            return Err(BrokerError::VhostAccessRefused { vhost: vhost.to_owned(), user: user.to_owned() });
        };
        let topics = entry.topics.get(vhost).cloned();
        let granted = Granted { permissions: Some(permissions.clone()), topics };
        Ok(Access::new(entry.user.name.clone(), vhost.clone(), generation, granted))
    }

    /// Brings a session's access up to date. Costs one atomic load when nothing changed.
    pub fn refresh(&self, access: &mut Access) -> Freshness {
        if access.generation == self.generation() || access.is_of_token() {
            return Freshness::Unchanged;
        }
        let generation = self.generation();
        match self.access(&access.user, &access.vhost) {
            Ok(current) => {
                access.generation = current.generation;
                access.replace(current.into_granted());
                Freshness::Changed
            }
            Err(_) => {
                access.generation = generation;
                access.replace(Granted::default());
                Freshness::Revoked
            }
        }
    }

    fn update_user(&self, name: &str, update: impl FnOnce(&mut User)) -> Result<Vec<AuthChange>, AuthError> {
        let mut users = self.users.write();
        let entry = users.get_mut(name).ok_or_else(|| AuthError::NoSuchUser(name.to_owned()))?;
        update(&mut entry.user);
        entry.identity = Arc::new(identity_of(&entry.user));
        self.changed();
        Ok(vec![AuthChange::PutUser(entry.user.clone())])
    }

    fn changed(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

fn identity_of(user: &User) -> Identity {
    Identity { user: user.name.clone(), tags: user.tags.clone(), number: user.number, grant: None }
}

fn permission_record(user: &Name, vhost: &Name, permissions: &Permissions) -> PermissionRecord {
    let pattern = |permission| permissions.pattern(permission).to_owned();
    PermissionRecord {
        user: user.clone(),
        vhost: vhost.clone(),
        configure: pattern(Permission::Configure),
        write: pattern(Permission::Write),
        read: pattern(Permission::Read),
    }
}

fn checked_name(text: &str) -> Result<Name, AuthError> {
    match Name::new(text) {
        Ok(name) if !name.is_empty() => Ok(name),
        _ => Err(AuthError::InvalidName(text.len())),
    }
}

#[cfg(test)]
mod tests;
