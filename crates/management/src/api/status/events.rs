//! The stream of the broker's events.

use posthouse_node::admin::listings::table_value;
use posthouse_node::monitoring::events::latest::Watcher;
use serde_json::json;

use crate::api::live;
use crate::http::access::Needs::{self, Monitoring};
use crate::http::request::call::Call;
use crate::http::response::live::{Events, Source};
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::Verb::Get;
use crate::http::route::field::Field;
use crate::http::route::{EVENTS, Route};

pub(crate) const ROUTES: &[Route] = &[Route::new(Get, "events", Monitoring, watch)
    .about("Streams events of the broker as they occur, and before them the latest ones")
    .query(&[
        Field::text("name", "Only events whose name matches, such as queue.*"),
        Field::number("after", "Begins after the event with this id, or with 0 at the oldest that is known"),
    ])
    .gives(EVENTS)];

/// The header that browsers send instead of `after` when they reconnect.
const LAST_ID: &str = "last-event-id";

/// A stream of broker events, which lasts as long as the user may see everything.
struct BrokerEvents<F> {
    watcher: Watcher,
    check: F,
}

impl<F: FnMut() -> bool + Send> Source for BrokerEvents<F> {
    fn write(&mut self, stream: &mut Events) {
        let seen = self.watcher.take();
        stream.write_dropped(seen.dropped);
        for (number, event) in &seen.events {
            let fields = table_value(&event.headers);
            let data = json!({"event": event.key, "at": event.at_ms, "fields": fields});
            stream.write_numbered(*number, &data);
        }
    }

    fn end(&mut self) -> Option<String> {
        (!(self.check)()).then(|| "the user may not see events any more".to_owned())
    }
}

fn watch(call: &Call<'_>) -> Answer {
    let last_id = call.request.headers.get(LAST_ID).and_then(|id| id.to_str().ok());
    let after = last_id.or(call.request.query("after")).map(str::parse).transpose();
    let after = after.map_err(|_| Refusal::bad_request("expected after to be the id of an event"))?;
    let pattern = call.request.query("name").unwrap_or("#");
    let watcher = Watcher::new(call.broker().events().latest(), pattern, after);
    let (authorities, user) = (call.broker().authorities().clone(), call.user().to_owned());
    let check =
        move || authorities.identity(&user).is_some_and(|user| Needs::Monitoring.check(&user).is_ok());
    live(call, BrokerEvents { watcher, check })
}
