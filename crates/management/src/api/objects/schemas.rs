//! `schemas`, and the `validations` that make messages match them.

use posthouse_admin as admin;
use posthouse_admin::schemas::{self, RuleRow};
use posthouse_node::session::permissions::Operation;
use posthouse_schema::catalog::SUBJECT;
use posthouse_vhosts::vhost::validation::{SCHEMA, VALIDATION};
use serde_json::{Value, json};

use super::policies::{check_undenied, own_vhost};
use crate::api::messages::publishing::payload;
use crate::api::registry::caller::check_trying;
use crate::http::access::Needs::{Management, Policymaker};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Put, Use};
use crate::http::route::field::Field;
use crate::listing::{listed, shown};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "schemas", Management, list_schemas).about("Lists schemas").gives(List),
    Route::new(Get, "schemas/:vhost", Management, list_schemas)
        .about("Lists the schemas of a virtual host")
        .gives(List),
    Route::new(Get, "schemas/:vhost/:name", Management, show_schema)
        .about("Shows a schema with its files")
        .gives(Object),
    Route::new(Put, "schemas/:vhost/:name", Policymaker, |call| put(call, SCHEMA))
        .about("Compiles and stores a schema")
        .exact_body(&[
            Field::one_of("type", &["json", "avro", "protobuf", "xml"], "Its language").required(),
            Field::text("source", "Its text").required().example("\"{}\""),
            Field::text("message", "The Protobuf message of bodies, if the file has several"),
            Field::flag("strict", "Whether unknown Protobuf fields are invalid"),
            Field::text("path", "What its references are relative to; its name unless given"),
            Field::object("files", "The texts that it refers to, by path or URI"),
        ]),
    Route::new(Delete, "schemas/:vhost/:name", Policymaker, |call| clear(call, SCHEMA))
        .about("Removes a schema that no rule and no other schema uses"),
    Route::new(Use, "schemas/:vhost/:name/check", Management, check)
        .about("Checks a body against a schema, without publishing it")
        .exact_body(&[
            Field::text("payload", "The body").required().example("\"{}\""),
            Field::one_of("payload_encoding", &["string", "base64"], "How the payload is written").required(),
        ]),
    Route::new(Get, "validations", Management, list_rules).about("Lists validation rules").gives(List),
    Route::new(Get, "validations/:vhost", Management, list_rules)
        .about("Lists the validation rules of a virtual host")
        .gives(List),
    Route::new(Get, "validations/:vhost/:name", Management, show_rule)
        .about("Shows a validation rule")
        .gives(Object),
    Route::new(Put, "validations/:vhost/:name", Policymaker, |call| put(call, VALIDATION))
        .about("Makes messages to an exchange and key match a schema")
        .exact_body(&[
            Field::text("exchange", "The exchange that publishers name").required().example("\"EXCHANGE\""),
            Field::text("key", "A pattern of routing keys, as in a topic binding; # unless given"),
            Field::list("schemas", "Names of schemas or subject:NAME, of which one must match")
                .required()
                .example("[\"SCHEMA\"]"),
            Field::text("on-failure", "reject, divert:EXCHANGE or log; reject unless given"),
            Field::number("max-bytes", "Larger bodies are invalid; 1 MiB unless given"),
        ]),
    Route::new(Delete, "validations/:vhost/:name", Policymaker, |call| clear(call, VALIDATION))
        .about("Removes a validation rule"),
    Route::new(Get, "exchanges/:vhost/:exchange/decoders", Management, list_decoders)
        .about("Lists the Protobuf schemas that rules have for a routing key, as descriptor sets")
        .query(&[Field::text("routing_key", "The key; empty unless given")]),
];

fn schema_rows(call: &Call<'_>) -> Result<Vec<Value>, Refusal> {
    Ok(call.vhosts()?.iter().flat_map(|vhost| schemas::schemas(vhost)).map(|row| json!(row)).collect())
}

fn rule_rows(call: &Call<'_>) -> Result<Vec<Value>, Refusal> {
    let vhosts = call.vhosts()?;
    let rows = schemas::rules(call.broker(), vhosts.iter().map(|vhost| &**vhost));
    Ok(rows.into_iter().map(|row| json!(without_unreadable(call, row))).collect())
}

/// A failure may quote a body, so it is shown only to those who could bind a queue to get the message.
fn without_unreadable(call: &Call<'_>, mut row: RuleRow) -> RuleRow {
    let mut client = call.visible_vhost(&row.vhost).and_then(|vhost| call.client(&vhost));
    row.failures.retain(|failure| {
        client.as_mut().is_ok_and(|client| match row.rule.exchange.as_str() {
            "" => client.may(Operation::Inspect(&failure.routing_key)),
            exchange => client.may(Operation::Subscribe { exchange, key: &failure.routing_key }),
        })
    });
    row
}

fn list_schemas(call: &Call<'_>) -> Answer {
    listed(call.request, schema_rows(call)?)
}

fn list_rules(call: &Call<'_>) -> Answer {
    listed(call.request, rule_rows(call)?)
}

fn show_schema(call: &Call<'_>) -> Answer {
    let found = call.vhosts()?.iter().find_map(|vhost| schemas::schema(vhost, call.part(1)));
    shown(call.request, json!(found.ok_or_else(Refusal::not_found)?))
}

fn show_rule(call: &Call<'_>) -> Answer {
    let rows = rule_rows(call)?;
    shown(
        call.request,
        rows.into_iter().find(|row| row["name"] == call.part(1)).ok_or_else(Refusal::not_found)?,
    )
}

fn put(call: &Call<'_>, component: &str) -> Answer {
    let (vhost, mut body) = (own_vhost(call, call.part(0))?, call.body()?);
    check_undenied(call, &vhost)?;
    body.retain(|_, value| !value.is_null());
    let existed = vhost.has_parameter(component, call.part(1));
    match component {
        SCHEMA => schemas::set(call.broker(), vhost.name(), call.part(1), body)?,
        _ => admin::set_parameter(call.broker(), vhost.name(), component, call.part(1), &body.into())?,
    }
    Ok(if existed { Reply::Done } else { Reply::Created(None) })
}

fn clear(call: &Call<'_>, component: &str) -> Answer {
    let vhost = own_vhost(call, call.part(0))?;
    check_undenied(call, &vhost)?;
    admin::clear_parameter(call.broker(), vhost.name(), component, call.part(1))?;
    Ok(Reply::Done)
}

fn check(call: &Call<'_>) -> Answer {
    let (vhost, name) = (call.vhost()?, call.part(1));
    if let Some(subject) = name.strip_prefix(SUBJECT).filter(|_| !vhost.has_parameter(SCHEMA, name)) {
        check_trying(call, subject)?;
    }
    Ok(Reply::Json(match schemas::check(&vhost, name, &payload(&call.body()?)?)? {
        Some(violation) => json!({"valid": false, "field": violation.field, "reason": violation.reason}),
        None => json!({"valid": true}),
    }))
}

fn list_decoders(call: &Call<'_>) -> Answer {
    let key = call.request.query("routing_key").unwrap_or_default();
    Ok(Reply::Json(json!(schemas::decoders(&*call.vhost()?, call.exchange(1), key))))
}
