//! `topics`: Kafka's topics, which are the super streams, with their partitions and configurations.

use std::sync::Arc;

use posthouse_admin::topics::{self, TopicRow};
use posthouse_node::session::permissions::Operation;
use posthouse_topics::super_streams;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::{Value, json};

use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get};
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
];

fn list(call: &Call<'_>) -> Answer {
    listed(call.request, find(call, &call.vhosts()?, None).iter().map(summarize).collect::<Vec<_>>())
}

fn show(call: &Call<'_>) -> Answer {
    let topic = find(call, &[call.vhost()?], Some(call.part(1))).pop().ok_or_else(Refusal::not_found)?;
    let mut value = summarize(&topic);
    (value["partitions"], value["config"]) = (json!(topic.partitions), json!(topic.config));
    shown(call.request, value)
}

fn delete(call: &Call<'_>) -> Answer {
    let (vhost, name) = (call.vhost()?, call.part(1));
    let mut client = call.client(&vhost)?;
    client.check(Operation::DeleteExchange(name))?;
    for partition in super_streams::partitions(&vhost, name).map_err(|_| Refusal::not_found())? {
        client.check(Operation::DeleteQueue(&partition.definition.name))?;
    }
    super_streams::delete_super_stream(call.broker(), vhost.name(), name)?;
    Ok(Reply::Done)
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
