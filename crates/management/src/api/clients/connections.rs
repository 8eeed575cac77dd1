//! `connections`: lists and closes client connections.

use std::iter::once;
use std::sync::Arc;

use posthouse_admin::{self as admin, ConnectionFilter, listings};
use posthouse_model::errors::BrokerError;
use posthouse_model::field::raw_table::RawValue;
use posthouse_node::broker::alarms::Alarms;
use posthouse_node::broker::{Broker, Settings};
use posthouse_statistics::history::History;
use posthouse_statistics::{ConnectionStats, Sample};
use posthouse_vhosts::clock;
use posthouse_vhosts::connection::info::ConnectionInfo;
use serde_json::{Value, json};

use crate::cluster::{REASON, Reach};
use crate::http::access::Needs::{Administrator, Management, Monitoring};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get};
use crate::http::route::field::Field;
use crate::listing::{Row, listed, shown};
use crate::measures::{TRAFFIC, put};
use crate::series::{Series, Wanted};

/// The parameters that [`is_of_client`] reads.
pub(crate) const CLIENT: Field =
    Field::text("client", "Only those with this in the client's names, user or address");

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "connections", Management, list)
        .reach(Reach::Rows)
        .about("Lists connections and their traffic")
        .query(&[
            CLIENT,
            Field::one_of("state", &["running", "flow", "blocked", "throttled"], "Only those in this state"),
        ])
        .gives(List),
    Route::new(Get, "connections/:connection", Management, show)
        .reach(Reach::Owner)
        .about("Shows a connection")
        .with_series()
        .gives(Object),
    Route::new(Delete, "connections/:connection", Management, close)
        .reach(Reach::Owner)
        .about("Closes a connection; the header x-reason tells its client why"),
    Route::new(Get, "connections/username/:user", Management, list_of_user)
        .reach(Reach::Rows)
        .about("Lists the connections of a user")
        .gives(List),
    Route::new(Delete, "connections/username/:user", Management, close_of_user)
        .about("Closes all connections of a user"),
    Route::new(Get, "vhosts/:vhost/connections", Management, list_of_vhost)
        .reach(Reach::Rows)
        .about("Lists the connections to a virtual host")
        .gives(List),
];

/// A row of the connection list.
struct Connection {
    broker: Arc<Broker>,
    stats: ConnectionStats,
}

impl Row for Connection {
    fn name(&self) -> Option<&str> {
        Some(&self.stats.info.name)
    }

    fn field(&self, path: &str) -> Value {
        value(self.broker.settings(), self.broker.alarms(), &self.stats, None).field(path)
    }

    fn take(&mut self) -> Value {
        value(self.broker.settings(), self.broker.alarms(), &self.stats, None)
    }
}

fn value(
    settings: &Settings,
    alarms: &Alarms,
    ConnectionStats { info, traffic }: &ConnectionStats,
    series: Option<Series>,
) -> Value {
    let row = listings::connection_row(alarms, info);
    let mut value = json!({
        "auth_mechanism": info.terms.mechanism,
        "channel_max": info.terms.channel_max,
        "channels": row.channels,
        "connected_at": row.connected_at,
        "frame_max": info.terms.frame_max,
        "host": row.host,
        "name": row.name,
        "node": settings.node_name,
        "peer_host": row.peer_host,
        "peer_port": row.peer_port,
        "port": row.port,
        "protocol": row.protocol,
        "ssl": info.tls.is_some(),
        "state": row.state,
        "throttled_by": row.throttled_by,
        "timeout": info.terms.heartbeat_s,
        "type": "network",
        "user": row.user,
        "user_provided_name": row.client_properties["connection_name"],
        "user_who_performed_action": row.user,
        "vhost": row.vhost,
    });
    value["client_properties"] = row.client_properties;
    if let Some(client_id) = info.client_id() {
        value["client_id"] = client_id.into();
    }
    for (field, text) in listings::tls_columns(info.tls.as_deref()) {
        if !text.is_null() {
            value[field] = text;
        }
    }
    if let Value::Object(fields) = &mut value {
        put(fields, once(traffic), TRAFFIC, series);
    }
    value
}

/// Returns whether the caller may see a connection: users always see their own.
pub(crate) fn sees(call: &Call<'_>, info: &ConnectionInfo) -> bool {
    call.sees_user(&info.user, info.backend)
}

