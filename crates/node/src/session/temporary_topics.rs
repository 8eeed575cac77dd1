//! Temporary topics: anyone may publish to one, and only the connection that has made it may subscribe.

use std::sync::LazyLock;

use posthouse_model::errors::{BrokerError, Permission, Resource};
use posthouse_model::text::temporary_topics::{
    NAMED_KEY_PREFIX, NAMED_TOPIC_PREFIX, is_temporary, prefix_of_home, prefix_of_owner,
};

use crate::broker::declare::unique_name;
use crate::session::client::Client;

/// Tells this process from all others, which use the same numbers for their connections.
static PROCESS: LazyLock<String> = LazyLock::new(|| unique_name(""));

impl Client {
    /// Returns the key of a new temporary topic of this connection.
    pub fn new_temporary_topic(&self) -> String {
        unique_name(&self.prefix_of_own_topics())
    }

    /// Refuses to read the temporary topic of another connection. Those of other brokers and virtual hosts are open,
    /// because federation binds their keys here to fetch the replies.
    pub(super) fn check_temporary_topic(&self, exchange: &str, key: &str) -> Result<(), BrokerError> {
        if !is_temporary(exchange, key) || self.is_operator() || self.may_read_temporary_topic(key) {
            return Ok(());
        }
        Err(BrokerError::TopicAccessRefused {
            permission: Permission::Read,
            key: key.to_owned(),
            exchange: Resource::exchange(self.vhost.name(), exchange).into(),
            user: self.info.user.clone(),
        })
    }

    fn may_read_temporary_topic(&self, key: &str) -> bool {
        let Some(name) = key.strip_prefix(NAMED_KEY_PREFIX) else {
            let is_local = key.starts_with(&prefix_of_home(&self.home_of_topics()));
            return !is_local || key.starts_with(&self.prefix_of_own_topics());
        };
        let queue = self.vhost.find_queue(&[NAMED_TOPIC_PREFIX, name].concat());
        queue.is_some_and(|queue| queue.definition.owner == Some(self.info.id))
    }

    fn prefix_of_own_topics(&self) -> String {
        prefix_of_owner(&self.home_of_topics(), &format!("{} {}", *PROCESS, self.info.id))
    }

    fn home_of_topics(&self) -> String {
        format!("{} {}", self.broker.cluster_id().unwrap_or(PROCESS.as_str()), self.vhost.name())
    }
}
