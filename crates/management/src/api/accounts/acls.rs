//! `acls`: Kafka's access control lists.

use std::sync::Arc;

use posthouse_admin::topics::acls;
use posthouse_node::session::client::Client;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::json;

use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{Document, List};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Post};
use crate::http::route::field::Field;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "acls", Management, list).about("Lists Kafka's ACLs").gives(List),
    Route::new(Get, "acls/:vhost", Management, list).about("Lists the ACLs of a virtual host").gives(List),
    Route::new(Post, "acls/:vhost", Management, add).about("Adds an ACL").gives(Document).exact_body(&[
        Field::text("principal", "A user, User:NAME, or * for all").required(),
        Field::text("operation", "Such as read, write, describe or all").required().example("\"read\""),
        Field::one_of("resource", &["topic", "group", "transactional_id", "cluster"], "What it is about")
            .required(),
        Field::text("name", "The name of that, its prefix, or *; the cluster needs none")
            .example("\"orders\""),
        Field::one_of("pattern", &["literal", "prefixed"], "How names are compared; literal unless given"),
        Field::one_of("permission", &["allow", "deny"], "It allows unless this says otherwise"),
        Field::text("host", "The IP address of the client; all unless given"),
    ]),
    Route::new(Delete, "acls/:vhost/:id", Management, delete).about("Deletes an ACL"),
];

/// An administrator manages access also in a virtual host where they have no permissions.
fn client(call: &Call<'_>, vhost: &Arc<VirtualHost>) -> Result<Client, Refusal> {
    match call.is_administrator() {
        true => Ok(Client::operator(call.broker().clone(), vhost.clone())),
        false => call.kafka_client(vhost),
    }
}

fn list(call: &Call<'_>) -> Answer {
    let mut rows = Vec::new();
    for vhost in call.vhosts()? {
        match client(call, &vhost).and_then(|mut client| Ok(acls::list(&mut client)?)) {
            Ok(acls) => rows.extend(acls.iter().map(|acl| json!(acl))),
            Err(_) if call.parts.is_empty() => {}
            Err(refusal) => return Err(refusal),
        }
    }
    listed(call.request, rows)
}

fn add(call: &Call<'_>) -> Answer {
    let added = acls::add(&mut client(call, &call.vhost()?)?, vec![acls::parse(call.body()?)?])?;
    Ok(Reply::Json(json!(added.first())))
}

fn delete(call: &Call<'_>) -> Answer {
    acls::delete(&mut client(call, &call.vhost()?)?, call.part(1), false)?;
    Ok(Reply::Done)
}
