//! Numbers of connections and channels of users and virtual hosts, which may be limited.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use serde::{Deserialize, Serialize};

use crate::session::connections::Connections;

/// Connections by user and by virtual host, without those that have none.
#[derive(Debug, Default)]
pub(super) struct Counts {
    users: HashMap<Name, UserCount, foldhash::quality::RandomState>,
    vhosts: HashMap<Name, u32, foldhash::quality::RandomState>,
    /// Only the protocols that have a limit.
    protocols: Vec<(&'static str, u32)>,
    claimed: HashMap<Limited, u32, foldhash::quality::RandomState>,
    sole_names: HashSet<Limited, foldhash::quality::RandomState>,
    pub(super) channels_opened: u64,
    pub(super) channels_closed: u64,
}

#[derive(Debug, Default)]
struct UserCount {
    connections: u32,
    channels: u32,
}

/// Something of a virtual host or a user, by name, whose number may be limited.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limited {
    /// The connections of a virtual host.
    VhostConnections(String),
    /// The connections of a user.
    UserConnections(String),
    /// The channels of a user.
    UserChannels(String),
    /// The connections of a virtual host that have a name for themselves alone.
    SoleName(String, String),
}

/// How many there are, and how many more are being asked for.
#[derive(Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(super) open: u32,
    pub(super) claimed: u32,
}

impl Counts {
    fn usage(&self, limited: &Limited) -> Usage {
        let open = match limited {
            Limited::VhostConnections(name) => self.vhosts.get(name.as_str()).copied(),
            Limited::UserConnections(name) => self.users.get(name.as_str()).map(|user| user.connections),
            Limited::UserChannels(name) => self.users.get(name.as_str()).map(|user| user.channels),
            Limited::SoleName(..) => Some(self.sole_names.contains(limited).into()),
        };
        Usage { open: open.unwrap_or(0), claimed: self.claimed.get(limited).copied().unwrap_or(0) }
    }
}

/// Keeps room for a connection or a channel from other clients of the cluster. It must live until a [`Place`] counts
/// that.
#[derive(Debug, Default)]
pub struct Claim(Option<(Vec<Limited>, Arc<Mutex<Counts>>)>);

impl Drop for Claim {
    fn drop(&mut self) {
        let Some((all, counts)) = self.0.take() else { return };
        let claimed = &mut counts.lock().claimed;
        for limited in all {
            if let Some(count @ 2..) = claimed.remove(&limited) {
                claimed.insert(limited, count - 1);
            }
        }
    }
}

/// Keeps a name from the other connections of the cluster until it is dropped.
#[derive(Debug)]
pub struct SoleName(Limited, Arc<Mutex<Counts>>);

impl Drop for SoleName {
    fn drop(&mut self) {
        self.1.lock().sole_names.remove(&self.0);
    }
}

/// Counts a connection and its channels for its user and virtual host until it is dropped.
#[derive(Debug)]
pub struct Place {
    user: Name,
    vhost: Name,
    /// An index into `Counts::protocols`, because a name would enlarge every connection.
    protocol: Option<u8>,
    channels: u32,
    counts: Arc<Mutex<Counts>>,
}

impl Place {
    /// Counts the connection for its protocol too, unless that has `max` connections already.
    pub(crate) fn add_protocol(&mut self, protocol: &'static str, max: u32) -> Result<(), BrokerError> {
        let mut counts = self.counts.lock();
        let known = counts.protocols.iter().position(|(name, _)| *name == protocol);
        let index = known.unwrap_or(counts.protocols.len());
        if known.is_none() {
            counts.protocols.push((protocol, 0));
        }
        let count = &mut counts.protocols[index].1;
        if *count >= max {
            return Err(BrokerError::ConnectionLimit(max));
        }
        *count += 1;
        self.protocol = Some(index as u8);
        Ok(())
    }

    /// Counts a channel, unless the user has `max` already. Returns whether it was counted.
    pub fn add_channel(&mut self, max: Option<u32>) -> bool {
        let mut counts = self.counts.lock();
        let Some(user) = counts.users.get_mut(&self.user) else { return false };
        if max.is_some_and(|max| user.channels >= max) {
            return false;
        }
        user.channels += 1;
        counts.channels_opened += 1;
        self.channels += 1;
        true
    }

