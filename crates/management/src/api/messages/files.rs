//! Messages of queues as lines of JSON, to be saved in files and published again.

use std::io;

use posthouse_admin::messages::export_lines::Export;
use posthouse_admin::messages::import_lines;
use posthouse_node::session::permissions::Operation;
use serde_json::json;

use super::contents::{COUNT, FILTER, check_readable, filters, number};
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::live::STREAMS_MAX;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::response::steps::Steps;
use crate::http::route::Verb::{Get, Import};
use crate::http::route::{LINES, Route};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "queues/:vhost/:queue/messages/export", Management, export)
        .about("Writes the messages of a queue as lines of JSON, and leaves them as they are")
        .query(&[COUNT, FILTER])
        .gives(LINES),
    Route::new(Import, "queues/:vhost/:queue/messages/import", Management, import)
        .about("Publishes such lines to a queue")
        .free_body(&[]),
];

fn export(call: &Call<'_>) -> Answer {
    let (vhost, queue) = (call.vhost()?, call.part(1));
    check_readable(call, &vhost, queue)?;
    let (filters, count) = (filters(call.request.queries("filter"))?, number(call, "count", u64::MAX)?);
    let mut export = Export::new(call.broker(), (vhost.name(), queue), filters, count, None)?;
    let (check_login, mut client, queue) = (call.login_check(), call.client(&vhost)?, queue.to_owned());
    let mut failure = None;
    let work = move || {
        failure.take().map_or(Ok(()), Err)?;
        check_login().map_err(io::Error::other)?;
        client.check(Operation::Inspect(&queue)).map_err(io::Error::other)?;
        export.next_part().map(|(lines, _)| lines).or_else(|error| {
            // The status is sent, so only a last line can say why the body breaks off.
            let line = format!("{}\n", json!({"error": error.to_string()}));
            failure = Some(io::Error::other(error));
            Ok(line.into_bytes())
        })
    };
    let steps = Steps::new(&call.shared.streams, Box::new(work));
    steps.map(|steps| Reply::Lines(Box::new(steps))).ok_or_else(|| Refusal::too_many("streams", STREAMS_MAX))
}

fn import(call: &Call<'_>) -> Answer {
    let (vhost, queue) = (call.vhost()?, call.part(1));
    vhost.find_queue(queue).ok_or_else(Refusal::not_found)?;
    call.refuse_other_site()?;
    let mut done = import_lines::import(call.client(&vhost)?, queue, call.payload, call.before)?;
    match done.refused.take() {
        None => Ok(Reply::Imported(done)),
        Some(reason) => Err(Refusal::partial_publish(done.messages, reason.into())),
    }
}
