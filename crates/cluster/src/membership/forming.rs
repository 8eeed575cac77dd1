//! Cluster formation. Once all expected nodes are present, the node with the lowest id forms the cluster, and the
//! others find themselves among its members. A new node that finds an existing cluster asks to join it. A node that is
//! already a member skips all of this.
//!
//! Each node responds with the number of nodes it expects, and its cluster in the format of `node_file`:
//!
//! ```text
//! expects 3
//! cluster 0f4c1d6bb2e94f0aa5d1c09be87a3322
//! member 1 9f3c2a7be1d04c55 rabbit@a
//! ```
//!
//! A broker that has run alone [forms the cluster by itself](super::first_member), once it knows that all other nodes
//! are empty. Until then it responds `expects 0`, so that they wait, and its requests contain its name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use posthouse_model::support::sort::ColdSort;
use posthouse_model::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use crate::link::kind::{JOIN, WHERE};
use crate::link::{Frame, Identity, Purpose};
use crate::membership::joining::{self, Reply, Request};
use crate::membership::node_file::{Cluster, Member, NodeFile, NodeFileError, random_cluster_id};
use crate::peers::{Answer, Peers, Service};

/// How long a node may take to answer, and how often all are asked.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long a cluster may take to take a node in: its nodes wait up to 30 seconds for each other.
const JOIN_TIME: Duration = Duration::from_secs(70);

/// The number of nodes that a broker with data reports to expect.
const HAS_DATA: usize = 0;
/// The advice when two nodes have data.
const NO_MERGE: &str =
    "data directories are never merged: start one side with empty ones, or keep them apart";

/// A node's report of its own state.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Situation {
    /// How many nodes it waits for, itself included.
    expects: usize,
    cluster: Option<Cluster>,
}

impl Situation {
    fn encode(&self) -> String {
        let cluster = self.cluster.as_ref().map(Cluster::text).unwrap_or_default();
        format!("expects {}\n{cluster}", self.expects)
    }

    fn decode(text: &str) -> Option<Self> {
        let (first, rest) = text.split_once('\n')?;
        let expects = first.strip_prefix("expects ")?.parse().ok()?;
        Some(Self { expects, cluster: Cluster::read(rest.lines()).ok()? })
    }
}

struct Shown {
    situation: Mutex<Situation>,
    /// The nodes with data of their own that were logged.
    refused: Mutex<BTreeSet<u64>>,
}

impl Shown {
    fn serve(peers: &Peers, situation: Situation) -> Arc<Self> {
        let shown = Arc::new(Self { situation: Mutex::new(situation), refused: Mutex::default() });
        peers.serve(WHERE, shown.clone());
        shown
    }
}

impl Service for Shown {
    fn answer(&self, from: u64, question: Frame) -> Answer {
        let situation = self.situation.lock().clone();
        if situation.cluster.is_some() && !question.body.is_empty() && self.refused.lock().insert(from) {
            let name = String::from_utf8_lossy(&question.body);
            warn!("node {name} has data of its own and cannot join this cluster; {NO_MERGE}");
        }
        Box::pin(std::future::ready(Some(situation.encode().into())))
    }
}

/// Asks all connected nodes for their state. Also returns a reason not to form a cluster yet, if a node that may have
/// one has not answered.
async fn survey(
    peers: &Peers,
    expected: Expected,
    body: &Bytes,
) -> (Vec<(Identity, Situation)>, Option<String>) {
    // Checked first: a node reached after this point may be missing from `others`.
    let unreached = peers.unreached().filter(|_| expected.are_called);
    let mut doubt = unreached.map(|name| {
        format!(
            "no node answers at {name}, which may have a cluster: start it, or take it out of cluster.peers"
        )
    });
    let mut others = Vec::new();
    for identity in peers.connected() {
        let question = Frame { kind: WHERE, body: body.clone(), ..Frame::default() };
        let asked = peers.ask(identity.node, Purpose::Control, question);
        let answer: Option<Bytes> = timeout(PATIENCE, asked).await.ok().and_then(Result::ok);
        match answer.and_then(|text| Situation::decode(str::from_utf8(&text).ok()?)) {
            Some(situation) => others.push((identity, situation)),
            None => {
                let name = identity.name;
                doubt = Some(format!("node {name} has not reported whether it belongs to a cluster"));
            }
        }
    }
    (others, doubt)
}

/// The nodes expected in a new cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    /// How many.
    pub nodes: usize,
    /// Whether they are exactly the configured peers. If so, an unreachable peer may already be in a cluster.
    pub are_called: bool,
}

/// The next step in forming a cluster.
#[derive(PartialEq, Eq, Debug)]
enum Step {
    /// This node is a member of a cluster.
    Join(Cluster),
    /// A cluster exists without this node, which must ask one of these members to join.
    Ask(Vec<Identity>),
    /// This node forms a cluster with these nodes.
    Found(Vec<Identity>),
    /// This node waits, for this reason.
    Wait(String),
}

