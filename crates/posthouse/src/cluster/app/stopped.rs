//! The process between `stop_app` and `start_app`. It has no broker, and answers on the control socket only.

use std::path::PathBuf;
use std::sync::Arc;

use posthouse_admin::losses::Loss;
use posthouse_control::app::{self, Reply, STOPPED};
use posthouse_control::commands::DRY_RUN;
use posthouse_control::starting::{StartingControl, StartingNode};
use posthouse_model::sync::Mutex;
use posthouse_storage::keys::KeySource;
use posthouse_storage::reset;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};

use super::{Phase, change_to, end_phase, invitation, note};
use crate::cluster::text;
use crate::config::{Settings, Storage};
use crate::ctl::reset_losses;
use crate::output::logging;
use crate::output::terminal::absolute;
use crate::process::signals::StopSignals;

struct Stopped {
    settings: Settings,
    data_dir: PathBuf,
    /// Held while a command reads or changes the data directory.
    turn: Mutex<()>,
}

/// Answers commands, and returns at a signal to stop.
pub(super) fn wait(settings: &Settings) -> Result<(), String> {
    logging::start(&settings.logging.filter, settings.logging.format);
    let runtime = Builder::new_current_thread().enable_all().build().map_err(text)?;
    let data_dir = absolute(&settings.server.data_dir);
    let stopped = Stopped { settings: settings.clone(), data_dir: data_dir.clone(), turn: Mutex::default() };
    app::install(Box::new(move |command, args| stopped.answer(command, args)));
    let node = StartingNode {
        version: env!("CARGO_PKG_VERSION"),
        name: settings.node_name(),
        nodes: note::members(&data_dir)?,
        data_dir,
        waiting_for: Box::new(|| STOPPED.to_owned()),
        broker: Arc::default(),
        stop: end_phase,
        standby: None,
    };
    let path = settings.server.control_path().ok_or("server.control_socket: start_app needs the socket")?;
    let ended = runtime.block_on(async {
        let (mut stop, _ignored) = (StopSignals::new()?, signal(SignalKind::hangup())?);
        let _control = StartingControl::listen(&path, node)?;
        tracing::info!("the broker is stopped until start_app");
        stop.wait().await;
        Ok::<_, std::io::Error>(())
    });
    // This lets a reset finish.
    runtime.shutdown_timeout(std::time::Duration::from_secs(5));
    ended.map_err(text)
}

impl Stopped {
    fn answer(&self, command: &str, args: &Value) -> Option<Result<Reply, String>> {
        if matches!(command, "ping" | "status") {
            return None;
        }
        let _turn = self.turn.lock();
        let answer = match command {
            "stop" => return None,
            "start_app" => return Some(Ok(change_to(Phase::Running))),
            "stop_app" => Ok(Value::Null),
            "reset" => self.reset(),
            "join_cluster" => self.join(args["node"].as_str()?),
            DRY_RUN if args["command"] == "reset" => self.losses().map(|losses| json!(losses)),
            _ => Err(format!("node {} is stopped: run start_app", self.settings.node_name())),
        };
        Some(answer.map(Reply::Done).map_err(|problem| format!("{command}: {problem}")))
    }

    /// Empties a standalone broker. Many entry points reset and join at every start of their container. If members
    /// obeyed, a restart of all containers would destroy the majority, and confirmed messages with it.
    fn reset(&self) -> Result<Value, String> {
        if !note::members(&self.data_dir)?.is_empty() {
            let kept = format!(
                "this node was NOT reset, because its cluster may depend on its data; to delete that anyway, run \
                 reset --data-dir {}",
                self.data_dir.display()
            );
            tracing::warn!("{kept}");
            return Ok(json!({"kept": kept}));
        }
        let losses = self.losses()?;
        self.empty(&losses)?;
        note::remove(&self.data_dir)?;
        Ok(json!({"lost": losses}))
    }

    /// Makes the next start join the cluster of a node. Nothing is deleted before that node has agreed.
    fn join(&self, node: &str) -> Result<Value, String> {
        let Self { settings, data_dir, .. } = self;
        let has_host = node.split_once('@').is_some_and(|(_, host)| !host.is_empty());
        if !has_host || node.contains(char::is_whitespace) || node == settings.node_name() {
            return Err(format!("expected another node, such as rabbit@host, got {node:?}"));
        }
        match note::members(data_dir)? {
            members if members.iter().any(|member| member == node) => return Ok(json!({})),
            members if members.is_empty() => {}
            members => return Err(format!("this node is in another cluster, of {}", members.join(", "))),
        }
        if settings.cluster.listen.is_some() {
            return Err("the settings of this node list its peers, which it joins at start_app".to_owned());
        }
        let listen = settings.cluster.listen_for_joins.filter(|_| settings.server.storage == Storage::Log);
        let listen = listen.ok_or(
            "expected RABBITMQ_ERLANG_COOKIE or the file .erlang.cookie, storage on disk, and cluster.listen_for_joins \
             not \"off\", which is its default with the hardened profile",
        )?;
        let losses = self.losses()?;
        if let Some(loss) = losses.iter().find(|loss| loss.what.starts_with("messages")) {
            let count = loss.count.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
            return Err(format!(
                "joining would delete this node's messages ({count}): move them, or run reset"
            ));
        }
        Handle::current().block_on(invitation::invite(settings, &note::address_of(node, listen)))?;
        self.empty(&losses)?;
        note::write(data_dir, node)?;
        Ok(json!({"lost": losses}))
    }

    /// Counts what [`Self::reset`] deletes.
    fn losses(&self) -> Result<Vec<Loss>, String> {
        if !self.has_directory() || !note::members(&self.data_dir)?.is_empty() {
            return Ok(Vec::new());
        }
        let keys = self.settings.encryption.source()?.as_ref().map(KeySource::load).transpose()?;
        let mut losses = reset_losses::count_in(&self.data_dir, || reset_losses::read(&self.data_dir, keys))?;
        losses.retain(|loss| !loss.is_nothing());
        Ok(losses)
    }

    fn empty(&self, losses: &[Loss]) -> Result<(), String> {
        for loss in losses {
            tracing::warn!(count = loss.count, "deleting the {} of {}", loss.what, loss.of);
        }
        if self.has_directory() { reset::empty(&self.data_dir).map_err(text) } else { Ok(()) }
    }

    fn has_directory(&self) -> bool {
        self.settings.server.storage == Storage::Log && self.data_dir.exists()
    }
}
