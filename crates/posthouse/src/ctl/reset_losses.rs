//! Counts what `reset` would delete from the data directory of a stopped node.

use std::fs;
use std::path::Path;

use posthouse_admin::losses::Loss;
use posthouse_cluster::{LogOptions, Replay};
use posthouse_storage::check::{self, CheckReport};
use posthouse_storage::keys::Keyring;
use posthouse_storage::meta::MetaTable;
use posthouse_storage::reset;
use posthouse_vhosts::database::DEFAULT_FILE;

use super::client::CtlError;
use super::command_line::Request;
use super::stopped;
use crate::offline::OfflineArgs;

/// Counting reads all segments. Before a real reset, that is done only up to this many bytes.
const NOTICE_BYTES_MAX: u64 = 256 << 20;

const DEFINITIONS: [(MetaTable, &str); 6] = [
    (MetaTable::Queues, "queues and streams"),
    (MetaTable::Exchanges, "exchanges"),
    (MetaTable::Bindings, "bindings"),
    (MetaTable::Parameters, "policies and parameters"),
    (MetaTable::Vhosts, "virtual hosts"),
    (MetaTable::Users, "users"),
];

/// Returns all that the directory has, including what other nodes have too. Damage or a missing key leaves numbers
/// unknown, and is no error: such a directory can still be reset.
pub(super) fn count(request: &Request) -> Result<Vec<Loss>, CtlError> {
    if super::app::is_reset(request) {
        return super::dry_run::ask_broker(request, "reset", serde_json::json!({}));
    }
    let dir = stopped::directory(request)?;
    let is_read = request.is_dry_run || bytes_in(&dir.join("segments")) <= NOTICE_BYTES_MAX;
    let offline = OfflineArgs { config: request.config.as_ref().map(Into::into), key_file: None };
    let report = || read(&dir, is_read.then(|| offline.load())?.ok()?.1);
    count_in(&dir, report).map_err(|problem| CtlError::State(format!("reset: {problem}")))
}

/// The same for a directory whose contents `report` reads.
pub(crate) fn count_in(
    dir: &Path,
    report: impl FnOnce() -> Option<CheckReport>,
) -> Result<Vec<Loss>, String> {
    if !reset::has_data(dir).map_err(stopped::advise)? {
        return Ok(Vec::new());
    }
    let report = report();
    let loss = |count, what: &str| Loss { count, what: what.to_owned(), of: dir.display().to_string() };
    let messages = report.as_ref().filter(|report| report.damages.is_empty()).map(CheckReport::messages);
    let mut losses = vec![loss(messages, "messages")];
    let database = dir.join(DEFAULT_FILE);
    if database.exists() {
        losses.push(loss(
            posthouse_database::count_kept_in_sqlite(&database).ok(),
            "messages in the default database",
        ));
    }
    match report.and_then(|report| report.meta) {
        Some(meta) => {
            losses.extend(DEFINITIONS.map(|(table, what)| loss(Some(meta.entries[table as usize]), what)))
        }
        None => losses.push(loss(None, "definitions")),
    }
    Ok(losses)
}

/// Reads all of a data directory.
pub(crate) fn read(dir: &Path, keys: Option<Keyring>) -> Option<CheckReport> {
    let mut groups = Replay::new(LogOptions { is_alone: true, ..LogOptions::default() });
    check::check_with_groups(dir, keys, &mut groups).ok()
}

fn bytes_in(dir: &Path) -> u64 {
    fs::read_dir(dir).into_iter().flatten().filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}
