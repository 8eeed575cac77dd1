//! State shared by the HTTP server and its handlers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_admin::backup::Backups;
use posthouse_admin::remote_commands::RemoteCommands;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::monitoring::tally::LogRateLimiter;
use posthouse_node::session::logins::pending::PendingLogins;
use posthouse_runtime::Parts;
use posthouse_sockets::{Address, Source};
use posthouse_tls::server::Tls;
use posthouse_vhosts::clock;
use tokio::sync::Semaphore;

use crate::cluster::timeline::Past;
use crate::http::request::capacity::Capacity;
use crate::http::sessions::Sessions;
use crate::http::site::{ConsoleSignOn, Site};
use crate::http::slots::Slots;
use crate::http::web_socket::WebSockets;
use crate::leases::Leases;
use crate::recent_log::RecentLog;

/// Maximum number of connections to the metrics listeners; further ones are closed unread.
pub const SCRAPES_MAX: usize = 50;
/// Timeout for a request's head (which also bounds idle connections), for its body, and for reading the response.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Facts about the process that the broker does not know.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The state of the broker's features.
    pub parts: Parts,
    /// The backups of this node.
    pub backups: Arc<Backups>,
    /// Runs the commands of `ctl` on other machines.
    pub commands: Arc<dyn RemoteCommands>,
    /// The program's version.
    pub version: &'static str,
    /// The RabbitMQ version whose behaviour is followed.
    pub rabbitmq_version: &'static str,
    /// RabbitMQ's plugins whose work this build does.
    pub plugins: Vec<&'static str>,
    /// The client listeners.
    pub listeners: Vec<ListenerFacts>,
    /// The last lines of the log.
    pub log: Arc<RecentLog>,
    /// The data directory; `None` with in-memory storage.
    pub data_dir: Option<PathBuf>,
    /// How many sockets clients of other protocols may have.
    pub max_sockets: usize,
    /// Maximum number of connections to the API; further ones are closed unread.
    pub max_connections: usize,
    /// TLS of the listeners that have it.
    pub tls: Option<Arc<Tls>>,
    /// Whether `/metrics` answers as `/metrics/per-object` does.
    pub has_per_object_metrics: bool,
    /// The protocols available over WebSocket.
    pub web_sockets: WebSockets,
    /// The path of the API, and the web pages that may call it.
    pub site: Site,
    /// The virtual host whose schema registry has listeners of its own.
    pub registry_vhost: String,
    /// Single sign-on of the console, if it is configured.
    pub sign_on: Option<Arc<ConsoleSignOn>>,
}

/// A listener.
#[derive(Clone, Debug)]
pub struct ListenerFacts {
    /// RabbitMQ's name of the protocol, such as `amqp`.
    pub protocol: &'static str,
    /// The listening address.
    pub address: Address,
}

/// Shared by all calls.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) broker: Arc<Broker>,
    pub(crate) facts: Facts,
    pub(crate) started: Instant,
    /// The history of the cluster's totals.
    pub(crate) past: Arc<Mutex<Past>>,
    /// Messages that programs have leased.
    pub(crate) leases: Arc<Leases>,
    /// Sessions of the web console.
    pub(crate) sessions: Arc<Sessions>,
    /// Permits for running a handler.
    pub(crate) slots: Slots,
    /// Permits for event streams; closed when the server stops.
    pub(crate) streams: Arc<Semaphore>,
    /// Capacity for request bodies.
    pub(crate) bodies: Capacity,
    /// Permits for connections to the API.
    pub(crate) connections: Arc<Semaphore>,
    /// Permits for metrics connections without a login, separate so that API clients cannot starve them.
    pub(crate) scrapes: Arc<Semaphore>,
    /// Connections that have not sent an authenticated request yet.
    pub(crate) pending_logins: Arc<PendingLogins>,
    pub(crate) turned_away: LogRateLimiter,
}

impl Shared {
    /// Returns the number of open connections to the API.
    pub(crate) fn open_connections(&self) -> usize {
        self.facts.max_connections - self.connections.available_permits()
    }

    /// Counts a refused client and logs it, rate-limited.
    pub(crate) fn refuse_client(&self, peer: Source, reason: &str) {
        self.broker.connections().count_turned_away();
        if let Some(times) = self.turned_away.count(clock::now_ms()) {
            let limit = self.facts.max_connections;
            tracing::warn!(%peer, times, limit, "HTTP connection refused: {reason}");
        }
    }
}

/// Runs blocking work on a blocking thread. The work continues when its client disconnects. A panic ends this
/// connection only.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
}
