//! `channels` and `consumers`. Their state lives in the sessions, which are queried for it.

use std::iter::once;
use std::sync::Arc;

use posthouse_admin::listings::{self, ChannelRow, ConsumerRow};
use posthouse_model::support::sort::ColdSort;
use posthouse_statistics::history::History;
use posthouse_vhosts::connection::channel_counts::ChannelCounts;
use posthouse_vhosts::connection::info::{ConnectionInfo, addresses};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::role::QueueRole;
use serde_json::{Map, Value, json};

use super::connections::{CLIENT, find, is_of_client, sees};
use crate::cluster::Reach;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::listing::{listed, shown};
use crate::measures::{CHANNEL, put};
use crate::series::{Series, Wanted};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "channels", Management, list)
        .reach(Reach::Rows)
        .about("Lists channels")
        .query(&[CLIENT])
        .gives(List),
    Route::new(Get, "channels/:channel", Management, show)
        .reach(Reach::Owner)
        .about("Shows a channel and its consumers")
        .with_series()
        .gives(Object),
    Route::new(Get, "connections/:connection/channels", Management, list_of_connection)
        .reach(Reach::Owner)
        .about("Lists the channels of a connection")
        .gives(List),
    Route::new(Get, "vhosts/:vhost/channels", Management, list_of_vhost)
        .reach(Reach::Rows)
        .about("Lists the channels in a virtual host")
        .gives(List),
    Route::new(Get, "consumers", Management, list_consumers).about("Lists consumers").gives(List),
    Route::new(Get, "consumers/:vhost", Management, list_consumers)
        .about("Lists the consumers in a virtual host")
        .gives(List),
];

fn value(
    call: &Call<'_>,
    row: &ChannelRow,
    messages: &History<ChannelCounts>,
    series: Option<Series>,
) -> Value {
    let mut events = Map::new();
    put(&mut events, once(messages), CHANNEL, series);
    let connection = row.name.strip_suffix(&format!(" ({})", row.number)).unwrap_or(&row.name);
    let [(peer_host, peer_port), _] = addresses(connection);
    json!({
        "acks_uncommitted": row.acks_uncommitted,
        "confirm": row.confirm,
        "connection_details": {
            "name": connection, "client": row.client, "peer_host": peer_host, "peer_port": peer_port,
            "protocol": row.protocol,
        },
        "consumer_count": row.consumer_count,
        "global_prefetch_count": row.global_prefetch_count,
        "message_stats": events,
        "messages_unacknowledged": row.messages_unacknowledged,
        "messages_uncommitted": row.messages_uncommitted,
        "messages_unconfirmed": row.messages_unconfirmed,
        "name": row.name,
        "node": call.broker().settings().node_name,
        "number": row.number,
        "prefetch_count": row.prefetch_count,
        "state": "running",
        "transactional": row.transactional,
        "user": row.user,
        "user_who_performed_action": row.user,
        "vhost": row.vhost,
    })
}

/// Returns a channel's key and counts.
fn counts(row: &ChannelRow) -> ((u64, u16), ChannelCounts) {
    ((row.connection, row.number), row.counts)
}

fn list_if(call: &Call<'_>, which: &dyn Fn(&ConnectionInfo) -> bool) -> Answer {
    let rows = listings::channels(call.broker().connections(), |info| sees(call, info) && which(info))?;
    let histories = call.parts().statistics.of_channels(rows.iter().map(counts));
    let rows = rows.iter().zip(&histories).map(|(row, messages)| value(call, row, messages, None));
    listed(call.request, rows.collect())
}

fn list(call: &Call<'_>) -> Answer {
    list_if(call, &is_of_client(call))
}

fn list_of_connection(call: &Call<'_>) -> Answer {
    let connection = find(call)?;
    list_if(call, &|info| info.id == connection.id)
}

fn list_of_vhost(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    list_if(call, &|info| info.vhost == **vhost.name())
}

fn show(call: &Call<'_>) -> Answer {
    let name = call.part(0);
    let is_its_connection = |info: &ConnectionInfo| name.starts_with(&info.name);
    let mut rows =
        listings::channels(call.broker().connections(), |info| sees(call, info) && is_its_connection(info))?;
    rows.retain(|row| row.name == name);
    let row = rows.first().ok_or_else(Refusal::not_found)?;
    let histories = call.parts().statistics.of_channels(once(counts(row)));
    let messages = histories.first().ok_or_else(Refusal::not_found)?;
    let mut channel = value(call, row, messages, Wanted::of(call.request)?.messages);
    let queues = call.broker().vhost(&row.vhost).map(|vhost| vhost.queues()).unwrap_or_default();
    let consumers = match row.consumer_count {
        0 => Vec::new(),
        _ => consumers(call, &queues)?,
    };
    let own = consumers.into_iter().filter(|consumer| consumer["channel_details"]["name"] == name);
    channel["consumer_details"] = own.collect();
    // RabbitMQ counts by exchange and queue only in its detailed mode.
    channel["publishes"] = json!([]);
    channel["deliveries"] = json!([]);
    shown(call.request, channel)
}

/// Returns the consumers of the given queues.
pub(crate) fn consumers(call: &Call<'_>, queues: &[Arc<QueueHandle>]) -> Result<Vec<Value>, Refusal> {
    Ok(listings::consumers_of(call.broker(), queues)?
        .into_iter()
        .map(|row| consumer_value(call, row))
        .collect())
}

fn consumer_value(call: &Call<'_>, mut row: ConsumerRow) -> Value {
    if QueueRole::of(&row.queue_name).is_managed() && !call.sees_user(&row.user, row.backend) {
        // Its queue has a client identifier in its name, so this would say whose and where each device is.
        (row.user, row.connection) = Default::default();
    }
    let [(peer_host, peer_port), _] = addresses(&row.connection);
    let mut consumer = json!({
        "ack_required": row.ack_required,
        "active": row.active,
        "activity_status": row.activity_status,
        "arguments": row.arguments,
        "channel_details": {
            "client": row.client,
            "connection_name": row.connection,
            "name": format!("{} ({})", row.connection, row.channel),
            "node": row.node,
            "number": row.channel,
            "peer_host": peer_host,
            "peer_port": peer_port,
            "protocol": row.protocol,
            "user": row.user,
        },
        "consumer_tag": row.consumer_tag,
        // Tools expect a number, also where there is no limit.
        "consumer_timeout": row.consumer_timeout.unwrap_or_default(),
        "exclusive": row.exclusive,
        "prefetch_count": row.prefetch_count,
        "queue": {"name": row.queue_name, "vhost": row.vhost},
    });
    if let Some(next) = row.next_offset {
        consumer["next_offset"] = next.into();
    }
    consumer
}

fn list_consumers(call: &Call<'_>) -> Answer {
    let sample = call.parts().statistics.with_all_queues(call.broker());
    let mut queues = Vec::new();
    let vhosts = call.vhosts()?;
    for vhost in &vhosts {
        let stats = sample.vhost(vhost.name()).into_iter().flat_map(|stats| stats.queues.iter());
        queues.extend(stats.map(|stats| stats.queue.clone()));
    }
    let mut rows = listings::consumers_of(call.broker(), &queues)?;
    let vhosts = vhosts.iter().map(|vhost| vhost.name().to_string()).collect();
    rows.extend(listings::consumers_of_unshared(call.broker(), vhosts));
    rows.cold_sort_by(|a, b| (&a.vhost, &a.queue_name).cmp(&(&b.vhost, &b.queue_name)));
    listed(call.request, rows.into_iter().map(|row| consumer_value(call, row)).collect())
}