    /// Uncounts a closed channel.
    pub fn remove_channel(&mut self) {
        let mut counts = self.counts.lock();
        if let Some(user) = counts.users.get_mut(&self.user) {
            user.channels = user.channels.saturating_sub(1);
        }
        counts.channels_closed += 1;
        self.channels = self.channels.saturating_sub(1);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.channels_closed += u64::from(self.channels);
        if let Some(protocol) = self.protocol {
            counts.protocols[usize::from(protocol)].1 -= 1;
        }
        if let Some(user) = counts.users.get_mut(&self.user) {
            user.connections -= 1;
            user.channels = user.channels.saturating_sub(self.channels);
            if user.connections == 0 {
                counts.users.remove(&self.user);
            }
        }
        if let Some(count) = counts.vhosts.get_mut(&self.vhost) {
            *count -= 1;
            if *count == 0 {
                counts.vhosts.remove(&self.vhost);
            }
        }
    }
}

impl Connections {
    /// The connections of a protocol; 0 unless the protocol has a limit.
    pub fn limited_count_of(&self, protocol: &str) -> usize {
        let counts = self.counts.lock();
        counts.protocols.iter().find(|(name, _)| *name == protocol).map_or(0, |(_, count)| *count as usize)
    }

    /// The users that have connections to this node.
    pub(super) fn users(&self) -> Vec<Name> {
        self.counts.lock().users.keys().cloned().collect()
    }

    /// This node's usage of each.
    pub(crate) fn usage(&self, all: &[Limited]) -> Vec<Usage> {
        let counts = self.counts.lock();
        all.iter().map(|limited| counts.usage(limited)).collect()
    }

    /// Claims one of each. Also returns the usage before.
    pub(super) fn claim(&self, all: &[Limited]) -> (Claim, Vec<Usage>) {
        let mut counts = self.counts.lock();
        let before = all.iter().map(|limited| counts.usage(limited)).collect();
        all.iter().for_each(|limited| *counts.claimed.entry(limited.clone()).or_default() += 1);
        (Claim(Some((all.to_vec(), self.counts.clone()))), before)
    }

    /// Takes a name, unless a connection of this node has it.
    pub(super) fn take_name(&self, name: Limited) -> Option<SoleName> {
        let is_new = self.counts.lock().sole_names.insert(name.clone());
        is_new.then(|| SoleName(name, self.counts.clone()))
    }

    /// Counts a new connection, unless the virtual host or the user has reached its limit.
    pub fn take_place(
        &self,
        (vhost, vhost_max): (&Name, Option<u32>),
        (user, user_max): (&Name, Option<u32>),
    ) -> Result<Place, BrokerError> {
        let mut counts = self.counts.lock();
        let of_vhost = counts.vhosts.get(vhost).copied().unwrap_or_default();
        if let Some(max) = vhost_max.filter(|max| of_vhost >= *max) {
            let (vhost, user, limit) = (vhost.to_string(), user.to_string(), max);
            return Err(BrokerError::VhostConnectionLimit { vhost, user, limit });
        }
        let of_user = counts.users.get(user).map_or(0, |user| user.connections);
        if let Some(max) = user_max.filter(|max| of_user >= *max) {
            return Err(BrokerError::UserConnectionLimit { user: user.to_string(), limit: max });
        }
        *counts.vhosts.entry(vhost.clone()).or_default() += 1;
        counts.users.entry(user.clone()).or_default().connections += 1;
        Ok(Place {
            user: user.clone(),
            vhost: vhost.clone(),
            protocol: None,
            channels: 0,
            counts: self.counts.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_slots_are_limited_and_released() {
        let connections = Connections::default();
        let (user, vhost) = (Name::truncated("u"), Name::truncated("v"));
        let take = |vhost_max, user_max| connections.take_place((&vhost, vhost_max), (&user, user_max));
        let full =
            BrokerError::VhostConnectionLimit { vhost: "v".to_owned(), user: "u".to_owned(), limit: 0 };
        assert_eq!(take(Some(0), None).unwrap_err(), full);
        let mut first = take(Some(1), Some(1)).unwrap();
        assert!(take(Some(1), None).is_err());
        let full = BrokerError::UserConnectionLimit { user: "u".to_owned(), limit: 1 };
        assert_eq!(take(None, Some(1)).unwrap_err(), full);
        let mut second = take(Some(2), Some(2)).unwrap();
        assert!(first.add_channel(Some(2)) && second.add_channel(Some(2)) && !first.add_channel(Some(2)));
        second.remove_channel();
        assert!(first.add_channel(Some(2)));
        drop(first);
        assert!(second.add_channel(Some(1)) && !second.add_channel(Some(1)));
        drop(second);
        let churn = connections.churn();
        assert_eq!((churn.channels_opened, churn.channels_closed), (4, 4));
        assert!(connections.counts.lock().users.is_empty() && connections.counts.lock().vhosts.is_empty());
        assert!(take(Some(1), Some(1)).is_ok());
    }
}
