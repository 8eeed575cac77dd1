//! Makes the connections for one end of some links, and shares them among those.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_link_plans::endpoint::{Endpoint, Standing};
use posthouse_outbound::socket::{self, Socket};
use posthouse_tls::client::ClientSettings;
use posthouse_tls::outgoing::OutgoingTls;
use posthouse_vhosts::memory::MemoryUse;
use posthouse_vhosts::random::Random;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::attachment::{Attachment, Wish};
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

    /// Returns a connection with room for a link.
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
        let open = |socket, endpoint| Connection::open(socket, endpoint, &self.name, self.memory.clone());
        let opened = self.open_any(open).await.map(Arc::new);
        match &opened {
            Ok(connection) => state.open.push(Arc::downgrade(connection)),
            Err(failure) => state.failed = Some((Instant::now(), failure.clone())),
        }
        opened
    }

    /// Returns a new connection of AMQP 1.0 with its link.
    pub(crate) async fn attachment(&self, wish: &Wish) -> Result<Box<Attachment>, Failure> {
        let open = |socket, endpoint| Attachment::open(socket, endpoint, wish, self.memory.clone());
        Box::pin(self.open_any(open)).await.map(Box::new)
    }

    /// Tries all endpoints, beginning at a random one.
    async fn open_any<'a, T, F: Future<Output = Result<T, Failure>>>(
        &'a self,
        open: impl Fn(Box<dyn Socket>, &'a Endpoint) -> F,
    ) -> Result<T, Failure> {
        let first = Random::seeded().next_number() as usize % self.endpoints.len().max(1);
        let mut problems = Vec::new();
        for endpoint in self.endpoints[first..].iter().chain(&self.endpoints[..first]) {
            let late = |_| Err(Failure::of(format_args!("no answer within {:?}", endpoint.timeout)));
            let opening = async { open(self.dial(endpoint).await?, endpoint).await };
            match timeout(endpoint.timeout, opening).await.unwrap_or_else(late) {
                Ok(opened) => return Ok(opened),
                Err(failure) => problems.push(format!("{endpoint}: {}", failure.text)),
            }
        }
        problems.sort_unstable();
        Err(Failure::of(problems.join("; ")))
    }

    async fn dial(&self, endpoint: &Endpoint) -> Result<Box<dyn Socket>, Failure> {
        Ok(if endpoint.is_local() {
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
        })
    }
}