/// Returns the statistics of a connection, which may have been opened after the sample was taken.
fn stats(sample: &Sample, info: Arc<ConnectionInfo>) -> ConnectionStats {
    match sample.connections.binary_search_by_key(&info.id, |stats| stats.info.id) {
        Ok(at) => sample.connections[at].clone(),
        Err(_) => {
            let traffic = History::new(clock::uptime_ms(), info.traffic.counts());
            ConnectionStats { info, traffic }
        }
    }
}

pub(super) fn list_if(call: &Call<'_>, which: impl Fn(&ConnectionInfo) -> bool) -> Answer {
    let sample = call.parts().statistics.latest(call.broker());
    let wanted = call.broker().connections().list().into_iter();
    let rows = wanted
        .filter(|info| sees(call, info) && which(info))
        .map(|info| Connection { broker: call.broker().clone(), stats: stats(&sample, info) });
    listed(call.request, rows.collect())
}

/// Returns whether the request's `client` is a part of the client's names, identifier, user or address.
pub(crate) fn is_of_client(call: &Call<'_>) -> impl Fn(&ConnectionInfo) -> bool {
    let wanted = call.request.query("client").unwrap_or_default().to_lowercase();
    move |info| {
        let names = ["connection_name", "product"].map(|name| match info.client_properties.get(name) {
            Some(RawValue::LongStr(name)) => String::from_utf8_lossy(name),
            _ => "".into(),
        });
        let (client_id, shown) =
            (info.client_id().unwrap_or_default(), info.client_name().unwrap_or_default());
        let mut texts = [info.name.as_str(), &info.user, client_id, &shown, &names[0], &names[1]].into_iter();
        wanted.is_empty() || texts.any(|text| text.to_lowercase().contains(&wanted))
    }
}

fn list(call: &Call<'_>) -> Answer {
    let state = call.request.query("state").filter(|state| !state.is_empty());
    let is_wanted = is_of_client(call);
    list_if(call, |info| state.is_none_or(|state| info.state.get().name() == state) && is_wanted(info))
}

fn list_of_user(call: &Call<'_>) -> Answer {
    call.check_self_or(Monitoring, call.part(0))?;
    list_if(call, |info| info.user == call.part(0))
}

fn list_of_vhost(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    list_if(call, |info| info.vhost == **vhost.name())
}

/// Returns the connection that the path names.
pub(crate) fn find(call: &Call<'_>) -> Result<Arc<ConnectionInfo>, Refusal> {
    find_by(call, |info| info.name == call.part(0))
}

pub(super) fn find_by(
    call: &Call<'_>,
    is_it: impl Fn(&ConnectionInfo) -> bool,
) -> Result<Arc<ConnectionInfo>, Refusal> {
    let mut all = call.broker().connections().list().into_iter();
    let found = all.find(|info| is_it(info)).ok_or_else(Refusal::not_found)?;
    match sees(call, &found) {
        true => Ok(found),
        false => Err(Refusal::not_allowed("User not authorised to access object")),
    }
}

fn show(call: &Call<'_>) -> Answer {
    show_one(call, find(call)?)
}

pub(super) fn show_one(call: &Call<'_>, info: Arc<ConnectionInfo>) -> Answer {
    let sample = call.parts().statistics.latest(call.broker());
    let series = Wanted::of(call.request)?.data;
    shown(
        call.request,
        value(call.broker().settings(), call.broker().alarms(), &stats(&sample, info), series),
    )
}

/// Returns the caller's reason for closing connections.
fn reason<'a>(call: &Call<'a>) -> &'a str {
    let given = call.request.headers.get(REASON).and_then(|reason| reason.to_str().ok());
    given.unwrap_or("Closed via management API")
}

fn close(call: &Call<'_>) -> Answer {
    close_one(call, &*find(call)?)
}

pub(super) fn close_one(call: &Call<'_>, info: &ConnectionInfo) -> Answer {
    if !call.is_administrator() && !call.is_user(&info.user, info.backend) {
        return Err(Refusal::not_allowed("User not authorised to access object"));
    }
    info.waker.close(BrokerError::ClosedByOperator(reason(call).to_owned()));
    Ok(Reply::Done)
}

fn close_of_user(call: &Call<'_>) -> Answer {
    call.check_self_or(Administrator, call.part(0))?;
    let which = match call.is_administrator() {
        true => ConnectionFilter::OfUser(call.part(0).to_owned()),
        false => ConnectionFilter::OfUserIn(call.part(0).to_owned(), call.backend()),
    };
    admin::close_connections(call.broker(), which, reason(call))?;
    Ok(Reply::Done)
}
