//! The HTTP server. It reads a request's head, authorises the sender, reads the body, and runs the handler on a
//! blocking thread.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderValue, LOCATION, ORIGIN, STRICT_TRANSPORT_SECURITY};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request as HttpRequest, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use posthouse_admin::messages::import_lines::Imported;
use posthouse_model::sync::Mutex;
use posthouse_model::{lasting, uri};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::{SilentNode, noting_silence};
use posthouse_node::monitoring::tally::LogRateLimiter;
use posthouse_node::session::logins::pending::PendingLogin;
use posthouse_sockets::wrong_port::OPENWIRE_CURE;
use posthouse_sockets::{Address, Listener, Source, Stream};
use posthouse_tls::proxy;
use posthouse_tls::server::Tls;
use posthouse_vhosts::connection::reports::LeaseHolder;
use posthouse_vhosts::memory::Purpose;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{debug, error, info, warn};

use crate::api::{self, registry};
use crate::cluster::{SILENT_NODES, timeline};
use crate::console;
use crate::http::audit::Audited;
use crate::http::dispatch::{self, Admitted};
use crate::http::request::call::Request;
use crate::http::request::capacity::Capacity;
use crate::http::request::lines;
use crate::http::response::body::ResponseBody;
use crate::http::response::live::STREAMS_MAX;
use crate::http::response::reply::{self, Answer, Refusal, Reply};
pub use crate::http::service::Service;
use crate::http::sessions::Sessions;
use crate::http::slots::Slots;
use crate::http::{options, sign_on};
use crate::leases::Leases;
use crate::shared::{Facts, PATIENCE, SCRAPES_MAX, Shared, blocking};

/// Pause before a waiting call is retried.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// Maximum size of a request's head, and so of a token in it.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// A listener of the server.
#[derive(Debug)]
pub struct HttpListener {
    /// Its socket.
    pub socket: Listener,
    /// What it serves.
    pub service: Service,
    /// The certificates, if clients speak TLS.
    pub tls: Option<Arc<Tls>>,
    /// Whether every connection begins with a header of the PROXY protocol.
    pub proxy_protocol: bool,
}

/// The HTTP API's listeners and connections.
#[derive(Debug)]
pub struct HttpServer {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
    stop: watch::Sender<bool>,
}

impl HttpServer {
    /// Starts accepting clients on these listeners.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn start(broker: Arc<Broker>, facts: Facts, listeners: Vec<HttpListener>) -> io::Result<Self> {
        let leases = Arc::new(Leases::default());
        let lender: Arc<dyn LeaseHolder> = leases.clone();
        broker.connections().add_lender(Arc::downgrade(&lender));
        let sessions = Arc::new(
            Sessions::open(broker.console_sessions()).ending_after(facts.site.restrictions.session_timeout),
        );
        sessions.serve(&broker);
        leases.serve(&broker);
        let shared = Arc::new(Shared {
            connections: Arc::new(Semaphore::new(facts.max_connections)),
            scrapes: Arc::new(Semaphore::new(SCRAPES_MAX)),
            bodies: Capacity::new(broker.memory().clone()),
            broker,
            facts,
            leases,
            sessions,
            started: Instant::now(),
            past: Arc::default(),
            slots: Slots::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            pending_logins: Arc::default(),
            turned_away: LogRateLimiter::default(),
        });
        api::serve_commands(&shared);
        super::views::serve(&shared);
        let stop = watch::Sender::new(false);
        let begin = |listener| {
            tokio::spawn(lasting::task("http", accept(listener, shared.clone(), stop.subscribe())))
        };
        let mut tasks: Vec<_> = listeners.into_iter().map(begin).collect();
        if !tasks.is_empty() || shared.broker.is_in_cluster() {
            tasks.push(tokio::spawn(lasting::task("leases", end_leases(shared.clone()))));
        }
        if shared.broker.is_in_cluster() {
            tasks.push(tokio::spawn(lasting::task("tails", api::serve_tails(&shared.broker))));
            tasks.push(tokio::spawn(lasting::task("timeline", timeline::record(shared.clone()))));
        }
        Ok(Self { shared, tasks, stop })
    }

    /// Stops accepting, and waits at most `patience` for pending requests to complete.
    pub async fn stop(self, patience: Duration) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.stop.send_replace(true);
        self.shared.streams.close();
        let all = async {
            let _ = self.shared.connections.acquire_many(self.shared.facts.max_connections as u32).await;
            // A call keeps running after its client has disconnected.
            self.shared.slots.wait_until_idle().await;
        };
        if timeout(patience, all).await.is_err() {
            warn!("timed out waiting for pending HTTP requests at shutdown");
        }
    }
}

