//! `permissions` and `topic-permissions`.

use posthouse_admin as admin;
use posthouse_admin::definitions::export;
use posthouse_admin::topics::verdicts::{Question, TYPES};
use posthouse_auth::authorities::Authorities;
use serde_json::{Value, json};

use crate::api::text;
use crate::http::access::Needs::Administrator;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Put};
use crate::http::route::field::Field;
use crate::listing::{listed, shown};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "permissions", Administrator, |call| list(call, PERMISSIONS))
        .about("Lists permissions")
        .gives(List),
    Route::new(Get, "permissions/:vhost/:user", Administrator, show)
        .about("Shows what a user may do in a virtual host")
        .gives(Object),
    Route::new(Get, "permissions/:vhost/:user/check", Administrator, check)
        .about("Tells whether a user may do something, and which ACL decides")
        .query(&[
            Field::text("permission", "configure, write or read; for Kafka's types an operation of ACLs")
                .required()
                .example("\"read\""),
            Field::one_of("type", TYPES, "With what").required(),
            Field::text("name", "The name of that").required(),
            Field::text("host", "The IP address of the user's client, for ACLs that name one"),
        ]),
    Route::new(Put, "permissions/:vhost/:user", Administrator, put)
        .about("Sets what a user may do in a virtual host")
        .body(&[
            Field::text("configure", "Pattern of names that the user may declare and delete")
                .required()
                .example(EVERYTHING),
            Field::text("write", "Pattern of names that the user may publish to")
                .required()
                .example(EVERYTHING),
            Field::text("read", "Pattern of names that the user may consume from")
                .required()
                .example(EVERYTHING),
        ]),
    Route::new(Delete, "permissions/:vhost/:user", Administrator, clear)
        .about("Bars a user from a virtual host"),
    Route::new(Get, "vhosts/:vhost/permissions", Administrator, |call| list_of_vhost(call, PERMISSIONS))
        .about("Lists the permissions in a virtual host")
        .gives(List),
    Route::new(Get, "users/:user/permissions", Administrator, |call| list_of_user(call, PERMISSIONS))
        .about("Lists the permissions of a user")
        .gives(List),
    Route::new(Get, "topic-permissions", Administrator, |call| list(call, TOPICS))
        .about("Lists topic permissions")
        .gives(List),
    Route::new(Get, "topic-permissions/:vhost/:user", Administrator, show_topics)
        .about("Lists the topic permissions of a user in a virtual host")
        .gives(List),
    Route::new(Get, "topic-permissions/:vhost/:user/:exchange", Administrator, show_topics)
        .about("Lists those for one exchange")
        .gives(List),
    Route::new(Put, "topic-permissions/:vhost/:user", Administrator, put_topics)
        .about("Sets which routing keys a user may use with a topic exchange")
        .body(&[
            Field::text("exchange", "The exchange").required().example("\"amq.topic\""),
            Field::text("write", "Pattern of keys that the user may publish with")
                .required()
                .example(EVERYTHING),
            Field::text("read", "Pattern of keys that the user may bind with").required().example(EVERYTHING),
        ]),
    Route::new(Delete, "topic-permissions/:vhost/:user", Administrator, clear_topics)
        .about("Removes the topic permissions of a user in a virtual host"),
    Route::new(Delete, "topic-permissions/:vhost/:user/:exchange", Administrator, clear_topics)
        .about("Removes those for one exchange"),
    Route::new(Get, "vhosts/:vhost/topic-permissions", Administrator, |call| list_of_vhost(call, TOPICS))
        .about("Lists the topic permissions in a virtual host")
        .gives(List),
    Route::new(Get, "users/:user/topic-permissions", Administrator, |call| list_of_user(call, TOPICS))
        .about("Lists the topic permissions of a user")
        .gives(List),
];

const EVERYTHING: &str = "\".*\"";

/// Permissions of one kind, with their virtual hosts and users.
type Rows = fn(&Authorities, Option<&str>) -> Vec<Value>;

const PERMISSIONS: Rows = export::permissions;
const TOPICS: Rows = export::topic_permissions;

/// Refuses a user who does not exist.
fn check_user(call: &Call<'_>, user: &str) -> Result<(), Refusal> {
    call.broker().authorities().identity(user).map(drop).ok_or_else(Refusal::not_found)
}