/// Waits until this node is in a cluster, and returns the cluster. Calls `say` whenever the reason for waiting changes.
///
/// # Errors
/// The node's file cannot be written.
pub async fn join(
    peers: &Peers,
    file: &mut NodeFile,
    expected: Expected,
    mut say: impl FnMut(&str),
) -> Result<Cluster, NodeFileError> {
    let expects = expected.nodes;
    let shown = Shown::serve(peers, Situation { expects, cluster: file.cluster().cloned() });
    let (mut changes, mut said, mut asked) = (peers.changes(), String::new(), 0);
    let cluster = loop {
        if let Some(cluster) = file.cluster() {
            break cluster.clone();
        }
        changes.mark_unchanged();
        let (others, doubt) = survey(peers, expected, &Bytes::new()).await;
        let reason = match next(&peers.identity(), expects, others) {
            Step::Found(_) if let Some(doubt) = &doubt => doubt.clone(),
            Step::Join(cluster) => {
                file.join(cluster)?;
                continue;
            }
            Step::Found(nodes) => {
                file.join(found(nodes).map_err(|error| file.failed(error))?)?;
                continue;
            }
            Step::Ask(members) => {
                asked += 1;
                match ask_to_join(peers, &members[asked % members.len()]).await {
                    Ok(cluster) => {
                        file.join(cluster)?;
                        continue;
                    }
                    Err(reason) => reason,
                }
            }
            Step::Wait(reason) => reason,
        };
        if reason != said {
            say(&reason);
            said = reason;
        }
        // Another node may have formed the cluster, which does not change any link.
        let _ = timeout(PATIENCE, changes.changed()).await;
    };
    shown.situation.lock().cluster = Some(cluster.clone());
    peers.join(cluster.id);
    Ok(cluster)
}

/// Waits until a broker with data may form the cluster: all expected nodes are present, and all others are empty. Calls
/// `say` whenever the reason for waiting changes.
pub async fn wait_for_empty_nodes(peers: &Peers, expected: Expected, mut say: impl FnMut(&str)) {
    Shown::serve(peers, Situation { expects: HAS_DATA, cluster: None });
    let own = peers.identity();
    let (mut changes, mut said, name) = (peers.changes(), String::new(), Bytes::from(own.name.clone()));
    loop {
        changes.mark_unchanged();
        let (others, doubt) = survey(peers, expected, &name).await;
        let Some(reason) = obstacle(&own, expected.nodes, others).or(doubt) else { return };
        if reason != said {
            say(&reason);
            said = reason;
        }
        let _ = timeout(PATIENCE, changes.changed()).await;
    }
}

/// Returns why a broker with data cannot form the cluster with these nodes.
fn obstacle(own: &Identity, expects: usize, others: Vec<(Identity, Situation)>) -> Option<String> {
    for (Identity { name, .. }, situation) in &others {
        if situation.cluster.is_some() {
            return Some(format!(
                "this node has data and cannot join the cluster of node {name}; {NO_MERGE}"
            ));
        }
        if situation.expects == HAS_DATA {
            return Some(format!("this node and node {name} both have data; {NO_MERGE}"));
        }
    }
    // No node has a lower id, so this one forms the cluster.
    match next(&Identity { node: 0, ..own.clone() }, expects, others) {
        Step::Wait(reason) => Some(reason),
        _ => None,
    }
}

async fn ask_to_join(peers: &Peers, member: &Identity) -> Reply {
    let name = &member.name;
    let question = Frame { kind: JOIN, body: Request::Join.encode(), ..Frame::default() };
    let answer = timeout(JOIN_TIME, peers.ask(member.node, Purpose::Control, question)).await;
    let reply = answer.ok().and_then(Result::ok).and_then(|answer| joining::decode_reply(&answer));
    reply.unwrap_or_else(|| Err(format!("node {name} cannot add this node until it is serving clients")))
}

fn next(own: &Identity, expects: usize, others: Vec<(Identity, Situation)>) -> Step {
    let mut fresh = vec![own.clone()];
    let mut members = Vec::new();
    for (identity, situation) in &others {
        match &situation.cluster {
            Some(cluster) if cluster.member(own.node).is_some() => return Step::Join(cluster.clone()),
            Some(_) => members.push(identity.clone()),
            None => {}
        }
    }
    if !members.is_empty() {
        return Step::Ask(members);
    }
    for (identity, situation) in others {
        match situation.cluster {
            Some(_) => {}
            None if situation.expects == HAS_DATA => {
                return Step::Wait(format!("node {} has data, and is to form the cluster", identity.name));
            }
            None if situation.expects != expects => {
                return Step::Wait(format!(
                    "node {} expects {} nodes and this one {expects}: give all nodes the same cluster.peers, or \
                     cluster.expect",
                    identity.name, situation.expects
                ));
            }
            None => fresh.push(identity),
        }
    }
    fresh.cold_sort_by_key(|identity| identity.node);
    let names = |nodes: &[Identity]| nodes.iter().map(|node| &*node.name).collect::<Vec<_>>().join(", ");
    if fresh.len() > expects {
        return Step::Wait(format!(
            "expected {expects} nodes, found {}: {}: correct cluster.expect",
            fresh.len(),
            names(&fresh)
        ));
    }
    if let Some(pair) = fresh.windows(2).find(|pair| pair[0].name == pair[1].name) {
        return Step::Wait(format!("two nodes have the name {}: set server.node_name", pair[0].name));
    }
    match fresh.first() {
        _ if fresh.len() < expects => {
            let missing = expects - fresh.len();
            Step::Wait(format!("{missing} of {expects} nodes missing; found {}", names(&fresh)))
        }
        Some(first) if first.node == own.node => Step::Found(fresh),
        Some(first) => Step::Wait(format!("node {} is forming the cluster", first.name)),
        None => Step::Wait("no nodes".to_owned()),
    }
}

