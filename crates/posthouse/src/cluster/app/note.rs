//! The file that stands for cluster settings after `join_cluster`. It has the name of the node that was joined, and is
//! empty on the first node. It lies beside the data directory, because a new node's directory must be empty.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use posthouse_cluster::membership::node_file::NodeFile;

use crate::cluster::text;
use crate::config::Settings;
use crate::output::terminal::absolute;

/// Gives a broker without cluster settings those that follow from its note, if it has one.
pub(super) fn apply(settings: &mut Settings) -> Result<(), String> {
    let (None, Some(listen)) = (settings.cluster.listen, settings.cluster.listen_for_joins) else {
        return Ok(());
    };
    let path = path(&settings.server.data_dir);
    let joined = match fs::read_to_string(&path) {
        Ok(joined) => joined,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            settings.cluster.awaits_newcomer = true;
            return Ok(());
        }
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    // Containers get new addresses, so members are called by their names as well.
    let mut names = members(&settings.server.data_dir)?;
    names.extend(joined.lines().map(str::to_owned));
    if names.is_empty() {
        names.push(settings.node_name());
    }
    // The default name would change with an unusual port.
    settings.server.node_name = Some(settings.node_name());
    let cluster = &mut settings.cluster;
    cluster.peers = names.iter().map(|name| address_of(name, listen)).collect();
    (cluster.listen, cluster.expect, cluster.only_joins) = (Some(listen), 1, !joined.is_empty());
    Ok(())
}

/// Returns the names of the nodes in the cluster that a data directory belongs to.
pub(super) fn members(data_dir: &Path) -> Result<Vec<String>, String> {
    let cluster = NodeFile::cluster_in(data_dir).map_err(text)?;
    Ok(cluster.into_iter().flat_map(|cluster| cluster.members).map(|member| member.name).collect())
}

/// Returns `HOST:PORT` of a node. All nodes have the same port.
pub(super) fn address_of(node: &str, own: SocketAddr) -> String {
    format!("{}:{}", node.rsplit('@').next().unwrap_or_default(), own.port())
}

/// Replaces the note atomically and durably.
pub(super) fn write(data_dir: &Path, joined: &str) -> Result<(), String> {
    change(data_dir, |path| {
        let new = path.with_added_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(joined.as_bytes())?;
        file.sync_all()?;
        fs::rename(new, path)
    })
}

/// Removes the note, if there is one.
pub(crate) fn remove(data_dir: &Path) -> Result<(), String> {
    if path(data_dir).exists() { change(data_dir, |path| fs::remove_file(path)) } else { Ok(()) }
}

fn change(data_dir: &Path, action: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), String> {
    let path = path(data_dir);
    let sync = |()| path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all());
    action(&path).and_then(sync).map_err(|error| format!("{}: {error}", path.display()))
}

fn path(data_dir: &Path) -> PathBuf {
    absolute(data_dir).with_added_extension("joined")
}
