//! The state of the links that this node runs, as the task that runs them reports it.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_vhosts::vhost::link_parameters::hash;
use serde::{Deserialize, Serialize};

use super::endpoint::Endpoint;
use super::plan::{Feed, Plan, Target};

/// Tells a link from all others of a cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct LinkId {
    /// The virtual host of its parameter.
    pub vhost: String,
    /// The component of that.
    pub component: String,
    /// The name of that.
    pub name: String,
    /// `shovel`, `exchange` or `queue`.
    pub kind: String,
    /// The exchange or the queue that is federated.
    pub object: String,
    /// The queue upstream of a federation link. A set may name an upstream twice, for different ones.
    pub source_queue: String,
}

impl LinkId {
    /// A short form for paths.
    pub fn digest(&self) -> String {
        hash(&format!("{self:?}"))
    }
}

/// What a link is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// It is connecting for the first time.
    #[default]
    Starting,
    /// Both ends are open.
    Running,
    /// The destination refuses messages, or does not read them.
    Blocked,
    /// An end is not open.
    Down,
    /// It waits for `resume_link` or `resume_external`.
    Paused,
}

/// A link in listings. No text has a password.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct LinkRow {
    /// Which it is.
    #[serde(flatten)]
    pub link: LinkId,
    /// See [`LinkId::digest`].
    pub id: String,
    /// The node that runs it.
    pub node: String,
    /// What it is doing.
    pub state: LinkState,
    /// When it last began or ceased to run, in milliseconds since the Unix epoch.
    pub since: u64,
    /// Why it does not run, or else its last problem.
    pub error: Option<String>,
    /// The broker that it consumes from, or tries first.
    pub src_uri: String,
    /// The queue that it consumes.
    pub src_queue: Option<String>,
    /// The exchange that feeds that queue, if the link binds it.
    pub src_exchange: Option<String>,
    /// The address of a source of AMQP 1.0, in place of those.
    pub src_address: Option<String>,
    /// The durable subscription there.
    pub src_subscription: Option<String>,
    /// The tag of its consumer, unless the source chooses one.
    pub consumer_tag: Option<String>,
    /// The broker that it publishes to.
    pub dest_uri: String,
    /// The queue there.
    pub dest_queue: Option<String>,
    /// Or the exchange.
    pub dest_exchange: Option<String>,
    /// Or the address of AMQP 1.0.
    pub dest_address: Option<String>,
    /// Messages that the destination has confirmed since the link began on this node.
    pub forwarded: u64,
    /// The same per second.
    pub rate: f64,
    /// Those of them that the destination's exchange had no queue for.
    pub unroutable: u64,
    /// Messages that the destination can never take, and that were put into the link's [queue](super::refused).
    #[serde(default)]
    pub refused: u64,
    /// The cuts that the source may have counted as failed deliveries. No message has got more from the link.
    #[serde(default)]
    pub failed_deliveries: u64,
    /// Messages that the link holds.
    pub pending: u64,
    /// Those, and the messages that are ready at the source; none while the source is out of reach or does not tell.
    pub lag: Option<u64>,
    /// The [author](super::authors::Author) of its parameter. Only listings of the whole cluster have this.
    #[serde(default)]
    pub user: Option<String>,
    /// Whether that user is deleted.
    #[serde(default)]
    pub user_deleted: bool,
}

impl LinkRow {
    /// Names the ends of a plan.
    pub fn describe(&mut self, plan: &Plan) {
        let first = |all: &[Endpoint]| all.first().map(ToString::to_string).unwrap_or_default();
        (self.src_uri, self.dest_uri) = (first(&plan.sources), first(&plan.destinations));
        self.src_subscription.clone_from(&plan.interest.subscription);
        let source = if plan.reads_amqp10() { &mut self.src_address } else { &mut self.src_queue };
        *source = Some(plan.queue.name.clone());
        self.consumer_tag = Some(plan.consumer_tag.clone()).filter(|tag| !tag.is_empty());
        self.src_exchange = match &plan.feed {
            Feed::AsItIs => None,
            Feed::Binding { exchange, .. } | Feed::Federated { upstream: exchange, .. } => {
                Some(exchange.clone())
            }
        };
        match &plan.target {
            Target::Queue(queue) => self.dest_queue = Some(queue.name.clone()),
            Target::Exchange(exchange, _) => self.dest_exchange.clone_from(exchange),
            Target::Address(address) => self.dest_address = Some(address.clone()),
        }
    }

    /// Why it does not run; none while it does.
    pub fn reason(&self) -> Option<&str> {
        match self.state {
            LinkState::Running => None,
            LinkState::Paused => self.error.as_deref().or(Some("paused")),
            _ => self.error.as_deref(),
        }
    }

    /// Whether an operator should look at it.
    pub fn is_broken(&self) -> bool {
        !matches!(self.state, LinkState::Running | LinkState::Paused)
    }
}

/// The links of this node.
#[derive(Debug, Default)]
pub struct Links {
    /// Each row is a leaf lock.
    pub rows: Mutex<BTreeMap<LinkId, Arc<Mutex<LinkRow>>>>,
    /// The links that operators want restarted.
    pub restarts: Mutex<Vec<LinkId>>,
}

impl Links {
    /// Lists them.
    pub fn list(&self) -> Vec<LinkRow> {
        self.rows.lock().values().map(|row| row.lock().clone()).collect()
    }
}

/// Refuses a plan with a host that is not allowed.
///
/// # Errors
/// The text names the host.
pub fn check_hosts(broker: &Broker, plan: &Plan) -> Result<(), String> {
    let allowed = &broker.settings().defaults.link_hosts;
    if allowed.is_empty() {
        return Ok(());
    }
    let is_allowed = |host: &str| {
        allowed.iter().map(|allowed| allowed.to_ascii_lowercase()).any(|allowed| {
            match allowed.strip_prefix('*') {
                Some(domain) => host.ends_with(domain),
                None => host == allowed,
            }
        })
    };
    let mut hosts =
        plan.endpoints().filter(|end| !end.is_local()).map(|end| end.uri.host.to_ascii_lowercase());
    match hosts.find(|host| !is_allowed(host)) {
        Some(host) => Err(format!("expected a host of links.allowed_hosts, got {host}")),
        None => Ok(()),
    }
}
