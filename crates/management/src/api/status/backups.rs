//! `backups` and `encryption`. A caller never names a target: that would let it write anywhere on the broker's host.

use posthouse_admin::backup::Order;
use posthouse_runtime::encryption;
use serde_json::{Value, json};

use super::nodes::check_name;
use crate::cluster::Reach;
use crate::http::access::Needs::{Administrator, Monitoring};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Put};
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "backups", Monitoring, list)
        .reach(Reach::Rows)
        .about("Lists each node's backup target, schedule and latest backups")
        .gives(List),
    // Not POST, which the page of another site could make a browser send.
    Route::new(Put, "backups/:node/running", Administrator, begin)
        .reach(Reach::Node)
        .about("Has a node begin a backup of the whole cluster to its backup.to"),
    Route::new(Delete, "backups/:node/running", Administrator, cancel)
        .reach(Reach::Node)
        .about("Cancels the backup that a node is making"),
    Route::new(Get, "encryption", Monitoring, list_keys)
        .about("Lists the ids of each node's encryption keys, with the bytes under each")
        .gives(List),
];

fn list(call: &Call<'_>) -> Answer {
    let backups = &call.shared.facts.backups;
    let mut row = json!(backups.health());
    (row["node"], row["latest"]) = (json!(call.broker().settings().node_name), json!(backups.list()));
    listed(call.request, vec![row])
}

fn begin(call: &Call<'_>) -> Answer {
    check_name(call)?;
    let backups = &call.shared.facts.backups;
    if backups.health().to.is_none() {
        return Err(Refusal::bad_request("expected a node with the setting backup.to, got one without it"));
    }
    backups.begin(Order::default()).map(|_| Reply::Done).map_err(|error| Refusal::bad_request(error.0))
}

fn cancel(call: &Call<'_>) -> Answer {
    check_name(call)?;
    let cancelled = call.shared.facts.backups.cancel();
    cancelled.map(|_| Reply::Done).ok_or_else(|| Refusal::missing("the node runs no backup"))
}

fn list_keys(call: &Call<'_>) -> Answer {
    listed(
        call.request,
        encryption::status(call.broker(), call.parts().objects()).iter().map(|row| json!(row)).collect(),
    )
}

/// Reports failing or overdue backups to those who see everything.
pub(super) fn problem(call: &Call<'_>) -> Option<Value> {
    let health = call.sees_all().then(|| call.shared.facts.backups.health())?;
    let (state, reason) = match health.failure.as_deref() {
        Some(failure) => ("failing", Some(failure)),
        None if health.is_overdue => ("overdue", health.pause),
        None => return None,
    };
    let last = health.last_success_at;
    Some(json!({"problem": "backup", "state": state, "reason": reason, "last_success_at": last}))
}
