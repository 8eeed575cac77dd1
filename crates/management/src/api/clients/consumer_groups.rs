//! `consumer-groups`: the groups of Kafka's clients, with their members, offsets and lag. Each node answers for the
//! groups that it coordinates.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_admin::topics::groups::{self, Reset, explain};
use posthouse_node::broker::consumer_groups::{Depth, GroupDelay, GroupRefusal, GroupRow, GroupRows};
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::{Value, json};

use crate::api::objects::topics::{DRY_RUN, PARTITION};
use crate::api::{flag, text, whole};
use crate::cluster::Reach;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Use};
use crate::http::route::field::Field;
use crate::listing::{Row, listed, shown};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "consumer-groups", Management, list)
        .reach(Reach::Rows)
        .about("Lists consumer groups with their lag")
        .gives(List),
    Route::new(Get, "consumer-groups/:vhost", Management, list)
        .reach(Reach::Rows)
        .about("Lists the consumer groups of a virtual host")
        .gives(List),
    Route::new(Get, "consumer-groups/:vhost/:name", Management, show)
        .reach(Reach::Owner)
        .about("Shows a consumer group with its members, and its offset and lag in each partition")
        .gives(Object),
    Route::new(Delete, "consumer-groups/:vhost/:name", Management, delete)
        .reach(Reach::Owner)
        .about("Deletes a consumer group that has no members, and its offsets"),
    Route::new(Use, "consumer-groups/:vhost/:name/reset", Management, reset)
        .about("Sets where a consumer group without members continues")
        .exact_body(&[
            Field::text("to", "earliest, latest, an offset, a shift such as +1, a time or an age")
                .required()
                .example("\"earliest\""),
            Field::text("topic", "Only this topic; otherwise all that the group reads"),
            PARTITION,
            DRY_RUN,
        ]),
    Route::new(Get, "topics/:vhost/:name/groups", Management, list_of_topic)
        .reach(Reach::Rows)
        .about("Lists the offset and lag of each consumer group in each partition of a topic")
        .gives(List),
];

const NO_COORDINATOR: &str = "some consumer groups have no coordinator at the moment: try again";

/// A group without its members and partitions.
struct Summary(Value);

impl Row for Summary {
    const ORDER: Option<&'static str> = Some("name");

    fn name(&self) -> Option<&str> {
        self.0.name()
    }

    fn field(&self, path: &str) -> Value {
        self.0.field(path)
    }

    fn take(&mut self) -> Value {
        self.0.take()
    }
}

fn list(call: &Call<'_>) -> Answer {
    let summarize = |group: GroupRow| {
        let mut row = describe(&group);
        row.as_object_mut()
            .into_iter()
            .for_each(|row| row.retain(|name, _| name != "members" && name != "partitions"));
        Summary(row)
    };
    listed(call.request, find(call, &call.vhosts()?, None)?.map(summarize).collect())
}

fn show(call: &Call<'_>) -> Answer {
    let group = find(call, &[call.vhost()?], Some(call.part(1)))?.next().ok_or_else(Refusal::not_found)?;
    shown(call.request, describe(&group))
}

fn delete(call: &Call<'_>) -> Answer {
    let (vhost, name) = (call.vhost()?, call.part(1));
    call.client(&vhost)?.check(Operation::DeleteGroup(name))?;
    let groups = call.broker().consumer_groups().ok_or_else(Refusal::not_found)?;
    if !groups.await_coordinators(std::slice::from_ref(&vhost), Some(name)) {
        return Err(Refusal::unavailable(NO_COORDINATOR));
    }
    match groups.delete(&vhost, name) {
        Ok(()) => Ok(Reply::Done),
        Err(GroupRefusal::NotHere) => Err(Refusal::not_found()),
        Err(refusal) => Err(explain(name, refusal).into()),
    }
}

fn reset(call: &Call<'_>) -> Answer {
    let (mut client, body) = (call.kafka_client(&call.vhost()?)?, call.body()?);
    // An empty topic must not stand for all.
    let topic = body.get("topic").filter(|topic| !topic.is_null()).map(|_| text(&body, "topic"));
    let wanted = Reset {
        to: text(&body, "to")?.to_owned(),
        topic: topic.transpose()?.map(str::to_owned),
        partition: whole(&body, "partition")?,
        dry_run: flag(&body, "dry_run")?,
    };
    Ok(Reply::Json(json!(groups::reset(&mut client, call.part(1), &wanted)?)))
}

fn list_of_topic(call: &Call<'_>) -> Answer {
    let (vhost, topic, mut rows) = (call.vhost()?, call.part(1), Vec::new());
    let is_visible = call.sees_all() || call.client(&vhost)?.may(Operation::DescribeTopic(topic));
    if !is_visible || posthouse_topics::partitions(&vhost, topic).is_err() {
        return Err(Refusal::not_found());
    }
    for group in find(call, &[vhost], None)? {
        rows.extend(group.partitions.iter().filter(|it| it.topic == topic).map(|it| {
            Summary(json!({
                "name": group.name,
                "state": group.state,
                "member_count": group.members.len(),
                "partition": it.partition,
                "offset": it.offset,
                "end_offset": it.end_offset,
                "lag": it.lag,
            }))
        }));
    }
    listed(call.request, rows)
}

fn find(call: &Call<'_>, vhosts: &[Arc<VirtualHost>], name: Option<&str>) -> Result<GroupRows, Refusal> {
    let Some(groups) = call.broker().consumer_groups() else { return Ok(Box::new(std::iter::empty())) };
    if !groups.await_coordinators(vhosts, name) {
        return Err(Refusal::unavailable(NO_COORDINATOR));
    }
    let mut sees = visibility(call, vhosts);
    Ok(groups.list(vhosts, Depth::Partitions, &mut |vhost, group| {
        name.is_none_or(|name| name == group) && sees(vhost, group)
    }))
}

/// The groups that are behind, among those that the caller may see.
pub(crate) fn behind(call: &Call<'_>) -> Vec<GroupDelay> {
    let mut groups = call.broker().consumer_groups().map(|groups| groups.behind()).unwrap_or_default();
    let names: BTreeSet<_> = groups.iter().map(|group| &group.vhost).collect();
    let vhosts: Vec<_> = names.into_iter().filter_map(|name| call.visible_vhost(name).ok()).collect();
    let mut sees = visibility(call, &vhosts);
    groups.retain(|group| sees(&group.vhost, &group.name));
    groups
}

/// Tells whether the caller may see a group: with the tag `monitoring` all, and otherwise those that it may join.
fn visibility(call: &Call<'_>, vhosts: &[Arc<VirtualHost>]) -> impl FnMut(&str, &str) -> bool {
    let checked = vhosts.iter().filter(|_| !call.sees_all());
    let mut clients: Vec<_> = checked.filter_map(|vhost| call.client(vhost).ok()).collect();
    move |vhost, group| {
        let client = clients.iter_mut().find(|client| **client.vhost.name() == *vhost);
        call.sees_all() || client.is_some_and(|it| it.may(Operation::DescribeGroup(group)))
    }
}

fn describe(group: &GroupRow) -> Value {
    let topics: BTreeSet<_> = group.partitions.iter().map(|partition| &partition.topic).collect();
    let mut row = json!(group);
    (row["member_count"], row["topics"], row["lag"]) =
        (group.members.len().into(), json!(topics), group.lag().into());
    row["partitions_without_leader"] = group.partitions.iter().filter(|it| it.lag.is_none()).count().into();
    row
}
