//! Deletes the queue that a link has made at its source, once the link is removed. In doubt the queue stays, with a
//! warning: it may have messages that nobody has given up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_amqp::method::Method;
use posthouse_link_plans::endpoint::Endpoint;
use posthouse_link_plans::plan::{Feed, Plan};
use posthouse_link_plans::status::LinkId;
use posthouse_link_plans::wanted::WantedLink;
use posthouse_model::field::FieldTable;
use posthouse_node::broker::Broker;
use posthouse_vhosts::vhost::link_parameters::Switch;
use tokio::time::sleep;
use tracing::warn;

use crate::bindings;
use crate::connection::{Connection, Failure};
use crate::dialer::Dialer;
use crate::preparing::finds;

/// The pauses before the attempts.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(5)];

pub(crate) struct Cleanup {
    plan: Arc<Plan>,
    source: Arc<Dialer>,
    /// The sources of other links whose queues have the same name. They may be the same broker at another address.
    namesakes: Vec<Arc<Dialer>>,
    /// Whether the link goes on with another queue.
    is_replaced: bool,
}

impl Cleanup {
    /// Returns what to do for a link that is stopped: nothing if it is paused, moves, or changes its password.
    pub(crate) fn of(
        broker: &Broker,
        id: &LinkId,
        link: &WantedLink,
        wanted: &BTreeMap<LinkId, WantedLink>,
        mut dial: impl FnMut(&[Endpoint]) -> Arc<Dialer>,
    ) -> Option<Self> {
        let plan =
            link.allowed_plan(broker).ok().filter(|plan| plan.owns_queue && link.switch != Switch::Unused)?;
        let addresses = |plan: &Plan| plan.sources.iter().map(ToString::to_string).collect::<Vec<_>>();
        let (mut namesakes, mut is_replaced) = (Vec::new(), false);
        for (other, link) in wanted {
            let is_same =
                (&other.component, &other.name, &other.object) == (&id.component, &id.name, &id.object);
            is_replaced |= is_same;
            match &link.plan {
                Err(_) if is_same => return None,
                Ok(other) if other.queue.name == plan.queue.name => {
                    let is_elsewhere = addresses(other).iter().all(|other| !addresses(&plan).contains(other));
                    namesakes.push(dial(&link.allowed_plan(broker).ok().filter(|_| is_elsewhere)?.sources));
                }
                _ => {}
            }
        }
        Some(Self { source: dial(&plan.sources), plan, namesakes, is_replaced })
    }

    pub(crate) async fn run(self) {
        let mut problem = String::new();
        for pause in PAUSES {
            sleep(pause).await;
            match self.attempt().await {
                Ok(None) => return,
                Ok(Some(reason)) => return self.warn(reason),
                Err(failure) => problem = failure.text,
            }
        }
        self.warn(&problem);
    }

    fn warn(&self, reason: &str) {
        let (queue, source) = (&*self.plan.queue.name, &self.plan.sources);
        warn!(
            queue,
            ?source,
            reason,
            "the former queue of a link stays at its source: delete it there if it is unused"
        );
    }

    /// Returns why the queue stays, if it does.
    async fn attempt(&self) -> Result<Option<&'static str>, Failure> {
        let (connection, queue) = (self.source.connection().await?, &*self.plan.queue.name);
        let place = |connection: &Connection| {
            (connection.cluster_name.clone(), connection.endpoint.uri.vhost.clone())
        };
        for other in &self.namesakes {
            if place(&*other.connection().await?) == place(&connection) {
                return Ok(Some("a link uses a queue of this name at a broker of the same name"));
            }
        }
        match &self.plan.feed {
            Feed::AsItIs => {}
            Feed::Binding { exchange, key } => {
                let arguments = FieldTable::default();
                finds(&connection, &Method::QueueUnbind { queue, exchange, routing_key: key, arguments })
                    .await?;
            }
            Feed::Federated { .. } => bindings::delete_all(&connection, queue).await?,
        }
        if self.is_replaced {
            return Ok(Some("the link has another queue now; this one is unbound, and may have messages"));
        }
        let delete = Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
        finds(&connection, &delete).await.map(|_| None)
    }
}
