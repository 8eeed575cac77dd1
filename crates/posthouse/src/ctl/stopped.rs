//! Commands that change the data directory of a stopped node, instead of asking a broker.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use posthouse_admin::losses::Loss;
use posthouse_cluster::membership::node_file::NodeFile;
use posthouse_cluster::membership::survivor::Forced;
use posthouse_control::addressee::Addressee;
use posthouse_storage::datadir::{DataDir, DataDirError};
use posthouse_storage::reset;
use serde_json::{Value, json};

use super::client::CtlError;
use super::command_line::Request;
use crate::cluster::survivor;
use crate::{cli, config};

/// Runs the command, and returns its answer; `None` for a command that needs a broker.
pub(super) fn run(request: &Request) -> Option<Result<Value, CtlError>> {
    let name = request.command.name;
    let change = match name {
        "force_standalone_boot" => force_standalone_boot,
        "reset" => reset,
        _ => return None,
    };
    Some(directory(request).and_then(|dir| {
        change(&dir).map_err(|problem| CtlError::State(format!("{name}: {problem}")))?;
        Ok(json!({"directory": dir.display().to_string()}))
    }))
}

/// Returns the directory that the command is for. These commands cannot be undone, so it is never guessed.
pub(super) fn directory(request: &Request) -> Result<PathBuf, CtlError> {
    let name = request.command.name;
    let (Some(dir), None) = (&request.data_dir, &request.control_socket) else {
        let problem = format!("{name}: expected the directory of a stopped node, by --data-dir DIR only");
        return Err(CtlError::Usage(problem));
    };
    let dir = cli::absolute(Path::new(dir));
    let checked = request.node.as_ref().map_or(Ok(()), |node| check_owner(&dir, node));
    checked.map(|()| dir).map_err(|problem| CtlError::State(format!("{name}: {problem}")))
}

/// Refuses the directory of another node than the one that `--node` names.
fn check_owner(dir: &Path, node: &Addressee) -> Result<(), String> {
    let file = NodeFile::load(dir).map_err(|problem| problem.to_string())?;
    let cluster = file.as_ref().and_then(NodeFile::cluster);
    let owner = file.as_ref().zip(cluster).and_then(|(file, cluster)| cluster.member(file.id()));
    let owner = owner.map_or("a standalone broker", |member| &member.name);
    let names: Vec<&str> =
        cluster.iter().flat_map(|cluster| &cluster.members).map(|member| &*member.name).collect();
    match node.find(owner, &names)? {
        meant if meant == owner => Ok(()),
        meant => Err(format!("expected the data directory of {meant}, got that of {owner}")),
    }
}

/// Lists what `force_standalone_boot` would lose.
pub(super) fn losses_of_standalone_boot(request: &Request) -> Result<Vec<Loss>, CtlError> {
    let (dir, config_file) = (directory(request)?, request.config.as_deref().map(Path::new));
    let loaded = config::load(config_file, std::env::vars_os(), Vec::new(), config::Machine::detect())
        .map_err(|error| CtlError::Usage(error.to_string()))?;
    open_member(&dir)
        .and_then(|(locked, file)| survivor::losses(&locked, &file, &loaded.settings))
        .map_err(|problem| CtlError::State(format!("{}: {problem}", request.command.name)))
}

/// Locks the directory of a stopped member of a cluster, and reads its identity.
fn open_member(dir: &Path) -> Result<(DataDir, NodeFile), String> {
    let locked = DataDir::open_read_only(dir).map_err(advise)?;
    match NodeFile::load(dir).map_err(|problem| problem.to_string())? {
        Some(file) if file.cluster().is_some() => Ok((locked, file)),
        _ => Err(format!("data directory {} belongs to no cluster: start it as it is", dir.display())),
    }
}

/// Marks the directory. The next start does the rest.
fn force_standalone_boot(dir: &Path) -> Result<(), String> {
    let (_locked, mut file) = open_member(dir)?;
    if dir.join("FORMAT").metadata().is_ok_and(|format| format.uid() != rustix::process::geteuid().as_raw()) {
        return Err("run this as the broker's user, who could not read the new file otherwise".to_owned());
    }
    file.set_forced(file.forced().or(Some(Forced::Requested))).map_err(|problem| problem.to_string())
}

fn reset(dir: &Path) -> Result<(), String> {
    reset::empty(dir).map_err(advise)?;
    crate::cluster::app::note::remove(dir)
}

pub(super) fn advise(problem: DataDirError) -> String {
    match problem {
        DataDirError::InUse { .. } => format!("{problem}: stop the node first"),
        _ => problem.to_string(),
    }
}
