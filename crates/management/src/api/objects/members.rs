//! RabbitMQ's calls that add and remove replicas of quorum queues. The cluster places replicas by itself, so a call
//! succeeds if it asks for the present state, and is refused otherwise.

use posthouse_admin::cluster::groups_on;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::cluster::replicated::status::replicas_of;

use crate::api::text;
use crate::http::access::Needs::Administrator;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::Nothing;
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Use};
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Use, "queues/quorum/:vhost/:queue/replicas/add", Administrator, add)
        .about("Succeeds for a node that has a replica already")
        .body(&[NODE])
        .gives(Nothing),
    Route::new(Delete, "queues/quorum/:vhost/:queue/replicas/delete", Administrator, delete)
        .about("Refuses to remove a replica from a node of the cluster")
        .body(&[NODE]),
    Route::new(Use, "queues/quorum/replicas/on/:node/grow", Administrator, |call| grow(call, call.part(0)))
        .about("Succeeds for a node that has all replicas already")
        .gives(Nothing),
    Route::new(Delete, "queues/quorum/replicas/on/:node/shrink", Administrator, |call| {
        shrink(call, call.part(0))
    })
    .about("Refuses to remove the replicas from a node of the cluster"),
];

const NODE: Field = Field::text("node", "The name of a node").required();

const REASON: &str = "the cluster places replicas according to cluster.replicas and cluster.zone";

fn add(call: &Call<'_>) -> Answer {
    let (members, body) = (members_of_queue(call)?, call.body()?);
    let node = text(&body, "node")?;
    check_added(call, node, members.iter().any(|member| member == node))
}

fn delete(call: &Call<'_>) -> Answer {
    let (members, body) = (members_of_queue(call)?, call.body()?);
    let node = text(&body, "node")?;
    check_removed(node, members.iter().any(|member| member == node))
}

fn members_of_queue(call: &Call<'_>) -> Result<Vec<String>, Refusal> {
    let queue = call.vhost()?.find_queue(call.part(1)).ok_or_else(Refusal::not_found)?;
    match queue.kind() {
        QueueKind::Quorum => Ok(replicas_of(call.broker(), &queue).members),
        _ => Err(Refusal::bad_request("not_quorum_queue")),
    }
}

fn grow(call: &Call<'_>, node: &str) -> Answer {
    let (broker, (all, _)) = (call.broker(), call.broker().groups_to_place());
    check_added(call, node, !broker.is_in_cluster() || groups_on(broker.services(), node).len() == all.len())
}

fn shrink(call: &Call<'_>, node: &str) -> Answer {
    check_removed(node, is_member(call, node))
}

fn check_added(call: &Call<'_>, node: &str, has_replicas: bool) -> Answer {
    match (is_member(call, node), has_replicas) {
        (true, true) => Ok(Reply::Done),
        (true, false) => Err(Refusal::bad_request(format!("cannot add replicas to '{node}': {REASON}"))),
        (false, _) => Err(Refusal::bad_request(format!("expected a node of the cluster, got '{node}'"))),
    }
}

fn check_removed(node: &str, has_replicas: bool) -> Answer {
    match has_replicas {
        true => Err(Refusal::bad_request(format!("cannot remove replicas from '{node}': {REASON}"))),
        false => Ok(Reply::Done),
    }
}

fn is_member(call: &Call<'_>, node: &str) -> bool {
    let broker = call.broker();
    node == broker.settings().node_name || broker.nodes().names.iter().any(|(_, name)| **name == *node)
}
