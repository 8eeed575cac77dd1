//! `auth/attempts`: accepted and refused logins.

use posthouse_node::session::logins::LoginCounts;
use serde_json::{Value, json};

use crate::api::status::nodes::check_name;
use crate::cluster::Reach;
use crate::http::access::Needs::{Administrator, Monitoring};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Reply};
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get};
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "auth/attempts/:node", Monitoring, list)
        .reach(Reach::Node)
        .about("Counts accepted and refused logins by protocol")
        .gives(List),
    Route::new(Get, "auth/attempts/:node/source", Monitoring, list_sources)
        .reach(Reach::Node)
        .about("Counts accepted and refused logins by address and user")
        .gives(List),
    Route::new(Delete, "auth/attempts/:node", Administrator, reset)
        .reach(Reach::Node)
        .about("Sets all these counts to 0"),
    Route::new(Delete, "auth/attempts/:node/source", Administrator, reset)
        .reach(Reach::Node)
        .about("The same"),
];

fn value(protocol: &str, counts: LoginCounts) -> Value {
    json!({
        "protocol": protocol,
        "auth_attempts": counts.succeeded + counts.failed,
        "auth_attempts_succeeded": counts.succeeded,
        "auth_attempts_failed": counts.failed,
    })
}

fn list(call: &Call<'_>) -> Answer {
    check_name(call)?;
    let rows = call.broker().logins().by_protocol().into_iter();
    listed(call.request, rows.map(|(protocol, counts)| value(protocol, counts)).collect())
}

fn list_sources(call: &Call<'_>) -> Answer {
    check_name(call)?;
    let rows = call.broker().logins().by_source().into_iter().map(|source| {
        let mut row = value(source.peer.protocol, source.counts);
        row["remote_address"] = source.peer.address.to_string().into();
        row["username"] = source.user.into();
        row
    });
    listed(call.request, rows.collect())
}

fn reset(call: &Call<'_>) -> Answer {
    check_name(call)?;
    call.broker().logins().reset();
    Ok(Reply::Done)
}
