//! The control socket of a node that waits for its cluster, or of a standby. It answers `ping`, `status` and `stop`,
//! and refuses the commands of a broker with the reason. The answers to the first two have `waiting_for`. A connection
//! has one request. A node whose cluster has lost its majority also accepts the command that recovers it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::addressee::Addressee;
use super::commands::lost_nodes::ForceForget;
use super::commands::{self, Failure, Outcome};
use super::{MAX_CONNECTIONS, MAX_REQUEST_BYTES, PATIENCE, bind};

/// A node that does not serve clients yet.
pub struct StartingNode {
    /// The program's version.
    pub version: &'static str,
    /// Its name.
    pub name: String,
    /// The nodes of its cluster, if it has one yet.
    pub nodes: Vec<String>,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Says what it waits for now.
    pub waiting_for: Box<dyn Fn() -> String + Send + Sync>,
    /// Its broker, once that runs a replica of the definitions.
    pub broker: Arc<OnceLock<Weak<Broker>>>,
    /// Ends the process.
    pub stop: fn(),
    /// Set if it is a standby.
    pub standby: Option<Box<dyn Standby>>,
}

/// The commands of a standby.
pub trait Standby: Send + Sync {
    /// Returns its row.
    fn status(&self) -> Value;

    /// Promotes it. Blocks.
    ///
    /// # Errors
    /// It stays a standby, for this reason.
    fn promote(&self, is_forced: bool) -> Result<Value, String>;

    /// Returns the rows of what a promotion would lose.
    ///
    /// # Errors
    /// The promotion would be refused.
    fn losses_of_promotion(&self, is_forced: bool) -> Result<Value, String>;
}

/// The socket of a [`StartingNode`]; dropping it makes way for [`Control`](super::Control).
pub struct StartingControl {
    path: PathBuf,
    task: JoinHandle<()>,
}

struct Responder {
    node: StartingNode,
    path: PathBuf,
    started: Instant,
}

impl StartingControl {
    /// Listens on a Unix socket, on the current runtime.
    ///
    /// # Errors
    /// As [`Control::listen`](super::Control::listen).
    pub fn listen(path: &Path, node: StartingNode) -> io::Result<Self> {
        let responder = Arc::new(Responder { node, path: path.to_owned(), started: Instant::now() });
        Ok(Self {
            task: tokio::spawn(lasting::task("control", responder.accept(bind(path)?))),
            path: path.to_owned(),
        })
    }
}

impl Drop for StartingControl {
    fn drop(&mut self) {
        self.task.abort();
        // A leftover socket file is replaced by the next listener.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Responder {
    async fn accept(self: Arc<Self>, listener: UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() == MAX_CONNECTIONS {
                connections.join_next().await;
            }
            match listener.accept().await {
                Ok((socket, _)) => _ = connections.spawn(self.clone().serve(socket)),
                // Out of file descriptors or memory: open connections may end and free some.
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: UnixStream) -> io::Result<()> {
        let (mut socket, mut line) = (BufReader::new(socket), Vec::new());
        timeout(PATIENCE, (&mut socket).take(MAX_REQUEST_BYTES).read_until(b'\n', &mut line)).await??;
        let own = self.clone();
        let answer = move || {
            commands::parse(&line)
                .and_then(|_| own.answer(&serde_json::from_slice(&line).unwrap_or_default()))
        };
        let outcome = spawn_blocking(answer).await?;
        socket.write_all(format!("{}\n", commands::encode(&outcome)).as_bytes()).await?;
        if matches!(outcome, Ok(Outcome::Stop)) {
            tracing::info!("asked to stop over the control socket");
            let _ = std::fs::remove_file(&self.path);
            (self.node.stop)();
        }
        // The client reads the answer only after it has sent its payload.
        socket.shutdown().await?;
        timeout(PATIENCE, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await?.map(drop)
    }

    fn answer(&self, request: &Value) -> Result<Outcome, Failure> {
        let StartingNode { version, name, nodes, data_dir, waiting_for, standby, .. } = &self.node;
        let nodes: Vec<&str> = nodes.iter().chain([name]).map(String::as_str).collect();
        let is_meant = |node: Addressee| node.find(name, &nodes) == Ok(name.as_str());
        let is_for_this_node =
            request["node"].is_null() || Addressee::deserialize(&request["node"]).is_ok_and(is_meant);
        let broker = self.node.broker.get().and_then(Weak::upgrade);
        if is_for_this_node
            && standby.is_none()
            && request["resolve"] != true
            && let Some(answer) = ForceForget::answer_while_starting(broker, request)
        {
            return answer.map(Outcome::Done);
        }
        let command = request["command"].as_str().filter(|_| is_for_this_node);
        match (command, standby) {
            (Some(_), _) if request["resolve"] == true => Ok(Outcome::Done(json!({"node": name}))),
            (Some(command), None) if let Some(answer) = super::app::answer(command, &request["args"]) => {
                answer
            }
            (Some("ping"), _) => Ok(Outcome::Done(json!({"waiting_for": waiting_for()}))),
            (Some("standby_status"), Some(standby)) => Ok(Outcome::Done(json!([standby.status()]))),
            (Some("promote_standby"), Some(standby)) => {
                standby.promote(request["args"]["force"] == true).map(Outcome::Done).map_err(Failure::state)
            }
            (Some(commands::DRY_RUN), Some(standby)) if request["args"]["command"] == "promote_standby" => {
                let is_forced = request["args"]["args"]["force"] == true;
                standby.losses_of_promotion(is_forced).map(Outcome::Done).map_err(Failure::state)
            }
            (Some("status"), _) => Ok(Outcome::Done(json!({
                "version": version,
                "pid": std::process::id(),
                "uptime_seconds": self.started.elapsed().as_secs(),
                "data_dir": data_dir.display().to_string(),
                "waiting_for": waiting_for(),
            }))),
            (Some("stop"), _) => Ok(Outcome::Stop),
            (_, Some(_)) => {
                Err(Failure::state(format!("node {name} is a standby, and waits for {}", waiting_for())))
            }
            _ => Err(Failure::state(format!("node {name} is starting, and waits for {}", waiting_for()))),
        }
    }
}
