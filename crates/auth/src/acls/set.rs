//! The ACLs of a virtual host. A decision looks only at those of its user whose names begin the resource's name.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::{Acl, Effect, Requester, ResourceType, Right, WILDCARD};

/// The ACLs of one user, by the names in them.
type ByName = BTreeMap<Vec<u8>, Vec<Arc<Acl>>>;

/// ACLs by their ids. Equal ones may have several ids.
#[derive(Debug, Default)]
pub struct AclSet {
    by_id: BTreeMap<String, Arc<Acl>>,
    by_user: BTreeMap<String, ByName>,
}

impl AclSet {
    /// Adds, replaces or removes an ACL.
    pub fn set(&mut self, id: &str, acl: Option<Acl>) {
        if let Some(former) = self.by_id.remove(id) {
            self.remove_from_index(&former);
        }
        let Some(acl) = acl.map(Arc::new) else { return };
        if let Some(user) = acl.user() {
            let of_user = self.by_user.entry(user.to_owned()).or_default();
            of_user.entry(acl.name.clone().into_bytes()).or_default().push(acl.clone());
        }
        self.by_id.insert(id.to_owned(), acl);
    }

    fn remove_from_index(&mut self, acl: &Arc<Acl>) -> Option<()> {
        let of_user = self.by_user.get_mut(acl.user()?)?;
        let of_name = of_user.get_mut(acl.name.as_bytes())?;
        of_name.retain(|other| !Arc::ptr_eq(other, acl));
        if of_name.is_empty() {
            of_user.remove(acl.name.as_bytes());
        }
        if of_user.is_empty() {
            self.by_user.remove(acl.user()?);
        }
        Some(())
    }

    /// All of them.
    pub fn by_id(&self) -> &BTreeMap<String, Arc<Acl>> {
        &self.by_id
    }

    /// Returns what the ACLs say about a right on a resource, if anything. A denial beats every allowance.
    pub fn decide(
        &self,
        who: Requester<'_>,
        right: Right,
        resource: ResourceType,
        name: &str,
    ) -> Option<Effect> {
        self.deciding(who, right, resource, name).map(|acl| acl.permission)
    }

    /// Returns the ACL by which [`Self::decide`] goes.
    pub fn deciding(
        &self,
        who: Requester<'_>,
        right: Right,
        resource: ResourceType,
        name: &str,
    ) -> Option<&Acl> {
        let candidates =
            self.of(who).flat_map(|all| prefixes_in(all, name).chain(all.get(WILDCARD.as_bytes())));
        let applies = |acl: &&Arc<Acl>| {
            acl.resource == resource
                && acl.covers_right(right)
                && acl.covers_name(name)
                && acl.covers_host(who.address)
        };
        candidates.flatten().filter(applies).map(|acl| &**acl).min_by_key(|acl| acl.permission)
    }

    /// Returns the name in an ACL that denies a right on some topic.
    pub fn any_denied_topic(&self, who: Requester<'_>, right: Right) -> Option<&str> {
        let found = self.of(who).flat_map(ByName::values).flatten().find(|acl| {
            (acl.resource, acl.permission) == (ResourceType::Topic, Effect::Deny)
                && acl.covers_right(right)
                && acl.covers_host(who.address)
        });
        found.map(|acl| acl.name.as_str())
    }

    fn of(&self, who: Requester<'_>) -> impl Iterator<Item = &ByName> + use<'_> {
        [who.user, WILDCARD].map(|user| self.by_user.get(user)).into_iter().flatten()
    }
}

/// Returns the entries whose keys are prefixes of a name, the longest first.
fn prefixes_in<'a>(all: &'a ByName, name: &str) -> impl Iterator<Item = &'a Vec<Arc<Acl>>> {
    let mut rest = name.as_bytes();
    std::iter::from_fn(move || {
        loop {
            let (key, acls) = all.range::<[u8], _>((Bound::Unbounded, Bound::Included(rest))).next_back()?;
            if rest.starts_with(key) {
                rest = &rest[..key.len().checked_sub(1)?];
                return Some(acls);
            }
            // A longer prefix than what the two have in common would sort between them.
            rest = &rest[..key.iter().zip(rest).take_while(|(one, other)| one == other).count()];
        }
    })
}
