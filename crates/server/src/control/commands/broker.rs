//! The broker as a whole.

use std::time::{Duration, Instant};

use posthouse_node::admin::listings;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Outcome, Shared, rows};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    Status {},
    Ping {},
    SetLogLevel { level: String },
    Stop {},
    ClusterStatus {},
    AwaitOnlineNodes { count: String },
    CheckIfNodeIsQuorumCritical {},
    JoinCluster { node: String },
    ForgetClusterNode { node: String },
}

/// How long to wait for nodes: less than the clients' response timeout.
const PATIENCE: Duration = Duration::from_secs(110);
/// The polling interval while waiting.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs the command.
pub(super) fn run(shared: &Shared, command: &Command) -> Result<Outcome, Failure> {
    Ok(match command {
        Command::Status {} => Outcome::Done(status(shared)),
        Command::Ping {} => Outcome::Done(Value::Null),
        Command::SetLogLevel { level } => {
            (shared.facts.set_log_filter)(level).map_err(Failure::usage)?;
            Outcome::Done(json!({"level": level}))
        }
        Command::Stop {} => Outcome::Stop,
        Command::ClusterStatus {} => Outcome::Done(cluster_status(shared)),
        Command::AwaitOnlineNodes { count } => Outcome::Done(await_online_nodes(shared, count)?),
        Command::JoinCluster { node } => Outcome::Done(join_cluster(shared, node)?),
        Command::ForgetClusterNode { node } => Outcome::Done(forget_cluster_node(shared, node)?),
        Command::CheckIfNodeIsQuorumCritical {} => match shared.broker.queues_that_need_this_node().len() {
            0 => Outcome::Done(Value::Null),
            queues => {
                let problem =
                    format!("without this node there would be no majority for {queues} of the quorum queues");
                return Err(Failure::state(problem));
            }
        },
    })
}

/// All nodes, this one included.
fn cluster_status(shared: &Shared) -> Value {
    let own = shared.broker.settings().node_name.clone();
    let others = shared.broker.other_nodes();
    let others = others.into_iter().map(|(name, said)| (name.to_string(), said.is_some()));
    let mut nodes: Vec<_> = std::iter::once((own, true)).chain(others).collect();
    nodes.sort_unstable();
    let is_joining = |name: &str| shared.broker.membership().is_some_and(|members| members.is_joining(name));
    let row = |(name, running): (String, bool)| {
        let state = if is_joining(&name) { "joining" } else { "member" };
        json!({"name": name, "running": running, "state": state})
    };
    nodes.into_iter().map(row).collect()
}

/// Waits until this node has joined. A node starts joining when it is started, not by this command.
fn join_cluster(shared: &Shared, node: &str) -> Result<Value, Failure> {
    let Some(members) = shared.broker.membership() else {
        let how = "this broker is in no cluster: start it with an empty data directory and --cluster, --cluster-peers \
                   and --cluster-secret-file, and it joins";
        return Err(Failure::state(how.to_owned()));
    };
    check_is_node(shared, "join_cluster", node)?;
    let (own, since) = (&shared.broker.settings().node_name, Instant::now());
    while members.is_joining(own) {
        if since.elapsed() > PATIENCE {
            return Err(Failure::state(format!("{own} is still joining: it has not caught up yet")));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(json!({"node": node}))
}

fn check_is_node(shared: &Shared, command: &str, node: &str) -> Result<(), Failure> {
    let names: Vec<_> = shared.broker.nodes().names.into_iter().map(|(_, name)| name.to_string()).collect();
    if names.iter().any(|name| name == node) {
        return Ok(());
    }
    let problem = format!("{command}: {node} is not in the cluster: its nodes are {}", names.join(", "));
    Err(Failure::state(problem))
}

fn forget_cluster_node(shared: &Shared, node: &str) -> Result<Value, Failure> {
    let Some(members) = shared.broker.membership() else {
        return Err(Failure::state("this broker is in no cluster".to_owned()));
    };
    check_is_node(shared, "forget_cluster_node", node)?;
    let queues = shared.broker.queues_at(node);
    let refused = |reason| Failure::state(format!("forget_cluster_node: {reason}"));
    members.forget(node).map_err(refused)?;
    Ok(json!({"node": node, "queues": queues}))
}

fn await_online_nodes(shared: &Shared, count: &str) -> Result<Value, Failure> {
    let wanted: usize = count.parse().map_err(|_| {
        Failure::usage(format!("await_online_nodes: expected a number of nodes, got {count:?}"))
    })?;
    let since = Instant::now();
    loop {
        let online = 1 + shared.broker.other_nodes().iter().filter(|(_, said)| said.is_some()).count();
        if online >= wanted {
            return Ok(json!({"online": online}));
        }
        if since.elapsed() > PATIENCE {
            return Err(Failure::state(format!("expected {wanted} nodes online, got {online}")));
        }
        std::thread::sleep(PAUSE);
    }
}

fn status(shared: &Shared) -> Value {
    let facts = &shared.facts;
    let mut status = json!({
        "version": facts.version,
        "pid": std::process::id(),
        "uptime_seconds": shared.started.elapsed().as_secs(),
        "listeners": facts.listeners,
        "data_dir": facts.data_dir.as_ref().map(|path| path.display().to_string()),
    });
    if let (Some(status), Value::Object(totals)) =
        (status.as_object_mut(), rows(listings::totals(&shared.broker)))
    {
        status.extend(totals);
    }
    status
}
