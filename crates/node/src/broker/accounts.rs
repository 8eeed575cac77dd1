//! The accounts that users' publishing is charged to.

use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::quotas::account::Account;

/// Accounts of users who had a quota while they were connected.
#[derive(Debug, Default)]
pub struct Accounts(Mutex<HashMap<Name, Arc<Account>, foldhash::quality::RandomState>>);

impl Accounts {
    /// Returns a user's account, which is created with its first use.
    pub fn of(&self, user: &str) -> Arc<Account> {
        self.0.lock().entry(Name::truncated(user)).or_default().clone()
    }

    /// All accounts with their users.
    pub(crate) fn list(&self) -> Vec<(Name, Arc<Account>)> {
        self.0.lock().iter().map(|(user, account)| (user.clone(), account.clone())).collect()
    }

    /// Removes the accounts of users who do not exist, such as those whom another node has deleted.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.0.lock().retain(|user, _| exists(user));
    }

    /// Removes the account of a deleted user.
    pub(crate) fn forget(&self, user: &str) {
        self.0.lock().remove(user);
    }
}
