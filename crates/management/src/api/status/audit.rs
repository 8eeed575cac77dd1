//! `audit`: searches the audit logs of all nodes, and reports a log that fails.

use posthouse_admin::audit;
use posthouse_audit::event::Outcome;
use posthouse_audit::search::Query;
use serde_json::{Value, json};

use crate::http::access::Needs::Administrator;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[Route::new(Get, "audit", Administrator, search)
    .about("Searches the audit logs of all nodes, the latest records first")
    .query(&[
        Field::text("user", "Only records of this user"),
        Field::text("action", "Only actions that contain this text, in any case"),
        Field::text("vhost", "Only records of this virtual host"),
        Field::text("object", "Only objects that contain this text"),
        Field::one_of("outcome", &Outcome::NAMES, "Only records with this outcome"),
        Field::text("interface", "Only records of http, console, control, amqp, mqtt or broker"),
        Field::text("address", "Only records of this address"),
        Field::text("node", "Only records of this node"),
        Field::text(
            "since",
            "Only records from this time in UTC, such as 2026-01-31 or 2026-01-31T14:30:00Z",
        ),
        Field::text("until", "Only records before this time"),
        Field::number("count", "Records of the page: 100 by default, 1000 at most"),
        Field::text("after", "The value of next in the page before"),
    ])];

fn search(call: &Call<'_>) -> Answer {
    if call.broker().audit().is_none() {
        return Err(Refusal::because_of("audit_off", "the audit log is off; audit.dir turns it on"));
    }
    call.request.refuse_unknown_query()?;
    let text = |name| call.request.query(name).unwrap_or_default().to_owned();
    let count = call.request.query("count").map(|count| {
        count
            .parse()
            .map_err(|_| Refusal::bad_request(format!("expected count to be a number, got {count:?}")))
    });
    let query = Query {
        node: text("node"),
        interface: text("interface"),
        user: text("user"),
        address: text("address"),
        vhost: text("vhost"),
        outcome: text("outcome"),
        action: text("action"),
        object: text("object"),
        since: text("since"),
        until: text("until"),
        count: count.transpose()?,
        after: text("after"),
    };
    Ok(Reply::Json(json!(audit::search(call.broker(), query)?)))
}

/// Reports that this node's log cannot be written. Other users would learn when their actions go unrecorded.
pub(super) fn problem(call: &Call<'_>) -> Option<Value> {
    let reason = call.broker().audit().filter(|_| call.sees_all())?.status().problem?;
    Some(json!({"problem": "audit", "reason": reason}))
}
