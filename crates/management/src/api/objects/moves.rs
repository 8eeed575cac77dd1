//! Moves of replicas between nodes, and of queues between replication groups.

use posthouse_admin::decommission;
use posthouse_upkeep::balancing::{listing, operations};
use posthouse_upkeep::moves;
use serde_json::{Value, json};

use crate::http::access::Needs::{Administrator, Monitoring};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Nothing};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Use};
use crate::http::route::field::Field;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "moves", Monitoring, list)
        .about("Lists the replicas and queues that are moving, or are about to")
        .gives(List),
    Route::new(Delete, "moves/:id", Administrator, cancel)
        .about("Cancels the moves of replicas with this id"),
    Route::new(Use, "rebalance/data", Administrator, rebalance)
        .about("Begins to move replicas from full disks to empty ones, and lists the moves")
        .exact_body(&[DRY_RUN]),
    Route::new(Use, "nodes/:node/decommission", Administrator, decommission)
        .about("Begins to empty a running node and to remove it from the cluster, and lists the moves")
        .exact_body(&[DRY_RUN]),
    Route::new(Use, "queues/:vhost/:queue/move", Administrator, move_queue)
        .about("Begins to move a quorum queue or stream to another replication group")
        .exact_body(&[Field::number("group", "The number of that group").required()])
        .gives(Nothing),
    Route::new(Delete, "queues/:vhost/:queue/move", Administrator, cancel_queue)
        .about("Cancels the move of a queue"),
];

const DRY_RUN: Field = Field::flag("dry_run", "Only lists the moves");

fn list(call: &Call<'_>) -> Answer {
    listed(call.request, listing::list(call.broker()).iter().map(|row| json!(row)).collect())
}

fn cancel(call: &Call<'_>) -> Answer {
    operations::cancel(call.broker(), call.part(0))?;
    Ok(Reply::Done)
}

fn rebalance(call: &Call<'_>) -> Answer {
    Ok(Reply::Json(json!(operations::rebalance(call.broker(), is_dry_run(call)?)?)))
}

fn decommission(call: &Call<'_>) -> Answer {
    Ok(Reply::Json(json!(decommission::decommission(call.broker(), call.part(0), is_dry_run(call)?)?)))
}

fn is_dry_run(call: &Call<'_>) -> Result<bool, Refusal> {
    crate::api::flag(&call.body()?, DRY_RUN.name)
}

fn move_queue(call: &Call<'_>) -> Answer {
    let (vhost, given) = (call.vhost()?, call.body()?.remove("group").unwrap_or(Value::Null));
    let group = given.as_u64().and_then(|group| group.try_into().ok());
    let group =
        group.ok_or_else(|| Refusal::bad_request(format!("expected the number of a group, got {given}")))?;
    moves::begin(call.broker(), vhost.name(), call.part(1), group, false)?;
    Ok(Reply::Done)
}

fn cancel_queue(call: &Call<'_>) -> Answer {
    moves::cancel(call.broker(), call.vhost()?.name(), call.part(1))?;
    Ok(Reply::Done)
}
