//! The connections, publishers and consumers of the stream protocol, as RabbitMQ's plugin lists them.

use std::sync::Arc;

use posthouse_admin::AdminError;
use posthouse_admin::listings::survey;
use posthouse_model::text::json::object_of;
use posthouse_queue::delivery::single_active::Activity;
use posthouse_vhosts::connection::info::{ConnectionInfo, addresses};
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::connection::stream_reports::StreamReport;
use serde_json::{Value, json};

use super::connections::{self, list_if, sees};
use crate::cluster::Reach;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get};
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "stream/connections", Management, |call| list_if(call, is_of_streams))
        .reach(Reach::Rows)
        .about("Lists the connections of the stream protocol")
        .gives(List),
    Route::new(Get, "stream/connections/:vhost", Management, |call| list_if(call, of_vhost(call)?))
        .reach(Reach::Rows)
        .about("The same for a virtual host")
        .gives(List),
    Route::new(Get, "stream/connections/:vhost/:connection", Management, |call| {
        connections::show_one(call, find(call)?)
    })
    .reach(Reach::Owner)
    .about("Shows a connection of the stream protocol")
    .with_series()
    .gives(Object),
    Route::new(Delete, "stream/connections/:vhost/:connection", Management, |call| {
        connections::close_one(call, &*find(call)?)
    })
    .reach(Reach::Owner)
    .about("Closes a connection of the stream protocol"),
    Route::new(Get, "stream/connections/:vhost/:connection/publishers", Management, |call| {
        of_connection(call, publishers)
    })
    .reach(Reach::Owner)
    .about("Lists the publishers of a connection")
    .gives(List),
    Route::new(Get, "stream/connections/:vhost/:connection/consumers", Management, |call| {
        of_connection(call, consumers)
    })
    .reach(Reach::Owner)
    .about("Lists the consumers of a connection")
    .gives(List),
    Route::new(Get, "stream/publishers", Management, |call| list(call, &is_of_streams, &publishers))
        .reach(Reach::Rows)
        .about("Lists the publishers of the stream protocol")
        .gives(List),
    Route::new(Get, "stream/publishers/:vhost", Management, |call| list(call, &of_vhost(call)?, &publishers))
        .reach(Reach::Rows)
        .about("The same for a virtual host")
        .gives(List),
    Route::new(Get, "stream/publishers/:vhost/:queue", Management, publishers_of_stream)
        .reach(Reach::Rows)
        .about("The same for a stream")
        .gives(List),
    Route::new(Get, "stream/consumers", Management, |call| list(call, &is_of_streams, &consumers))
        .reach(Reach::Rows)
        .about("Lists the consumers of the stream protocol")
        .gives(List),
    Route::new(Get, "stream/consumers/:vhost", Management, |call| list(call, &of_vhost(call)?, &consumers))
        .reach(Reach::Rows)
        .about("The same for a virtual host")
        .gives(List),
];

/// The rows for a connection's report, each with the name of its stream.
type Rows = Vec<(String, Value)>;

fn is_of_streams(info: &ConnectionInfo) -> bool {
    info.protocol == Protocol::Stream
}

fn of_vhost(call: &Call<'_>) -> Result<impl Fn(&ConnectionInfo) -> bool + use<>, Refusal> {
    let vhost = call.vhost()?;
    Ok(move |info: &ConnectionInfo| is_of_streams(info) && info.vhost == **vhost.name())
}

fn find(call: &Call<'_>) -> Result<Arc<ConnectionInfo>, Refusal> {
    let is_wanted = of_vhost(call)?;
    connections::find_by(call, |info| is_wanted(info) && info.name == call.part(1))
}

fn of_connection(call: &Call<'_>, rows: fn(StreamReport) -> Rows) -> Answer {
    let id = find(call)?.id;
    list(call, &|info| info.id == id, &rows)
}

fn publishers_of_stream(call: &Call<'_>) -> Answer {
    call.vhost()?.find_queue(call.part(1)).ok_or_else(Refusal::not_found)?;
    list(call, &of_vhost(call)?, &|mut report| {
        report.publishers.retain(|publisher| publisher.stream == call.part(1));
        publishers(report)
    })
}

fn list(
    call: &Call<'_>,
    which: &dyn Fn(&ConnectionInfo) -> bool,
    rows: &dyn Fn(StreamReport) -> Rows,
) -> Answer {
    let (broker, mut all) = (call.broker(), Vec::new());
    let reports = survey::ask(broker.connections(), |info| which(info) && sees(call, info), None);
    for report in reports.map_err(AdminError::NoAnswer)? {
        let info = &report.info;
        let [(peer_host, peer_port), _] = addresses(&info.name);
        for (stream, mut row) in report.channels.into_iter().flat_map(|channel| rows(channel.streams)) {
            row["queue"] = json!({"name": stream, "vhost": info.vhost});
            row["connection_details"] = json!({
                "name": info.name,
                "node": broker.settings().node_name,
                "peer_host": peer_host,
                "peer_port": peer_port,
                "user": info.user,
            });
            all.push(row);
        }
    }
    listed(call.request, all)
}

fn publishers(report: StreamReport) -> Rows {
    let rows = report.publishers.into_iter().map(|publisher| {
        let row = json!({
            "confirmed": publisher.counts.confirmed,
            "errored": publisher.counts.errored,
            "published": publisher.counts.published,
            "publisher_id": publisher.id,
            "reference": publisher.reference,
        });
        (publisher.stream, row)
    });
    rows.collect()
}

fn consumers(report: StreamReport) -> Rows {
    let rows = report.subscriptions.into_iter().map(|subscription| {
        let properties = subscription.properties.into_iter().map(|(name, value)| (name, value.into()));
        let row = json!({
            "active": subscription.activity != Activity::Waiting,
            "activity_status": subscription.activity.name(),
            "consumed": subscription.delivered,
            "credits": subscription.credit,
            "offset": subscription.offset,
            "offset_lag": subscription.lag,
            "properties": object_of(properties),
            "subscription_id": subscription.id,
        });
        (subscription.stream, row)
    });
    rows.collect()
}
