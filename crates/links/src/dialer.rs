//! Makes the connections for one end of some links, and shares them among those.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_node::links::endpoint::{Endpoint, Standing};
use posthouse_node::memory::MemoryUse;
use posthouse_node::random::Random;
use posthouse_outbound::socket::{self, Socket};
use posthouse_tls::client::ClientSettings;
use posthouse_tls::outgoing::OutgoingTls;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::connection::{Connection, Failure};

/// How long the links of a dialer take its last failure for their own, so that a thousand do not try in turn.
const FAILURE_TIME: Duration = Duration::from_millis(200);

/// The channels that a link may have on one connection at a time.
const CHANNELS_OF_LINK: usize = 3;

/// Connects to this broker under a name.
pub type Inside = Arc<dyn Fn(String, Standing) -> io::Result<UnixStream> + Send + Sync>;

pub(crate) struct Dialer {
    pub(crate) endpoints: Vec<Endpoint>,
    /// That of an endpoint without a host and a login.
    pub(crate) standing: Standing,
    /// The name of its connections.
    name: String,
    inside: Inside,
    memory: Arc<MemoryUse>,
    /// Held while it connects.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: Vec<Weak<Connection>>,
    failed: Option<(Instant, Failure)>,
}

impl Dialer {
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        standing: Standing,
        name: String,
        inside: Inside,
        memory: Arc<MemoryUse>,
    ) -> Self {
        Self { endpoints, standing, name, inside, memory, state: Mutex::default() }
    }

    /// Returns a connection with room for a link. It tries all endpoints, beginning at a random one.
    pub(crate) async fn connection(&self) -> Result<Arc<Connection>, Failure> {
        let (asked_at, mut state) = (Instant::now(), self.state.lock().await);
        state.open.retain(|open| open.upgrade().is_some_and(|open| !open.outbound.is_closed()));
        // Each of its channels and callers has one reference.
        let has_room = |open: &Arc<Connection>| {
            Arc::strong_count(open) * CHANNELS_OF_LINK <= usize::from(open.tune.channel_max)
        };
        if let Some(open) = state.open.iter().filter_map(Weak::upgrade).find(has_room) {
            return Ok(open);
        }
        if let Some((_, failure)) = state.failed.as_ref().filter(|(at, _)| asked_at < *at + FAILURE_TIME) {
            return Err(failure.clone());
        }
        let first = Random::seeded().next_number() as usize % self.endpoints.len().max(1);
        let mut problems = Vec::new();
        for endpoint in self.endpoints[first..].iter().chain(&self.endpoints[..first]) {
            let late = |_| Err(Failure::of(format_args!("no answer within {:?}", endpoint.timeout)));
            match timeout(endpoint.timeout, self.dial(endpoint)).await.unwrap_or_else(late) {
                Ok(connection) => {
                    let connection = Arc::new(connection);
                    state.open.push(Arc::downgrade(&connection));
                    return Ok(connection);
                }
                Err(failure) => problems.push(format!("{endpoint}: {}", failure.text)),
            }
        }
        problems.sort_unstable();
        Err(state.failed.insert((Instant::now(), Failure::of(problems.join("; ")))).1.clone())
    }

    async fn dial(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let socket: Box<dyn Socket> = if endpoint.is_local() {
            let standing = if endpoint.is_trusted() { self.standing } else { Standing::Client };
            Box::new((self.inside)(self.name.clone(), standing).map_err(Failure::of)?)
        } else {
            let Endpoint { uri, ca_file, own, verifies, server_name, .. } = endpoint;
            let files = OutgoingTls { ca_file: ca_file.clone(), own: own.clone() };
            let tls = (
                ClientSettings { files, accepts_any: !verifies },
                server_name.as_deref().unwrap_or(&uri.host),
            );
            socket::connect(&uri.host, uri.port, uri.is_secure.then_some(tls)).await.map_err(Failure::of)?
        };
        Connection::open(socket, endpoint, &self.name, self.memory.clone()).await
    }
}
