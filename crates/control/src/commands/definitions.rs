//! Exporting and importing definitions. The document that is imported follows the request's line.

use posthouse_admin::AdminError;
use posthouse_admin::definitions::{self, ImportOptions};
use posthouse_admin::losses::Loss;
use posthouse_model::compatibility::COMPATIBLE_VERSION;
use posthouse_model::text::json::object_of;
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Shared, dry_run};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    ExportDefinitions {},
    ImportDefinitions {
        /// How many bytes follow.
        bytes: usize,
        /// The target virtual host of all definitions; none to use the ones in the document.
        vhost: Option<String>,
        /// See [`ImportOptions`].
        #[serde(default)]
        holds_links: bool,
        #[serde(default)]
        is_trial: bool,
    },
}

impl Command {
    /// How many bytes follow the request's line.
    pub(super) fn payload_bytes(&self) -> Option<usize> {
        match self {
            Self::ExportDefinitions {} => None,
            Self::ImportDefinitions { bytes, .. } => Some(*bytes),
        }
    }
}

/// Runs an export.
pub(super) fn export(shared: &Shared) -> Value {
    definitions::export(&shared.broker, COMPATIBLE_VERSION, shared.facts.version)
}

/// Runs an import.
pub(super) fn import(broker: &Broker, command: &Command, document: &[u8]) -> Result<Value, AdminError> {
    let options = match *command {
        Command::ImportDefinitions { ref vhost, holds_links, is_trial, .. } => {
            ImportOptions { vhost: vhost.as_deref(), leaves_out_conflicts: false, holds_links, is_trial }
        }
        Command::ExportDefinitions {} => ImportOptions::default(),
    };
    let imported = definitions::import(broker, document, options)?;
    let counts = imported.counts.into_iter().map(|(section, count)| (section.to_owned(), Value::from(count)));
    Ok(json!({"imported": Value::Object(object_of(counts)), "left_out": imported.left_out}))
}

/// Returns what the command would lose.
pub(super) fn losses(shared: &Shared, command: &Command, document: &[u8]) -> Result<Vec<Loss>, Failure> {
    let Command::ImportDefinitions { vhost, .. } = command else { return Err(dry_run::missing()) };
    Ok(definitions::losses(&shared.broker, document, vhost.as_deref())?)
}
