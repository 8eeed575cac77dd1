//! `topics`: Kafka's topics, which are the super streams, with their partitions and configurations.

use std::sync::Arc;

use posthouse_admin::topics::changes::{self, Settings};
use posthouse_admin::topics::{self, TopicRow, offsets};
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::{Map, Value, json};

use crate::api::{flag, text, whole};
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{Document, List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Post, Put};
use crate::http::route::field::Field;
use crate::listing::{listed, shown};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "topics", Management, list).about("Lists Kafka's topics").gives(List),
    Route::new(Get, "topics/:vhost", Management, list)
        .about("Lists the topics of a virtual host")
        .gives(List),
    Route::new(Get, "topics/:vhost/:name", Management, show)
        .about("Shows a topic with its configuration, and the leader, offsets and size of each partition")
        .gives(Object),
    Route::new(Delete, "topics/:vhost/:name", Management, delete)
        .about("Deletes a topic with its partitions and their records"),
    Route::new(Put, "topics/:vhost/:name", Management, create)
        .without_turn()
        .about("Creates a topic")
        .exact_body(&[
            Field::number("partitions", "How many partitions: 1 unless given").example("3"),
            Field::number("replicas", "Replicas of each: the cluster's usual number unless given"),
            CONFIG,
        ]),
    Route::new(Post, "topics/:vhost/:name/config", Management, configure)
        .without_turn()
        .about("Changes settings of a topic, and tells which records it will no longer keep")
        .exact_body(&[CONFIG.required(), DRY_RUN])
        .gives(Document),
    Route::new(Post, "topics/:vhost/:name/partitions", Management, extend)
        .without_turn()
        .about("Adds partitions to a topic")
        .exact_body(&[Field::number("partitions", "The new total").required().example("6")]),
    Route::new(Post, "topics/:vhost/:name/trim", Management, trim)
        .without_turn()
        .about("Removes the oldest records of a topic")
        .exact_body(&[
            Field::text("before", "An offset, a time, an age, or latest").required().example("\"7d\""),
            PARTITION,
            DRY_RUN,
        ])
        .gives(Document),
];

const CONFIG: Field = Field::object("config", "Settings by Kafka's names; null resets one")
    .example(r#"{"retention.ms": "7d"}"#);
pub(crate) const PARTITION: Field = Field::number("partition", "Only this partition");
pub(crate) const DRY_RUN: Field =
    Field::flag("dry_run", "Changes nothing, and gives the same answer").example("true");

fn list(call: &Call<'_>) -> Answer {
    listed(call.request, find(call, &call.vhosts()?, None).iter().map(summarize).collect::<Vec<_>>())
}

fn show(call: &Call<'_>) -> Answer {
    let mut topic = find(call, &[call.vhost()?], Some(call.part(1))).pop().ok_or_else(Refusal::not_found)?;
    let mut value = summarize(&topic);
    if !call.sees_all()
        && call.client(&call.vhost()?)?.is_denied(Operation::DescribeTopicConfigs(&topic.name))
    {
        topic.config.clear();
    }
    (value["partitions"], value["config"]) = (json!(topic.partitions), json!(topic.config));
    shown(call.request, value)
}

fn create(call: &Call<'_>) -> Answer {
    let (mut client, body) = (call.kafka_client(&call.vhost()?)?, call.body()?);
    let size = (whole(&body, "partitions")?, whole(&body, "replicas")?);
    changes::create(&mut client, call.part(1), size, &settings(&body)?)?;
    Ok(Reply::Created(None))
}

fn configure(call: &Call<'_>) -> Answer {
    let (mut client, body) = (call.kafka_client(&call.vhost()?)?, call.body()?);
    let losses = changes::configure(&mut client, call.part(1), &settings(&body)?, flag(&body, "dry_run")?)?;
    Ok(Reply::Json(json!({"losses": losses})))
}

fn extend(call: &Call<'_>) -> Answer {
    let (mut client, body) = (call.kafka_client(&call.vhost()?)?, call.body()?);
    changes::extend(&mut client, call.part(1), whole(&body, "partitions")?.unwrap_or_default())?;
    Ok(Reply::Done)
}

fn trim(call: &Call<'_>) -> Answer {
    let (mut client, body) = (call.kafka_client(&call.vhost()?)?, call.body()?);
    let place = (whole(&body, "partition")?, text(&body, "before")?);
    let partitions = offsets::trim(&mut client, call.part(1), place, flag(&body, "dry_run")?)?;
    Ok(Reply::Json(json!({"partitions": partitions})))
}

fn delete(call: &Call<'_>) -> Answer {
    changes::delete(&mut call.kafka_client(&call.vhost()?)?, call.part(1))?;
    Ok(Reply::Done)
}

fn settings(body: &Map<String, Value>) -> Result<Settings, Refusal> {
    match body.get("config") {
        None | Some(Value::Null) => Ok(Settings::new()),
        Some(Value::Object(fields)) => Ok(fields.clone().into_iter().collect()),
        Some(other) => Err(Refusal::bad_request(format!("expected config to be an object, got {other}"))),
    }
}

/// The topics that the caller may see: with the tag `monitoring` all, and otherwise those that a Kafka client of the
/// caller would be told of.
fn find(call: &Call<'_>, vhosts: &[Arc<VirtualHost>], only: Option<&str>) -> Vec<TopicRow> {
    let mut topics = topics::list(call.broker(), vhosts, only);
    for vhost in vhosts.iter().filter(|_| !call.sees_all()) {
        let mut client = call.client(vhost).ok();
        topics.retain(|topic| {
            topic.vhost != **vhost.name()
                || client.as_mut().is_some_and(|client| client.may(Operation::DescribeTopic(&topic.name)))
        });
    }
    topics
}

/// Counts the topics of a virtual host that [`find`] lists.
pub(crate) fn count(call: &Call<'_>, vhost: &Arc<VirtualHost>) -> usize {
    let names = posthouse_topics::names(vhost);
    if call.sees_all() {
        return names.len();
    }
    let Ok(mut client) = call.client(vhost) else { return 0 };
    names.iter().filter(|name| client.may(Operation::DescribeTopic(name))).count()
}

fn summarize(topic: &TopicRow) -> Value {
    let partitions = || topic.partitions.iter();
    json!({
        "bytes": partitions().filter_map(|it| it.bytes).sum::<u64>(),
        "cleanup_policy": topic.config.get("cleanup.policy").map(|it| &it.value),
        "name": topic.name,
        "offsets": partitions().filter_map(|it| Some(it.end_offset? - it.first_offset?)).sum::<u64>(),
        "partition_count": topic.partitions.len(),
        "partitions_without_leader": partitions().filter(|it| it.leader.is_none()).count(),
        "vhost": topic.vhost,
    })
}
