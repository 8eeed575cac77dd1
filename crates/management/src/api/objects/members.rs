//! RabbitMQ's calls that add and remove replicas of quorum queues. Every node has a replica of every quorum queue, so
//! a call succeeds if it asks for that state, and is refused otherwise.

use posthouse_model::queue_kind::QueueKind;

use crate::api::text;
use crate::http::access::Needs::Administrator;
use crate::http::call::Call;
use crate::http::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::Nothing;
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Use};
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Use, "queues/quorum/:vhost/:queue/replicas/add", Administrator, add)
        .about("Succeeds for a node of the cluster, which has a replica already")
        .body(&[NODE])
        .gives(Nothing),
    Route::new(Delete, "queues/quorum/:vhost/:queue/replicas/delete", Administrator, delete)
        .about("Refuses to remove a replica from a node of the cluster")
        .body(&[NODE]),
    Route::new(Use, "queues/quorum/replicas/on/:node/grow", Administrator, |call| grow(call, call.part(0)))
        .about("Succeeds for a node of the cluster, which has all replicas already")
        .gives(Nothing),
    Route::new(Delete, "queues/quorum/replicas/on/:node/shrink", Administrator, |call| {
        shrink(call, call.part(0))
    })
    .about("Refuses to remove the replicas from a node of the cluster"),
];

const NODE: Field = Field::text("node", "The name of a node").required();

fn add(call: &Call<'_>) -> Answer {
    check_queue(call)?;
    grow(call, text(&call.body()?, "node")?)
}

fn delete(call: &Call<'_>) -> Answer {
    check_queue(call)?;
    shrink(call, text(&call.body()?, "node")?)
}

fn check_queue(call: &Call<'_>) -> Result<(), Refusal> {
    match call.vhost()?.find_queue(call.part(1)).ok_or_else(Refusal::not_found)?.kind() {
        QueueKind::Quorum => Ok(()),
        _ => Err(Refusal::bad_request("not_quorum_queue")),
    }
}

fn grow(call: &Call<'_>, node: &str) -> Answer {
    match is_member(call, node) {
        true => Ok(Reply::Done),
        false => Err(Refusal::bad_request(format!("expected a node of the cluster, got '{node}'"))),
    }
}

fn shrink(call: &Call<'_>, node: &str) -> Answer {
    match is_member(call, node) {
        true => Err(Refusal::bad_request(format!(
            "cannot remove replicas from '{node}': every node of the cluster has a replica of every quorum queue"
        ))),
        false => Ok(Reply::Done),
    }
}

fn is_member(call: &Call<'_>, node: &str) -> bool {
    let broker = call.broker();
    node == broker.settings().node_name || broker.nodes().names.iter().any(|(_, name)| **name == *node)
}
