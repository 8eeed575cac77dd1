//! Topic permissions: which routing keys users may publish and bind in topic exchanges.

use std::sync::Arc;

use posthouse_model::name::Name;

use super::{AuthError, Authorities, checked_name, one_or_all};
use crate::permissions::InvalidPattern;
use crate::topics::{Names, TopicPatterns, Topics};
use crate::users::{AuthChange, TopicPermissionRecord};

impl Authorities {
    /// Replaces a user's patterns on the keys of a topic exchange, in a virtual host which the caller knows to exist.
    pub fn set_topic_permissions(
        &self,
        user: &str,
        vhost: &str,
        exchange: &str,
        write: &str,
        read: &str,
    ) -> Result<Vec<AuthChange>, AuthError> {
        // RabbitMQ's console offers the default exchange first, so many definitions have it.
        let exchange = Name::new(exchange).map_err(|_| AuthError::InvalidName(exchange.len()))?;
        let vhost = checked_name(vhost)?;
        let patterns =
            Arc::new(TopicPatterns::new(Names { user, vhost: &vhost, client_id: None }, write, read)?);
        let mut users = self.users.write();
        let entry = users.get_mut(user).ok_or_else(|| AuthError::NoSuchUser(user.to_owned()))?;
        let record = topic_record(&entry.user.name, &vhost, &exchange, &patterns);
        let mut topics = entry.topics.get(&vhost).map(|known| Topics::clone(known)).unwrap_or_default();
        topics.insert(exchange, patterns);
        entry.topics.insert(vhost, Arc::new(topics));
        self.changed();
        Ok(vec![AuthChange::PutTopicPermissions(record)])
    }

    /// Removes a user's topic permissions in a virtual host, for one exchange or all; missing ones are no error.
    pub fn clear_topic_permissions(
        &self,
        user: &str,
        vhost: &str,
        exchange: Option<&str>,
    ) -> Result<Vec<AuthChange>, AuthError> {
        let mut users = self.users.write();
        let entry = users.get_mut(user).ok_or_else(|| AuthError::NoSuchUser(user.to_owned()))?;
        let Some((vhost, known)) = entry.topics.remove_entry(vhost) else { return Ok(Vec::new()) };
        let mut kept = Topics::clone(&known);
        kept.retain(|name, _| exchange.is_some_and(|exchange| &**name != exchange));
        let gone = known.keys().filter(|name| !kept.contains_key(*name));
        let changes = gone.map(|name| delete_topic(&entry.user.name, &vhost, name)).collect();
        if !kept.is_empty() {
            entry.topics.insert(vhost, Arc::new(kept));
        }
        self.changed();
        Ok(changes)
    }

    /// Returns all topic permissions by user, virtual host and exchange.
    pub fn topic_permissions(&self) -> Vec<TopicPermissionRecord> {
        self.topic_permissions_of(None)
    }

    /// Returns the topic permissions of one user, or of all.
    pub fn topic_permissions_of(&self, user: Option<&str>) -> Vec<TopicPermissionRecord> {
        let mut records = Vec::new();
        for entry in one_or_all(&self.users.read(), user) {
            for (vhost, topics) in &entry.topics {
                let of_one = topics.iter();
                records.extend(
                    of_one.map(|(exchange, patterns)| {
                        topic_record(&entry.user.name, vhost, exchange, patterns)
                    }),
                );
            }
        }
        records
    }
}

/// Checks two patterns on keys, as [`Authorities::set_topic_permissions`] does.
///
/// # Errors
/// When one is no regular expression.
pub fn check_topic_patterns(user: &str, vhost: &str, write: &str, read: &str) -> Result<(), InvalidPattern> {
    TopicPatterns::new(Names { user, vhost, client_id: None }, write, read).map(drop)
}

fn topic_record(
    user: &Name,
    vhost: &Name,
    exchange: &Name,
    patterns: &TopicPatterns,
) -> TopicPermissionRecord {
    TopicPermissionRecord {
        user: user.clone(),
        vhost: vhost.clone(),
        exchange: exchange.clone(),
        write: patterns.write.text.clone(),
        read: patterns.read.text.clone(),
    }
}

pub(super) fn delete_topic(user: &Name, vhost: &Name, exchange: &Name) -> AuthChange {
    AuthChange::DeleteTopicPermissions {
        user: user.clone(),
        vhost: vhost.clone(),
        exchange: exchange.clone(),
    }
}
