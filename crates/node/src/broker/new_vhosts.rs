//! The limits, operator policies and users that the settings give to each new virtual host.

use posthouse_model::limits::VhostLimits;
use posthouse_model::policy::{Policy, PolicyKind};
use posthouse_model::text::pattern::Pattern;
use posthouse_vhosts::vhost::apply_policies;

use crate::actions::set_policy::put_policy;
use crate::actions::vhosts::put_vhost_limits;
use crate::actions::{Result, find_vhost};
use crate::broker::Broker;

/// A default for the new virtual hosts whose names match a pattern.
#[derive(Clone, PartialEq, Debug)]
pub struct VhostRule {
    /// A regular expression.
    pub pattern: String,
    /// What those virtual hosts get.
    pub default: VhostDefault,
}

/// What a new virtual host gets.
#[derive(Clone, PartialEq, Debug)]
pub enum VhostDefault {
    /// Its limits, unless an earlier rule has set them.
    Limits(VhostLimits),
    /// An operator policy.
    OperatorPolicy(Box<Policy>),
    /// Permissions for a user.
    User {
        /// The user, who is created if necessary.
        name: String,
        /// The password of a new user; empty for none.
        password: String,
        /// The tags of a new user.
        tags: Vec<String>,
        /// The patterns to configure, write and read.
        permissions: [String; 3],
    },
}

impl Broker {
    /// Applies the matching rules to a virtual host that this node has just added. May block to hash passwords.
    pub(crate) fn apply_vhost_rules(&self, vhost: &str) {
        let matches = |rule: &&VhostRule| {
            Pattern::new(&rule.pattern).is_ok_and(|pattern| pattern.matches(vhost).unwrap_or(false))
        };
        for rule in self.settings().defaults.vhost_rules.iter().filter(matches) {
            if let Err(problem) = self.apply_vhost_default(vhost, &rule.default) {
                tracing::error!(vhost, %problem, "cannot apply a default to a new virtual host");
            }
        }
    }

    fn apply_vhost_default(&self, vhost: &str, default: &VhostDefault) -> Result<()> {
        let (vhost, store) = (find_vhost(self.vhosts(), vhost)?, self.store());
        match default {
            VhostDefault::Limits(_) if !vhost.limits().is_empty() => {}
            VhostDefault::Limits(limits) => put_vhost_limits(store, self.events(), &vhost, limits.clone()),
            VhostDefault::OperatorPolicy(policy) => {
                put_policy(store, self.events(), &vhost, PolicyKind::Operator, Policy::clone(policy))?;
                apply_policies::apply(self.services(), &vhost);
            }
            VhostDefault::User { name, password, tags, permissions: [configure, write, read] } => {
                let authorities = self.authorities();
                if authorities.user(name).is_none() {
                    let mut changes = authorities.add_user(name, password.as_bytes())?;
                    changes.extend(authorities.set_user_tags(name, tags.clone())?);
                    store.persist_auth(&changes);
                }
                store.persist_auth(&authorities.set_permissions(
                    name,
                    vhost.name(),
                    configure,
                    write,
                    read,
                )?);
            }
        }
        Ok(())
    }
}
