//! Encryption at rest in a running broker: the thread that rotates keys, and what operators ask of it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use posthouse_node::actions::AdminError;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::{Inquiry, check_confirmed};
use posthouse_node::cluster::requests::relay::Command;
use posthouse_storage::engine::KeyUsage;
use posthouse_storage::keys::KeySource;
use posthouse_tiering::{Objects, status as tiering};
use serde::{Deserialize, Serialize};
use tracing::{error, info};

/// The pause between two looks for a rotation, and the shortest after a turn that has copied nothing.
const PAUSE: Duration = Duration::from_millis(200);

/// The longest such pause. A rotation may wait for a backup, or for a node that needs old entries of the log.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Starts the thread that replaces older data, if the broker is encrypted.
pub(super) fn start_rotating(broker: &Arc<Broker>) -> io::Result<()> {
    let Some(weak) = broker.is_encrypted().then(|| Arc::downgrade(broker)) else { return Ok(()) };
    broker.workers().spawn("rotation", move |stopping| {
        let (mut pause, mut last_problem) = (Duration::ZERO, None);
        while stopping.pause(pause)
            && let Some(broker) = weak.upgrade()
            && let Some(storage) = broker.store().storage()
        {
            if !storage.messages.is_rotating() || broker.has_waiting_groups() || broker.alarms().disk() {
                pause = PAUSE;
                continue;
            }
            let turn = storage.rotate(&*broker);
            pause =
                if matches!(turn, Ok(1..)) { Duration::ZERO } else { (2 * pause).clamp(PAUSE, PAUSE_MAX) };
            match turn.map_err(|problem| (problem.to_string(), problem.is_fatal())) {
                Ok(_) if !storage.messages.is_rotating() => {
                    info!("all data is encrypted with the newest key");
                    pause = PAUSE;
                }
                Err(_) if stopping.is_requested() => {}
                Err((problem, true)) => broker.fatal(&problem),
                Err((problem, false)) if last_problem.replace(problem.clone()).as_ref() != Some(&problem) => {
                    error!(problem, "cannot rotate the encryption key, will retry");
                }
                _ => {}
            }
        }
    })
}

/// The data of one node under one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRow {
    /// The node.
    pub node: String,
    /// The id of the key, or `clear`.
    pub key: String,
    /// `current` for the key of new data, `replacing` for older data, `tiered` for the objects of streams, and `off`
    /// for a node without encryption.
    pub state: String,
    /// Bytes of files; unknown without encryption.
    pub bytes: Option<u64>,
}

/// Lists a node's rows, after it has read its keys again if it is to `reload`.
#[derive(Serialize, Deserialize)]
struct ListKeys {
    reload: bool,
}

impl Command for ListKeys {
    const NAME: &str = "list_encryption_keys";
    const IS_BULKY: bool = false;
    type Output = Result<Vec<KeyRow>, String>;
}

/// The keys of a node, as operators see and change them.
#[derive(Clone, Debug)]
pub struct Encryption {
    source: Option<KeySource>,
    objects: Option<Arc<Objects>>,
}

impl Encryption {
    /// Answers other nodes from now on. The broker's keys came from `source`.
    pub fn serve(broker: &Arc<Broker>, objects: Option<&Arc<Objects>>, source: Option<KeySource>) -> Self {
        let encryption = Self { source, objects: objects.cloned() };
        let own = encryption.clone();
        broker.serve_command(move |broker, ListKeys { reload }| Ok(own.list(broker, reload)));
        encryption
    }

    /// Has every node read its keys again, and replace older data in the background.
    ///
    /// # Errors
    /// A node has no encryption, cannot read its keys, lacks one that it needs, or does not answer.
    pub fn rotate(&self, broker: &Broker) -> Result<Vec<KeyRow>, AdminError> {
        let failed = |node: &str, reason| AdminError::OnNode { node: node.to_owned(), reason };
        let mut rows =
            self.list(broker, true).map_err(|reason| failed(&broker.settings().node_name, reason))?;
        let answers = Inquiry::of_others(broker, &ListKeys { reload: true }).answers();
        check_confirmed(broker, &answers)?;
        for (node, answer) in answers {
            rows.append(&mut answer.map_err(|reason| failed(&node, reason))?);
        }
        Ok(rows)
    }

    fn list(&self, broker: &Broker, reload: bool) -> Result<Vec<KeyRow>, String> {
        let objects = self.objects.as_ref();
        if reload {
            let (source, storage) = self.source.as_ref().zip(broker.store().storage()).ok_or(
                "encryption is off: set encryption.key_file or encryption.key_command, and start the broker again",
            )?;
            let keys = source.load()?;
            tiering::check_keys(broker, objects, Some(&keys))?;
            storage.messages.change_keys(&keys).map_err(|problem| problem.to_string())?;
        }
        Ok(own_rows(broker, objects))
    }
}

/// Lists what each node has under each key. Blocks while other nodes are asked.
pub fn status(broker: &Broker, objects: Option<&Arc<Objects>>) -> Vec<KeyRow> {
    let all = Inquiry::of_others(broker, &ListKeys { reload: false }).with_own(Ok(own_rows(broker, objects)));
    all.into_iter().flatten().flatten().collect()
}

/// The rows of this node.
pub fn own_rows(broker: &Broker, objects: Option<&Arc<Objects>>) -> Vec<KeyRow> {
    let row = |usage: Option<&KeyUsage>, state: &str| KeyRow {
        node: broker.settings().node_name.clone(),
        key: usage.and_then(|usage| usage.key).map_or("clear".to_owned(), |key| key.to_string()),
        state: state.to_owned(),
        bytes: usage.map(|usage| usage.bytes),
    };
    let all = broker.store().storage().map(|storage| storage.key_usage()).unwrap_or_default();
    let Some((current, older)) = all.split_last() else { return vec![row(None, "off")] };
    let tiered = tiering::key_usage(broker, objects)
        .into_iter()
        .map(|(key, bytes)| row(Some(&KeyUsage { key, bytes }), "tiered"));
    older
        .iter()
        .map(|usage| row(Some(usage), "replacing"))
        .chain([row(Some(current), "current")])
        .chain(tiered)
        .collect()
}
