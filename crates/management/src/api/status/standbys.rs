//! `standby`: what standbys read and ask for, and how far they are behind.

use posthouse_admin::backup::feeds::StandbyRow;
use posthouse_admin::backup::feeds::protocol::Ask;
use posthouse_node::broker::demoted;
use serde_json::{Value, json};

use crate::api::text;
use crate::http::access::Needs::{Monitoring, Standby};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::List;
use crate::http::route::Verb::{Get, Post, Use};
use crate::http::route::field::Field;
use crate::http::route::{BYTES, Route};
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "standby", Monitoring, |call| {
        listed(call.request, rows(call).map(|row| json!(row)).collect())
    })
    .about("Lists the standbys that have read from this node since its start, with their lag")
    .gives(List),
    Route::new(Use, "standby/feed/1", Standby, feed)
        .about("Gives a standby all messages and definitions, in a form that is only for Posthouse")
        .own()
        .large()
        .gives(BYTES),
    Route::new(Post, "standby/demote", Standby, demote)
        .about("Makes all nodes refuse clients, so that a standby can take their place")
        .exact_body(&[Field::text("standby", "The node name of the standby").required()]),
];

fn rows(call: &Call<'_>) -> impl Iterator<Item = StandbyRow> {
    call.shared.facts.backups.feeds().list().into_iter()
}

fn feed(call: &Call<'_>) -> Answer {
    call.refuse_other_site()?;
    call.expect_json()?;
    let ask: Ask = serde_json::from_slice(call.payload)
        .map_err(|error| Refusal::bad_request(format!("expected the request of a standby: {error}")))?;
    let answer = call.shared.facts.backups.feeds().answer(call.broker(), ask);
    Ok(Reply::after(answer, |bytes| Ok(Reply::Bytes(bytes))))
}

fn demote(call: &Call<'_>) -> Answer {
    let body = call.body()?;
    let standby = text(&body, "standby")?;
    if rows(call).all(|row| row.name != standby) {
        return Err(Refusal::bad_request(format!(
            "expected a standby that follows this broker, got '{standby}'"
        )));
    }
    demoted::set_demoted(call.broker(), Some(standby))
        .map_err(|error| Refusal::unavailable(error.to_string()))?;
    Ok(Reply::Done)
}

/// Reports a demotion to all users, and standbys that are behind to those who see everything.
pub(super) fn problems(call: &Call<'_>) -> Vec<Value> {
    let behind = rows(call).filter(|row| call.sees_all() && row.is_behind()).map(|row| {
        let StandbyRow { name, state, lag_seconds, problem, .. } = row;
        json!({"problem": "standby", "name": name, "state": state, "lag_seconds": lag_seconds, "reason": problem})
    });
    call.broker().is_demoted().then(|| json!({"problem": "demoted"})).into_iter().chain(behind).collect()
}
