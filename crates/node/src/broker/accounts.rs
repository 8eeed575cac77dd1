//! The accounts that users' publishing is charged to.

use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::quotas::account::Account;
use posthouse_vhosts::quotas::echoes::Echoes;

/// Accounts of users who had a quota while they were connected.
#[derive(Debug, Default)]
pub struct Accounts {
    by_user: Mutex<HashMap<Name, Arc<Account>, foldhash::quality::RandomState>>,
    /// How fresh the other nodes' shares in all accounts are.
    pub(crate) echoes: Echoes,
}

impl Accounts {
    /// Returns a user's account, which is created with its first use.
    pub fn of(&self, user: &str) -> Arc<Account> {
        self.by_user.lock().entry(Name::truncated(user)).or_default().clone()
    }

    /// All accounts with their users.
    pub(crate) fn list(&self) -> Vec<(Name, Arc<Account>)> {
        self.by_user.lock().iter().map(|(user, account)| (user.clone(), account.clone())).collect()
    }

    /// Removes the accounts of users who do not exist, such as those whom another node has deleted.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.by_user.lock().retain(|user, _| exists(user));
    }

    /// Removes the account of a deleted user.
    pub(crate) fn forget(&self, user: &str) {
        self.by_user.lock().remove(user);
    }
}