/// Refuses to set permissions for a user or a virtual host that does not exist.
fn check_both(call: &Call<'_>) -> Result<(), Refusal> {
    let exist = call.broker().vhost(call.part(0)).is_ok() && check_user(call, call.part(1)).is_ok();
    if exist { Ok(()) } else { Err(Refusal::bad_request("vhost_or_user_not_found")) }
}

/// Returns the rows whose fields have the wanted values.
fn with(rows: Vec<Value>, wanted: &[(&str, &str)]) -> Vec<Value> {
    rows.into_iter().filter(|row| wanted.iter().all(|(field, value)| row[field] == *value)).collect()
}

fn list(call: &Call<'_>, rows: Rows) -> Answer {
    listed(call.request, rows(call.broker().authorities(), None))
}

fn list_of_vhost(call: &Call<'_>, rows: Rows) -> Answer {
    call.vhost()?;
    listed(call.request, with(rows(call.broker().authorities(), None), &[("vhost", call.part(0))]))
}

fn list_of_user(call: &Call<'_>, rows: Rows) -> Answer {
    check_user(call, call.part(0))?;
    listed(call.request, rows(call.broker().authorities(), Some(call.part(0))))
}

/// Returns a user's permissions in a virtual host.
fn find(call: &Call<'_>) -> Result<Value, Refusal> {
    let of_user = export::permissions(call.broker().authorities(), Some(call.part(1)));
    with(of_user, &[("vhost", call.part(0))]).pop().ok_or_else(Refusal::not_found)
}

fn show(call: &Call<'_>) -> Answer {
    shown(call.request, find(call)?)
}

/// Reports whether the user has a permission on the named object, and what decides that.
fn check(call: &Call<'_>) -> Answer {
    check_both(call)?;
    let given = |name: &str| call.request.query(name).unwrap_or_default();
    let question = Question {
        user: call.part(1),
        permission: given("permission"),
        kind: given("type"),
        name: given("name"),
        host: call.request.query("host").filter(|host| !host.is_empty()),
    };
    Ok(Reply::Json(json!(question.answer(call.broker(), &call.vhost()?)?)))
}

fn put(call: &Call<'_>) -> Answer {
    let (vhost, user, body) = (call.part(0), call.part(1), call.body()?);
    let patterns = [text(&body, "configure")?, text(&body, "write")?, text(&body, "read")?];
    check_both(call)?;
    let existed = call.broker().authorities().access(user, vhost).is_ok();
    admin::set_permissions(call.broker(), user, vhost, patterns)?;
    Ok(if existed { Reply::Done } else { Reply::Created(None) })
}

fn clear(call: &Call<'_>) -> Answer {
    find(call)?;
    admin::clear_permissions(call.broker(), call.part(1), call.part(0))?;
    Ok(Reply::Done)
}

/// Returns a user's topic permissions in a virtual host.
fn topics(call: &Call<'_>) -> Result<Vec<Value>, Refusal> {
    let of_user = export::topic_permissions(call.broker().authorities(), Some(call.part(1)));
    let found = with(of_user, &[("vhost", call.part(0))]);
    if found.is_empty() { Err(Refusal::not_found()) } else { Ok(found) }
}

fn show_topics(call: &Call<'_>) -> Answer {
    let exchange = call.parts.get(2).map(|_| ("exchange", call.exchange(2)));
    listed(call.request, with(topics(call)?, exchange.as_slice()))
}

fn put_topics(call: &Call<'_>) -> Answer {
    let (vhost, user, body) = (call.part(0), call.part(1), call.body()?);
    let patterns = [text(&body, "write")?, text(&body, "read")?];
    check_both(call)?;
    let existed = topics(call).is_ok();
    admin::set_topic_permissions(call.broker(), user, vhost, text(&body, "exchange")?, patterns)?;
    Ok(if existed { Reply::Done } else { Reply::Created(None) })
}

fn clear_topics(call: &Call<'_>) -> Answer {
    topics(call)?;
    let exchange = (call.parts.len() > 2).then(|| call.exchange(2));
    admin::clear_topic_permissions(call.broker(), call.part(1), call.part(0), exchange)?;
    Ok(Reply::Done)
}
