//! Previews: where a message would go, and which queues a policy would match.

use posthouse_admin::preview;
use posthouse_model::policy::PolicyKind;
use serde_json::json;

use super::policies;
use crate::api::messages::publishing;
use crate::api::{flag, text};
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::Use;
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Use, "exchanges/:vhost/:exchange/route", Management, route)
        .about("Says which queues a message would enter, without publishing it")
        .exact_body(&[
            Field::text("routing_key", "Its routing key").example("\"KEY\""),
            Field::object("properties", "Its properties, with headers"),
        ]),
    Route::new(Use, "policy-preview/:vhost", Management, policy)
        .about("Says which queues a policy would match, and where another one wins")
        .body(&[
            policies::PATTERN,
            policies::DEFINITION,
            policies::PRIORITY,
            policies::APPLY_TO,
            Field::text("name", "Its name: it would replace the policy of that name"),
            Field::flag("operator", "Whether it would be an operator policy"),
        ])
        .own(),
];

fn route(call: &Call<'_>) -> Answer {
    let (vhost, mut body) = (call.vhost()?, call.body()?);
    let properties = publishing::properties(&mut body)?;
    let queues = preview::route(&vhost, call.exchange(1), text(&body, "routing_key")?, &properties)?;
    Ok(Reply::Json(json!({"queues": queues})))
}

fn policy(call: &Call<'_>) -> Answer {
    let (vhost, mut body) = (call.vhost()?, call.body()?);
    let kind = if flag(&body, "operator")? { PolicyKind::Operator } else { PolicyKind::User };
    let name = match text(&body, "name")? {
        "" => "preview".to_owned(),
        name => name.to_owned(),
    };
    body.remove("operator");
    let policy = policies::read(&name, body, kind)?;
    let rows = preview::matches(&vhost, kind, policy).map_err(policies::invalid)?;
    Ok(Reply::Json(serde_json::to_value(rows).unwrap_or_default()))
}
