//! Reads documents of the API from inside the broker: for the search, and for the control socket.

use std::sync::Arc;
use std::time::Instant;

use hyper::header::HeaderMap;
use hyper::{Method, Uri};
use posthouse_admin::messages::import_lines::Imported;
use posthouse_auth::authorities::Identity;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;
use posthouse_model::text::percent::encode;
use posthouse_vhosts::monitoring::events::OPERATOR;
use serde_json::Value;

use crate::http::dispatch::{self, Admitted};
use crate::http::request::call::Request;
use crate::http::response::reply::{Refusal, Reply};
use crate::http::route::Verb;
use crate::shared::Shared;

/// Returns what this caller would get for a path below `/api/`. The audit log has only the request that has led here.
pub(crate) fn read(
    shared: &Arc<Shared>,
    caller: &Arc<Identity>,
    path: &[&str],
    query: &[(&str, &str)],
) -> Result<Value, Refusal> {
    // An empty last part would lead to the list instead of one of its objects.
    if path.contains(&"") {
        return Err(Refusal::not_found());
    }
    let path = Vec::from_iter(path.iter().map(|part| encode(part.as_bytes()))).join("/");
    let query =
        Vec::from_iter(query.iter().map(|(name, value)| format!("{name}={}", encode(value.as_bytes()))))
            .join("&");
    let uri: Uri =
        format!("/api/{path}?{query}").parse().map_err(|_| Refusal::bad_request("a name is too long"))?;
    let mut request = Request::new(Method::GET, &uri, HeaderMap::new());
    request.route = dispatch::find(&request.path).into_iter().find(|route| route.verb == Verb::Get);
    let route = request.route.ok_or_else(Refusal::not_found)?;
    route.needs.check(caller)?;
    let call = Admitted { request, route, caller: Some(caller.clone()) };
    let reply = match call.answer(shared, &[], Instant::now(), &Imported::default())? {
        Reply::Awaiting(rest) => rest.wait()()?,
        reply => reply,
    };
    match reply {
        Reply::Json(document) => Ok(document),
        Reply::List(rows) => Ok(rows.collect()),
        _ => Err(Refusal::fault(format!("{} gives no document", route.path))),
    }
}

/// Lets the control socket read the documents.
pub(super) fn serve(shared: &Arc<Shared>) {
    let (user, tags) = (Name::truncated(OPERATOR), vec!["administrator".to_owned()]);
    let operator = Arc::new(Identity { user, tags, number: UserNumber::NONE, grant: None });
    let server = Arc::downgrade(shared);
    shared.facts.parts.views.serve(Box::new(move |user, path, query| {
        let shared = server.upgrade().ok_or_else(|| (503, "the node is stopping".to_owned()))?;
        read(&shared, user.unwrap_or(&operator), path, query).map_err(|refusal| {
            let (status, body) = refusal.into_parts();
            (status, body.unwrap_or_default()["reason"].as_str().unwrap_or("refused").to_owned())
        })
    }));
}
