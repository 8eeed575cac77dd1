//! The control socket: an operator's commands to a running broker, over a Unix socket that only its owner may use.
//!
//! One JSON object per line each way, answered in order. A request has at most [`MAX_REQUEST_BYTES`] bytes with its
//! line feed; an answer is as long as what is listed.
//!
//! ```text
//! request   {"v":1,"command":"list_queues","args":{"vhost":"/"}}
//! answer    {"v":1,"ok":[{"name":"orders","messages":3,..},..]}            "warnings":[..] when nodes did not answer
//!           {"v":1,"error":"user 'x' does not exist","kind":"state"}     kind: "state" or "usage"
//!                                                                       "mistakes":[..] when there are several
//!                                                                       "cause":".." for some: [`commands::Cause`]
//!                                                                       "pending":true when a wait may be repeated
//! ```
//!
//! After the lines of `import_definitions`, `publish` and `import_messages` come as many bytes as their argument
//! `bytes` says: the document, the bodies of messages, or messages as lines; at most
//! [`posthouse_vhosts::definitions::MAX_BYTES`] bytes, or for a document
//! [`posthouse_vhosts::definitions::document_bytes_max`]. One that claims more is answered, and ends the connection.
//!
//! `v` is 1. `args` may be left out when there are none; the names of commands and arguments are those of
//! [`commands::Command`]. After a bad line the answer says why, and the connection goes on; after one that is too long
//! it ends. Passwords are in requests only, and never in answers, errors or the log. `stop` is answered at once, and
//! its connection stays open until the process is about to end.
//!
//! `dry_run` has the `command` and `args` of another request as its arguments, and answers with the
//! [losses](posthouse_admin::losses::Loss) that this request would cause.
//!
//! With `"node":{"name":"rabbit@b"}` (an [`addressee::Addressee`]) that node of the cluster runs the request. With
//! `"resolve":true` as well nothing is run, and the answer is `{"node":"rabbit@b"}`. Earlier releases ignore both.
//!
//! Users of the HTTP API can send the same requests: see [`remote`].

pub mod addressee;
pub mod app;
mod audit;
mod caller;
pub mod commands;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod other_nodes;
pub mod remote;
pub mod starting;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_admin::backup::Backups;
use posthouse_admin::remote_commands::RemoteCommands;
use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use posthouse_runtime::Parts;
use posthouse_runtime::encryption::Encryption;
use posthouse_sockets::{Address, unix};
use posthouse_tls::server::Tls;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, Semaphore};
use tracing::{debug, error, warn};

use caller::Caller;
use commands::{Command, Failure, Held, Outcome};
use other_nodes::{Destination, Relay};

/// The file in the data directory.
pub const FILE_NAME: &str = "control.sock";
/// Bytes of a request, its line feed included.
pub const MAX_REQUEST_BYTES: u64 = 64 * 1024;
/// Connections at a time; more wait.
const MAX_CONNECTIONS: usize = 16;
/// How long a connection may send nothing, or not read its answer.
const PATIENCE: Duration = Duration::from_secs(60);

/// Process information for `status` that the broker itself does not have.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The state of the broker's features.
    pub parts: Parts,
    /// The backups of this node.
    pub backups: Arc<Backups>,
    /// Its keys.
    pub encryption: Encryption,
    /// The program's version.
    pub version: &'static str,
    /// The listeners, such as `AMQP 0-9-1 on 127.0.0.1:5672`.
    pub listeners: Vec<String>,
    /// The same, with RabbitMQ's names of their protocols.
    pub endpoints: Vec<(&'static str, Address)>,
    /// Their certificates.
    pub tls: Option<Arc<Tls>>,
    /// Bytes of memory that the broker may use.
    pub memory_bytes: u64,
    /// The data directory; none if nothing is persisted.
    pub data_dir: Option<PathBuf>,
    /// Changes the log filter, or returns an error text.
    pub set_log_filter: fn(&str) -> Result<(), String>,
}

/// State shared by all control connections.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) broker: Arc<Broker>,
    pub(crate) facts: Facts,
    pub(crate) started: Instant,
    stop: Notify,
    places: Semaphore,
    /// One permit per running command; closed when the broker stops.
    running: Semaphore,
}

/// The control socket of a running broker; dropping it removes the socket.
#[derive(Debug)]
pub struct Control {
    shared: Arc<Shared>,
    /// The path of the socket, and the task that accepts its connections.
    socket: Option<(PathBuf, tokio::task::JoinHandle<()>)>,
}

impl Control {
    /// Listens on a Unix socket. One that a killed broker left there is replaced. Without a path, only users of the
    /// HTTP API can send commands.
    ///
    /// # Errors
    /// When the socket cannot be made: the path is longer than the system allows (about 107 bytes), its directory is
    /// missing, something else than a socket is there, or another broker listens on it.
    pub fn listen(broker: Arc<Broker>, path: Option<&Path>, facts: Facts) -> io::Result<Self> {
        let listener = path.map(bind).transpose()?;
        let shared = Arc::new(Shared {
            broker,
            facts,
            started: Instant::now(),
            stop: Notify::new(),
            places: Semaphore::new(MAX_CONNECTIONS),
            running: Semaphore::new(MAX_CONNECTIONS),
        });
        let Some((path, listener)) = path.zip(listener) else { return Ok(Self { shared, socket: None }) };
        other_nodes::serve(&shared);
        let task = tokio::spawn(lasting::task("control", accept(listener, shared.clone())));
        Ok(Self { shared, socket: Some((path.to_owned(), task)) })
    }