async fn accept(listener: HttpListener, shared: Arc<Shared>, stop: watch::Receiver<bool>) {
    let HttpListener { socket: listener, service, tls, proxy_protocol } = listener;
    let places = if service == Service::Metrics { &shared.scrapes } else { &shared.connections }.clone();
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                let Ok(place) = places.clone().try_acquire_owned() else {
                    shared.refuse_client(peer, "too many connections are open");
                    continue;
                };
                let (shared, stop, tls) = (shared.clone(), stop.clone(), tls.clone());
                let local = listener.address().clone();
                tokio::spawn(async move {
                    greet(socket, (tls, proxy_protocol), (peer, local, service), shared, stop).await;
                    drop(place);
                });
            }
            Err(problem) => {
                // Out of file descriptors or memory: open connections may end and free some.
                error!(%problem, "cannot accept an HTTP connection");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Configures a socket, reads the PROXY header, and performs the TLS handshake if the listener uses TLS.
async fn greet(
    mut socket: Stream,
    (tls, is_proxied): (Option<Arc<Tls>>, bool),
    (mut peer, mut local, service): (Source, Address, Service),
    shared: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    // Without this timeout a client that never reads could hold its connection slot. Unix sockets do not support it.
    posthouse_platform::limit_stalled_output(&socket, Some(PATIENCE));
    if is_proxied {
        let header = timeout(PATIENCE, proxy::read_header(&mut socket)).await;
        match header.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(Some((client, server))) => (peer, local) = (Source::Tcp(client), Address::Tcp(server)),
            Ok(None) => {}
            Err(problem) => {
                info!(%peer, %problem, "HTTP connection refused: proxy_protocol is on");
                return;
            }
        }
    }
    // Metrics listeners have no login.
    let pending = if service == Service::Metrics {
        None
    } else {
        // This connection already holds a slot.
        let free = shared.connections.available_permits() + 1;
        let Some(pending) = shared.pending_logins.add(peer.ip(), free) else {
            return shared.refuse_client(peer, "too many unauthenticated connections from this address");
        };
        Some(pending)
    };
    let is_openwire = tokio::select! {
        first = timeout(PATIENCE, socket.begins_with_openwire()) => first.ok(),
        () = async { drop(stop.wait_for(|stop| *stop).await) } => None,
    };
    match is_openwire {
        Some(false) => {}
        Some(true) => return info!(%peer, "an OpenWire client is on a port for HTTP: {OPENWIRE_CURE}"),
        None => return debug!(%peer, "HTTP connection closed without a request"),
    }
    let client = Client { peer, local, service, pending: Mutex::new(pending) };
    let Some(tls) = tls else { return serve(socket, client, shared, stop).await };
    match timeout(PATIENCE, tls.accept_stream(socket)).await {
        Ok(Ok(stream)) => serve(stream, client, shared, stop).await,
        Ok(Err(problem)) if problem.kind() == io::ErrorKind::InvalidData => {
            info!(%peer, %problem, "HTTPS connection refused");
        }
        Ok(Err(problem)) => debug!(%peer, %problem, "HTTPS connection lost during handshake"),
        Err(_) => debug!(%peer, "HTTPS connection closed: TLS handshake timed out"),
    }
}

/// The client of a connection.
struct Client {
    peer: Source,
    /// The listener's address, or the proxy's.
    local: Address,
    /// The listener's service.
    service: Service,
    /// `None` after the first authenticated request.
    pending: Mutex<Option<PendingLogin>>,
}

