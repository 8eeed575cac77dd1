//! The stream of the broker's events.

use posthouse_vhosts::definitions::arguments::table_value;
use posthouse_vhosts::monitoring::events::latest::{Event, Watcher};
use serde_json::{Value, json};

use super::cluster_events::{ClusterEvents, ReadEvents};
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
        Field::text("after", "Begins after the event with this id, or with 0 at the oldest that is known"),
    ])
    .gives(EVENTS)];

/// The header that browsers send instead of `after` when they reconnect.
const LAST_ID: &str = "last-event-id";

/// A stream of broker events, which lasts as long as the user may see everything.
struct BrokerEvents<W, F> {
    write: W,
    check: F,
}

impl<W: FnMut(&mut Events) + Send, F: FnMut() -> bool + Send> Source for BrokerEvents<W, F> {
    fn write(&mut self, stream: &mut Events) {
        (self.write)(stream);
    }

    fn end(&mut self) -> Option<String> {
        (!(self.check)()).then(|| "the user may not see events any more".to_owned())
    }
}

pub(super) fn event_value(event: &Event) -> Value {
    json!({"event": event.key, "at": event.at_ms, "fields": table_value(&event.headers)})
}

fn watch(call: &Call<'_>) -> Answer {
    let last_id = call.request.headers.get(LAST_ID).and_then(|id| id.to_str().ok());
    let after = last_id.or(call.request.query("after"));
    let invalid = || Refusal::bad_request("expected after to be the id of an event");
    let pattern = call.request.query("name").unwrap_or("#");
    let (authorities, user) = (call.broker().authorities().clone(), call.user().to_owned());
    // The tags of a grant stay as long as it holds.
    let has_grant = call.grant().is_some();
    let check = move || {
        has_grant || authorities.identity(&user).is_some_and(|user| Needs::Monitoring.check(&user).is_ok())
    };
    if call.broker().is_in_cluster() {
        let mut all =
            ClusterEvents::begin(call.broker(), ReadEvents::after(after, pattern).ok_or_else(invalid)?);
        return live(call, BrokerEvents { write: move |stream: &mut Events| all.write(stream), check });
    }
    let after = after.map(str::parse).transpose().map_err(|_| invalid())?;
    let mut watcher = Watcher::new(call.broker().events().latest(), pattern, after);
    let write = move |stream: &mut Events| {
        let seen = watcher.take();
        stream.write_dropped(seen.dropped);
        seen.events.iter().for_each(|(number, event)| stream.write_with_id(number, &event_value(event)));
    };
    live(call, BrokerEvents { write, check })
}
