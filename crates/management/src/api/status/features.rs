//! Feature flags and deprecated features under RabbitMQ's names.

use serde_json::{Value, json};

use crate::http::access::Needs::{Administrator, Management};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::{Get, Put};
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "feature-flags", Management, list).about("Lists feature flags: all are on").gives(List),
    Route::new(Put, "feature-flags/:name/enable", Administrator, enable)
        .about("Switches a feature flag on, as all are"),
    Route::new(Get, "deprecated-features", Management, list_deprecated)
        .about("Lists features that were removed")
        .gives(List),
    Route::new(Get, "deprecated-features/used", Management, none)
        .about("Lists deprecated features in use: none")
        .gives(List),
];

/// RabbitMQ's flags that are visible to clients or operators, with descriptions. All are permanently enabled.
const FLAGS: &[(&str, &str)] = &[
    ("detailed_queues_endpoint", "Queues are listed at queues/detailed, too"),
    ("drop_unroutable_metric", "Messages that no queue took are counted"),
    ("empty_basic_get_metric", "Fetches from empty queues are counted"),
    ("khepri_db", "Definitions are stored without Mnesia"),
    ("quorum_queue", "Queues of type quorum"),
    ("rabbit_exchange_type_local_random", "Exchanges of type x-local-random"),
    ("rabbitmq_4.0.0", "Behaves like RabbitMQ 4.0"),
    ("rabbitmq_4.1.0", "Behaves like RabbitMQ 4.1"),
    ("rabbitmq_4.2.0", "Behaves like RabbitMQ 4.2"),
    ("rabbitmq_4.3.0", "Behaves like RabbitMQ 4.3"),
    ("stream_filtering", "Consumers of streams filter messages"),
    ("stream_queue", "Queues of type stream"),
    ("stream_single_active_consumer", "One consumer of a stream at a time"),
    ("user_limits", "Limits of a user's connections and channels"),
    ("virtual_host_metadata", "Descriptions and tags of virtual hosts"),
];

/// Deprecated RabbitMQ features that Posthouse lacks. The others are supported and will stay.
const REMOVED: &[(&str, &str)] = &[
    ("classic_queue_mirroring", "Mirrored classic queues; quorum queues are replicated"),
    ("ram_node_type", "Nodes that keep definitions in memory only"),
];

fn list(call: &Call<'_>) -> Answer {
    let flags = FLAGS.iter().map(|(name, about)| {
        json!({
            "name": name,
            "desc": about,
            "doc_url": "",
            "state": "enabled",
            "stability": "stable",
            "provided_by": "rabbit",
        })
    });
    listed(call.request, flags.collect())
}

/// Accepts any known flag: all are enabled already.
fn enable(call: &Call<'_>) -> Answer {
    match FLAGS.iter().any(|(name, _)| *name == call.part(0)) {
        true => Ok(Reply::Done),
        false => Err(Refusal::bad_request(format!("there is no feature flag {:?}", call.part(0)))),
    }
}

fn list_deprecated(call: &Call<'_>) -> Answer {
    let features = REMOVED.iter().map(|(name, about)| {
        json!({
            "name": name,
            "desc": about,
            "doc_url": "",
            "state": "denied",
            "deprecation_phase": "removed",
            "provided_by": "rabbit",
        })
    });
    listed(call.request, features.collect())
}

fn none(call: &Call<'_>) -> Answer {
    listed(call.request, Vec::<Value>::new())
}