async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Client,
    shared: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    let client = Arc::new(client);
    let service = service_fn(|request| {
        let (client, shared) = (client.clone(), shared.clone());
        async move {
            let policy = shared.facts.site.restrictions.hsts_policy.as_deref();
            let policy = policy.and_then(|policy| HeaderValue::from_str(policy).ok());
            let mut response = answer(request, &client, shared).await;
            response.headers_mut().extend(policy.map(|policy| (STRICT_TRANSPORT_SECURITY, policy)));
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(PATIENCE)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(socket), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let stops = async { drop(stop.wait_for(|stop| *stop).await) };
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stops => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(problem) = ended {
        debug!(peer = %client.peer, %problem, "HTTP connection failed");
    }
}

async fn answer(
    mut request: HttpRequest<Incoming>,
    client: &Client,
    shared: Arc<Shared>,
) -> Response<ResponseBody> {
    if client.service == Service::Registry {
        let vhost = uri::encode(&shared.facts.registry_vhost);
        let rest = request.uri().path_and_query().and_then(|target| target.as_str().strip_prefix('/'));
        let target = format!("/api/{}/{vhost}/{}", registry::PATH, rest.unwrap_or_default());
        let Ok(target) = target.parse() else { return reply::response(Err(Refusal::not_found())) };
        *request.uri_mut() = target;
        return answer_call(request, client, &shared).await;
    }
    let site = &shared.facts.site;
    let is_inside = client.service != Service::Api || site.strip_prefix(request.uri_mut());
    if client.service != Service::Metrics
        && let Some(response) =
            shared.facts.web_sockets.answer(&mut request, client.service, (client.peer, &client.local))
    {
        return response;
    }
    if matches!(client.service, Service::WebSocket | Service::WebStomp) {
        return reply::response(Err(Refusal::not_found()));
    }
    if !is_inside {
        let Some(console) = site.redirection(request.uri().path()) else {
            return reply::response(Err(Refusal::not_found()));
        };
        let mut response = reply::response(Ok(Reply::Done));
        *response.status_mut() = StatusCode::FOUND;
        response.headers_mut().insert(LOCATION, console);
        return response;
    }
    let origin = request.headers().get(ORIGIN).cloned();
    let mut response = answer_call(request, client, &shared).await;
    if client.service == Service::Api {
        site.share(origin, response.headers_mut());
    }
    response
}

async fn answer_call(
    request: HttpRequest<Incoming>,
    client: &Client,
    shared: &Arc<Shared>,
) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    if client.service == Service::Api
        && let Some(file) = console::response(&head.method, head.uri.path(), &head.headers)
    {
        return file;
    }
    let mut request = Request::new(head.method, &head.uri, head.headers);
    let is_registry = registry::resolve(&mut request);
    let respond = |answer: Answer| {
        reply::response(answer.map_err(|it| if is_registry { it.for_registry() } else { it }))
    };
    if let Some(response) = options::answer(&request).filter(|_| client.service == Service::Api) {
        return response;
    }
    if client.service == Service::Api
        && let Some(response) = sign_on::answer(shared, &request, client.peer.ip()).await
    {
        return response;
    }
    // Authorise first: an unauthenticated client could send a large body.
    let admitted = match dispatch::admit(shared, request, (client.peer.ip(), client.service)).await {
        Ok(admitted) => Arc::new(admitted),
        Err(refusal) => return respond(Err(refusal)),
    };
    if admitted.has_login() {
        client.pending.lock().take();
    }
    let audited = Audited::new(shared, &admitted, client.peer.ip());
    // Handlers give the exact reason, which is worth reading a small body for.
    if body.size_hint().upper().is_none_or(|bytes| bytes > HEAD_BYTES_MAX as u64)
        && let Err(refusal) = admitted.check_vhost(shared)
    {
        audited.note_if_denied(&refusal);
        return respond(Err(refusal));
    }
    if admitted.takes_lines() {
        return reply::response(
            audited.record(&Bytes::new(), lines::answer(body, admitted.clone(), shared)).await,
        );
    }
    let body = match admitted.body_bytes_max() {
        Some(most) => shared.bodies.read(body, most).await,
        None => Ok((Bytes::new(), shared.bodies.share())),
    };
    let mut silent = Vec::new();
    let mut response = respond(match body {
        // The body's capacity stays reserved until the response is ready.
        Ok((body, _share)) => {
            audited.record(&body, handle(admitted.clone(), body.clone(), shared, &mut silent)).await
        }
        Err(refusal) => Err(refusal),
    });
    if let ResponseBody::Whole(bytes) = response.body_mut() {
        *bytes = shared.broker.memory().charged(Purpose::Http, std::mem::take(bytes));
    }
    let names: Vec<&str> = silent.iter().map(|node| node.name.as_str()).collect();
    if let Some(names) = names.join(", ").parse().ok().filter(|_| !silent.is_empty()) {
        response.headers_mut().insert(SILENT_NODES, names);
    }
    response
}

/// Runs a call's handler until it has a result. Waits without a slot or a thread: many calls may be waiting.
async fn handle(
    admitted: Arc<Admitted>,
    body: Bytes,
    shared: &Arc<Shared>,
    silent: &mut Vec<SilentNode>,
) -> Answer {
    let (pool, since) = (admitted.pool(), Instant::now());
    loop {
        let (admitted, for_call, body) = (admitted.clone(), shared.clone(), body.clone());
        let begin = move || admitted.answer(&for_call, &body, since, &Imported::default());
        let answer;
        (answer, *silent) = shared.slots.run(pool, || noting_silence(begin)).await;
        let mut reply = answer?;
        if let Reply::Awaiting(rest) = reply {
            reply = shared.slots.run(pool, rest.await).await?;
        }
        while let Reply::Continue { after, rest } = reply {
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            reply = shared.slots.run(pool, rest).await?;
        }
        if !matches!(reply, Reply::RetryLater) {
            return Ok(reply);
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// Requeues the messages of expired leases, until the task is aborted.
async fn end_leases(shared: Arc<Shared>) {
    // A check reads all leases, so there are at most twenty in a second.
    const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
    loop {
        let left = shared.leases.next_expiry().map(|at| at.saturating_duration_since(Instant::now()));
        tokio::time::sleep(left.unwrap_or(PAUSES.1).clamp(PAUSES.0, PAUSES.1)).await;
        if left.is_some() {
            let shared = shared.clone();
            blocking(move || shared.leases.requeue_expired(&shared.broker)).await;
        }
    }
}
