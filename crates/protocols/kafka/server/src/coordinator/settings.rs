//! Reads and changes the settings of groups. Clients ask any node for that, which passes it on to the coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use posthouse_kafka::ErrorCode;
use posthouse_kafka::groups::Settings;
use posthouse_node::broker::coordinators::coordinator_stream_of;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_node::log::Leader;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{Coordinators, WAIT_TIMEOUT};

/// The pause before the next attempt while a group has no coordinator.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Changes of a group's settings, or none to read them. It may be repeated.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ConfigureGroup {
    pub(crate) vhost: String,
    pub(crate) group: String,
    /// See [`Settings::with`].
    pub(crate) changes: Vec<(String, Option<String>)>,
    pub(crate) only_validates: bool,
}

/// The values of [`Settings`] afterwards, or why the changes are refused; none if the outcome is unknown.
type Configured = Option<Result<[Option<u32>; 3], String>>;

impl Command for ConfigureGroup {
    const NAME: &str = "configure_consumer_group";
    const PATIENCE: Duration = Duration::from_secs(5);
    const IS_BULKY: bool = false;
    type Output = Configured;
}

/// Asks a node for its groups that have settings.
#[derive(Serialize, Deserialize)]
struct ListConfigured {
    vhost: String,
}

impl Command for ListConfigured {
    const NAME: &str = "list_configured_consumer_groups";
    type Output = Vec<String>;
}

/// Serves the requests of other nodes.
pub(super) fn serve(all: &Arc<Coordinators>) {
    let weak = Arc::downgrade(all);
    all.broker.serve_command(move |_, command: ConfigureGroup| {
        Ok(weak.upgrade().and_then(|all| Reply::new(command.run(all)).wait()))
    });
    let weak = Arc::downgrade(all);
    all.broker.serve_command(move |broker, ListConfigured { vhost }| {
        let found = weak.upgrade().zip(broker.vhost(&vhost).ok());
        Ok(found.map(|(all, vhost)| all.configured_here(&vhost)).unwrap_or_default())
    });
}

impl ConfigureGroup {
    /// Carries it out on the group's coordinator, for which it waits a while.
    pub(crate) async fn send(self, all: Arc<Coordinators>) -> Configured {
        let (vhost, stream) = (all.broker.vhost(&self.vhost).ok()?, coordinator_stream_of(&self.group));
        let attempts = async {
            loop {
                let configured = match all.stream(&vhost, &stream).await.map(|log| log.leader()) {
                    Ok(Leader::Here) => self.clone().run(all.clone()).await,
                    Ok(Leader::Node(node)) => all.broker.call(&node, &self).await.ok().flatten(),
                    _ => None,
                };
                match configured {
                    Some(configured) => return configured,
                    None => sleep(RETRY_AFTER).await,
                }
            }
        };
        timeout(WAIT_TIMEOUT, attempts).await.ok()
    }

    async fn run(self, all: Arc<Coordinators>) -> Configured {
        let coordinator = all.of(&all.broker.vhost(&self.vhost).ok()?, &self.group).ok()?;
        let outcome = coordinator.run(|machines, now| {
            let before = machines.groups.get(&self.group).map(|group| group.settings).unwrap_or_default();
            Ok(before.with(&self.changes).and_then(|after| {
                if after != before && !self.only_validates {
                    machines.groups.configure(&self.group, after, now).map_err(|code| match code {
                        ErrorCode::InvalidGroupId => "expected a group's name of 1 to 255 bytes",
                        _ => "the group's coordinator is full",
                    })?;
                }
                Ok(after.0)
            }))
        });
        coordinator.until_safe().await.and(outcome).ok()
    }
}

impl Coordinators {
    /// The groups that have settings, from all nodes; none while some groups have no coordinator.
    pub(crate) fn configured_groups(
        self: &Arc<Self>,
        vhost: &Arc<VirtualHost>,
    ) -> Reply<Option<BTreeSet<String>>> {
        let (all, vhost) = (self.clone(), vhost.clone());
        Reply::new(async move {
            if !all.clone().until_covered(vhost.clone(), None).await {
                return None;
            }
            let own = all.configured_here(&vhost);
            let others = all.broker.call_others(&ListConfigured { vhost: vhost.name().to_string() }).await;
            Some(others.into_iter().flatten().chain(own).collect())
        })
    }

    fn configured_here(&self, vhost: &Arc<VirtualHost>) -> Vec<String> {
        let mut names = Vec::new();
        for (_, coordinator) in self.current_and_promised(vhost) {
            coordinator.look(|machines| {
                let configured =
                    machines.groups.iter().filter(|(_, group)| group.settings != Settings::default());
                names.extend(configured.map(|(name, _)| name.to_owned()));
            });
        }
        names
    }
}
