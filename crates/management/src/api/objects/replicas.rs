//! Replicas of quorum queues.

use posthouse_admin::cluster::{self, ReplicaRow};
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::cluster::replicated::status::replicas_of;
use serde_json::{Value, json};

use crate::http::access::Needs::{Management, Monitoring};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "replicas", Monitoring, list)
        .about("Lists the replicas of all replication groups on all nodes, with their progress")
        .gives(List),
    Route::new(Get, "queues/quorum/:vhost/:queue/status", Management, status)
        .about("Shows the replicas of a quorum queue: which one leads, and which ones cannot be reached")
        .gives(List),
];

fn status(call: &Call<'_>) -> Answer {
    let (broker, vhost) = (call.broker(), call.vhost()?);
    let queue = vhost.find_queue(call.part(1)).ok_or_else(Refusal::not_found)?;
    if queue.kind() != QueueKind::Quorum {
        return Err(Refusal::bad_request("not_quorum_queue"));
    }
    let replicas = cluster::replica_rows(broker, replicas_of(broker, &queue));
    listed(call.request, replicas.into_iter().map(as_in_rabbitmq).collect())
}

fn as_in_rabbitmq(replica: ReplicaRow) -> Value {
    let is_learner = replica.state == "learner";
    let mut row = json!({
        "Node Name": replica.node,
        "Raft State": if is_learner { "follower" } else { &replica.state },
        "Membership": if is_learner { "promotable" } else { "voter" },
        "Term": replica.term.unwrap_or_default(),
    });
    let indexes = [
        ("Last Log Index", replica.last_index),
        ("Commit Index", replica.commit_index),
        ("Last Applied", replica.applied_index),
        ("Snapshot Index", replica.snapshot_index),
    ];
    for (name, index) in indexes {
        index.into_iter().for_each(|index| row[name] = index.into());
    }
    row
}

fn list(call: &Call<'_>) -> Answer {
    listed(call.request, cluster::replicas(call.broker()).iter().map(|replica| json!(replica)).collect())
}