    /// Returns what runs the commands that arrive through the HTTP API.
    pub fn remote(&self) -> Arc<dyn RemoteCommands> {
        self.shared.clone()
    }

    /// Waits for a `stop` command. Cancel-safe.
    pub async fn stop_requested(&self) {
        self.shared.stop.notified().await;
    }

    /// Stops accepting commands, and waits at most `patience` for running ones to finish.
    pub async fn stop(&self, patience: Duration) {
        self.socket.iter().for_each(|(_, task)| task.abort());
        let all = self.shared.running.acquire_many(MAX_CONNECTIONS as u32);
        if tokio::time::timeout(patience, all).await.is_err() {
            warn!("control command did not finish before shutdown");
        }
        self.shared.running.close();
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        let Some((path, task)) = &self.socket else { return };
        task.abort();
        // A leftover socket file is replaced at the next start.
        let _ = std::fs::remove_file(path);
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    let socket = unix::bind(path, 0o600)?;
    socket.listen(MAX_CONNECTIONS as i32)?;
    socket.set_nonblocking(true)?;
    UnixListener::from_std(socket.into())
}

async fn accept(listener: UnixListener, shared: Arc<Shared>) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let shared = shared.clone();
                tokio::spawn(async move {
                    // Never closed, so never an error.
                    let Ok(_place) = shared.places.acquire().await else { return };
                    if let Err(problem) = serve(socket, &shared).await {
                        debug!(%problem, "a control connection ended");
                    }
                });
            }
            Err(problem) => {
                // Out of file descriptors or memory: open connections may end and free some.
                error!(%problem, "cannot accept a control connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(socket: UnixStream, shared: &Arc<Shared>) -> io::Result<()> {
    let operator = &audit::Operator::of(&socket, &shared.broker);
    let (input, mut output) = socket.into_split();
    let mut input = BufReader::new(input);
    let (mut line, held) = (Vec::new(), Arc::<Held>::default());
    let mut relay = Relay::new(&shared.broker);
    loop {
        line.clear();
        let mut limited = (&mut input).take(MAX_REQUEST_BYTES);
        let read = tokio::time::timeout(PATIENCE, limited.read_until(b'\n', &mut line)).await??;
        if read == 0 {
            return Ok(());
        }
        let complete = line.last() == Some(&b'\n');
        let parsed = if complete { commands::parse(&line) } else { Err(not_a_line(read)) };
        let payload_bytes = parsed.as_ref().ok().and_then(Command::payload_bytes).unwrap_or(0);
        let fits = parsed.as_ref().ok().is_none_or(|command| payload_bytes <= command.payload_bytes_max());
        let outcome = match parsed {
            Ok(command) if !fits => Err(command.refuse_payload(payload_bytes)),
            Ok(command) => {
                let payload = read_payload(&mut input, payload_bytes).await?;
                match other_nodes::destination(&shared.broker, &line) {
                    Ok(Destination::Here) => {
                        let request = audit::Request { operator, line: &line, relayed_to: None };
                        let run = |payload| answer(command, payload, shared, held.clone());
                        request.record(&shared.broker, payload, run).await
                    }
                    Ok(Destination::Node(node)) => {
                        let request =
                            audit::Request { operator, line: &line, relayed_to: Some(node.clone()) };
                        let (relay, line) = (&mut relay, &line);
                        let run = move |payload| relay.run(node, (operator, line), payload);
                        request.record(&shared.broker, payload, run).await
                    }
                    Ok(Destination::Resolved(node)) => Ok(Outcome::Done(serde_json::json!({"node": node}))),
                    Err(failure) => Err(failure),
                }
            }
            Err(failure) => Err(failure),
        };
        let mut text = commands::encode(&outcome);
        text.push('\n');
        tokio::time::timeout(PATIENCE, output.write_all(text.as_bytes())).await??;
        if matches!(outcome, Ok(Outcome::Stop)) {
            tracing::info!("asked to stop over the control socket");
            shared.stop.notify_one();
            // The connection stays open until the process exits.
            return std::future::pending().await;
        }
        if !complete || !fits || relay.has_stopped_node().await {
            return Ok(());
        }
    }
}

fn not_a_line(read: usize) -> Failure {
    Failure::usage(format!(
        "expected a line of at most {MAX_REQUEST_BYTES} bytes, got {read} bytes without a line feed"
    ))
}

/// Reads the payload after a line. Memory grows with the bytes received, not with the announced size.
async fn read_payload(input: &mut (impl AsyncRead + Unpin), bytes: usize) -> io::Result<Vec<u8>> {
    let mut payload = Vec::new();
    let mut limited = input.take(bytes as u64);
    while payload.len() < bytes {
        let read = tokio::time::timeout(PATIENCE, limited.read_buf(&mut payload)).await??;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(payload)
}

async fn answer(
    command: Command,
    payload: Vec<u8>,
    shared: &Arc<Shared>,
    held: Arc<Held>,
) -> Result<Outcome, Failure> {
    let Ok(_running) = shared.running.acquire().await else {
        return Err(Failure::state("the broker is stopping"));
    };
    let shared = shared.clone();
    // Commands may block, to hash passwords or persist definitions.
    let done = tokio::task::spawn_blocking(move || {
        commands::run(&shared, &Caller::Operator, command, &payload, &held)
    })
    .await;
    done.unwrap_or_else(|_| {
        Err(Failure::state("the command failed with an internal error, see the broker's log"))
    })
}

#[cfg(test)]
mod tests;