fn found(mut nodes: Vec<Identity>) -> std::io::Result<Cluster> {
    // Operators expect the numbers in the order of the names.
    nodes.cold_sort_by(|a, b| a.name.cmp(&b.name));
    let member = |(number, Identity { node, name, .. })| Member { number, id: node, name, address: None };
    let id = random_cluster_id()?;
    Ok(Cluster { id, members: (1..).zip(nodes).map(member).collect(), former: Vec::new(), is_as_made: true })
}

/// Reads what a node says while a cluster forms.
#[cfg(feature = "fuzzing")]
pub fn fuzz(text: &str) {
    if let Some(situation) = Situation::decode(text) {
        assert!(Situation::decode(&situation.encode()).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(node: u64) -> Identity {
        Identity { cluster: [0; 16], node, boot: 1, name: format!("rabbit@{node}") }
    }

    fn alone(expects: usize) -> Situation {
        Situation { expects, cluster: None }
    }

    fn waits_for(step: &Step, text: &str) {
        assert!(matches!(step, Step::Wait(reason) if reason.contains(text)), "{step:?}");
    }

    #[test]
    fn node_with_the_lowest_id_forms_the_cluster_when_all_are_present() {
        let (one, two, three) = (identity(1), identity(2), identity(3));
        let both = |a: &Identity, b: &Identity| vec![(a.clone(), alone(3)), (b.clone(), alone(3))];
        waits_for(
            &next(&one, 3, vec![(two.clone(), alone(3))]),
            "1 of 3 nodes missing; found rabbit@1, rabbit@2",
        );
        waits_for(&next(&two, 3, both(&one, &three)), "node rabbit@1 is forming the cluster");
        assert_eq!(next(&one, 3, both(&two, &three)), Step::Found(vec![one.clone(), two, three.clone()]));
        let cluster = found(vec![three, one]).unwrap();
        let members: Vec<_> = cluster.members.iter().map(|member| (member.number, member.id)).collect();
        assert_eq!(members, [(1, 1), (2, 3)]);
        let made = Situation { expects: 3, cluster: Some(cluster.clone()) };
        assert_eq!(Situation::decode(&made.encode()), Some(made.clone()));
        assert_eq!(next(&identity(3), 3, vec![(identity(1), made.clone())]), Step::Join(cluster));
        let others = vec![(identity(4), alone(2)), (identity(1), made)];
        assert_eq!(
            next(&identity(2), 3, others),
            Step::Ask(vec![identity(1)]),
            "the cluster has no place for it yet"
        );
    }

    #[test]
    fn node_with_data_forms_the_cluster_only_with_empty_nodes() {
        let obstacle =
            |second| obstacle(&identity(9), 3, vec![(identity(1), alone(3)), (identity(2), second)]);
        assert_eq!(obstacle(alone(3)), None);
        assert!(obstacle(alone(2)).unwrap().contains("expects 2 nodes"));
        assert!(obstacle(alone(HAS_DATA)).unwrap().contains("node rabbit@2 both have data"));
        let member = Situation { expects: 3, cluster: Some(found(vec![identity(2)]).unwrap()) };
        assert!(obstacle(member).unwrap().contains("cannot join the cluster of node rabbit@2"));
        waits_for(&next(&identity(1), 2, vec![(identity(9), alone(HAS_DATA))]), "node rabbit@9 has data");
    }

    #[test]
    fn node_reports_inconsistent_settings() {
        let others = |expects| vec![(identity(2), alone(expects)), (identity(3), alone(expects))];
        waits_for(&next(&identity(1), 3, others(2)), "node rabbit@2 expects 2 nodes and this one 3");
        waits_for(&next(&identity(1), 2, others(2)), "expected 2 nodes, found 3");
        let twin = Identity { name: "rabbit@1".to_owned(), ..identity(2) };
        waits_for(&next(&identity(1), 2, vec![(twin, alone(2))]), "two nodes have the name rabbit@1");
    }
}
