//! One login on one connection: finds the user's entry, verifies the password, and collects the groups.

use ldap3::{Ldap, LdapError, Scope, SearchEntry, SearchResult, dn_escape, ldap_escape};
use posthouse_auth::grant::Grant;
use posthouse_auth::providers::{Accepted, Backend, Denial};
use posthouse_auth::scopes::Scopes;
use posthouse_model::name::Name;
use time::OffsetDateTime;

use super::account::CLOSING;
use super::names::{Naming, normal};
use super::{EVERYBODY, LdapSettings, Searcher, USERNAME};

/// How deeply groups are followed that are members of groups.
const NESTING_MAX: usize = 8;

const MEMBER_OF: &str = "memberOf";

/// Asks for no attribute (RFC 4511, section 4.5.1.8).
const NO_ATTRIBUTES: &str = "1.1";

/// Result codes (RFC 4511, appendix A).
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN: u32 = 34;
const BUSY: u32 = 51;
const UNAVAILABLE: u32 = 52;

pub(super) struct Login<'a> {
    pub(super) ldap: Ldap,
    pub(super) settings: &'a LdapSettings,
    pub(super) naming: &'a Naming,
}

impl Login<'_> {
    /// Without a password, only looks the user up.
    pub(super) async fn run(&mut self, user: &str, password: Option<&str>) -> Result<Accepted, Denial> {
        let LdapSettings { user_dn_pattern: pattern, dn_lookup, dn_lookup_bind, .. } = self.settings;
        let filled = match dn_lookup {
            Some(_) => pattern.replace(USERNAME, user),
            None => pattern.replace(USERNAME, &dn_escape(user)),
        };
        match dn_lookup_bind {
            Searcher::User => self.bind(&filled, password.unwrap_or_default()).await?,
            Searcher::Anonymous => {}
            Searcher::Account(dn, password) => {
                let bound = self.bind(dn, &String::from_utf8_lossy(&password.0)).await;
                bound.map_err(|denial| Denial::Unavailable(format!("dn_lookup_bind: {denial}")))?;
            }
        }
        let entry = self.entry_of(&filled).await?;
        let groups = self.groups_of(&entry).await?;
        // After the searches, which the user may not be allowed.
        let is_bound = matches!(dn_lookup_bind, Searcher::User) && dn_lookup.is_none();
        if let Some(password) = password.filter(|_| !is_bound) {
            self.bind(&entry.dn, password).await?;
        }
        let name = self.naming.spelling(user, values(&entry, &self.naming.attribute));
        let name = name.and_then(|name| Name::new(name).ok());
        let name =
            name.ok_or_else(|| Denial::Refused(format!("expected the name in {}", self.naming.attribute)))?;
        let own: Vec<_> = groups.iter().map(|group| normal(group)).collect();
        let of_user =
            self.settings.groups.iter().filter(|(dn, _)| dn == EVERYBODY || own.contains(&normal(dn)));
        let scopes = Scopes::read("", of_user.flat_map(|(_, scopes)| scopes).map(String::as_str));
        let notes = vec![format!("entry: {}", entry.dn), format!("groups: {groups:?}")];
        Ok(Accepted { grant: Grant::new(name, Backend::Ldap, scopes), notes })
    }

    async fn bind(&mut self, dn: &str, password: &str) -> Result<(), Denial> {
        let result = self.ldap.simple_bind(dn, password).await.map_err(failed)?;
        match result.rc {
            0 => Ok(()),
            BUSY | UNAVAILABLE => Err(Denial::Unavailable(result.to_string())),
            _ => Err(Denial::Refused(format!("the bind as {dn:?} is refused: {result}"))),
        }
    }

    async fn entry_of(&mut self, filled: &str) -> Result<SearchEntry, Denial> {
        let mut attributes = vec![self.naming.attribute.as_str(), MEMBER_OF];
        attributes.extend(CLOSING.map(|(name, ..)| name));
        let mut found = match &self.settings.dn_lookup {
            Some((attribute, base)) => {
                let filter = format!("({attribute}={})", ldap_escape(filled));
                self.search(base, Scope::Subtree, &filter, &attributes).await?
            }
            None => self.search(filled, Scope::Base, "(objectClass=*)", &attributes).await?,
        };
        let count = found.len();
        let entry = found.pop().filter(|_| count == 1);
        let entry = entry
            .ok_or_else(|| Denial::Refused(format!("expected one entry for {filled:?}, got {count}")))?;
        let now = OffsetDateTime::now_utc();
        for (name, closes, reason) in CLOSING {
            if values(&entry, name).iter().any(|value| closes(value, now)) {
                return Err(Denial::Refused(reason.to_owned()));
            }
        }
        Ok(entry)
    }

    /// Returns the groups that the entry names, those that name it, and those that name any of these.
    async fn groups_of(&mut self, entry: &SearchEntry) -> Result<Vec<String>, Denial> {
        let mut groups = values(entry, MEMBER_OF).to_vec();
        let Some(base) = &self.settings.group_lookup_base else { return Ok(groups) };
        let mut members: Vec<_> = groups.iter().chain([&entry.dn]).cloned().collect();
        for _ in 0..NESTING_MAX {
            let names = |dn: &String| format!("(member={0})(uniqueMember={0})", ldap_escape(dn));
            let filter = format!("(|{})", members.iter().map(names).collect::<String>());
            let found = self.search(base, Scope::Subtree, &filter, &[NO_ATTRIBUTES]).await?;
            members = found.into_iter().map(|group| group.dn).filter(|dn| !groups.contains(dn)).collect();
            if members.is_empty() {
                break;
            }
            groups.extend_from_slice(&members);
        }
        Ok(groups)
    }

    async fn search(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<SearchEntry>, Denial> {
        let searched = self.ldap.search(base, scope, filter, attributes.to_vec()).await;
        let SearchResult(entries, result) = searched.map_err(failed)?;
        let entries = entries.into_iter().filter(|entry| !entry.is_ref() && !entry.is_intermediate());
        match result.rc {
            0 | NO_SUCH_OBJECT | INVALID_DN => Ok(entries.map(SearchEntry::construct).collect()),
            _ => Err(Denial::Unavailable(format!("the search below {base:?} has failed: {result}"))),
        }
    }
}

fn values<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map_or(&[], |(_, values)| values)
}

pub(super) fn failed(error: LdapError) -> Denial {
    Denial::Unavailable(error.to_string())
}
