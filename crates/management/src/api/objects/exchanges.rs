//! `exchanges`.

use std::iter::once;

use posthouse_admin::listings::{self, ExchangeRow};
use posthouse_admin::topology;
use posthouse_model::exchange::ExchangeKind;
use posthouse_queue::topology::ExchangeRecord;
use posthouse_statistics::VhostStats;
use posthouse_statistics::history::History;
use posthouse_vhosts::clock;
use posthouse_vhosts::vhost::activity::ExchangeCounts;
use serde_json::{Map, Value, json};

use crate::api::{flag, name, table, text};
use crate::cluster::{Reach, sums};
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Put};
use crate::http::route::field::Field;
use crate::listing::{listed, shown};
use crate::measures::{ROUTING, put};
use crate::series::{Series, Wanted};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "exchanges", Management, list)
        .reach(Reach::Merged(merge))
        .about("Lists exchanges")
        .gives(List),
    Route::new(Get, "exchanges/:vhost", Management, list)
        .reach(Reach::Merged(merge))
        .about("Lists the exchanges of a virtual host")
        .gives(List),
    Route::new(Get, "exchanges/:vhost/:exchange", Management, show)
        .reach(Reach::Merged(merge))
        .about("Shows an exchange")
        .with_series()
        .gives(Object),
    Route::new(Put, "exchanges/:vhost/:exchange", Management, declare).about("Declares an exchange").body(&[
        Field::text("type", "Its type, such as direct, fanout, topic or headers").example("\"direct\""),
        Field::flag("durable", "Whether it survives a restart").example("true"),
        Field::flag("auto_delete", "Whether it is deleted with its last binding"),
        Field::flag("internal", "Whether only other exchanges publish to it"),
        Field::object("arguments", "Its arguments"),
    ]),
    Route::new(Delete, "exchanges/:vhost/:exchange", Management, delete)
        .about("Deletes an exchange")
        .query(&[Field::flag("if-unused", "Only if it has no bindings")]),
];

fn value(row: &ExchangeRow, stats: Option<&VhostStats>, series: Option<Series>) -> Value {
    let unused = History::new(clock::uptime_ms(), ExchangeCounts::default());
    let messages = stats.and_then(|stats| stats.exchange(&row.name)).unwrap_or(&unused);
    let mut events = Map::new();
    put(&mut events, once(messages), ROUTING, series);
    let mut value = json!({
        "arguments": row.arguments,
        "auto_delete": row.auto_delete,
        "durable": row.durable,
        "internal": row.internal,
        "message_stats": events,
        "name": row.name,
        "type": row.kind,
        "vhost": row.vhost,
    });
    if !row.policies.policy.is_empty() {
        value["policy"] = row.policies.policy.as_str().into();
    }
    value
}

fn list(call: &Call<'_>) -> Answer {
    let sample = call.parts().statistics.latest(call.broker());
    let mut rows = Vec::new();
    for vhost in call.vhosts()? {
        let stats = sample.vhost(vhost.name());
        // Another node needs only the statistics.
        let is_needed = |row: &&ExchangeRow| {
            !call.request.is_from_peer || stats.is_some_and(|stats| stats.exchange(&row.name).is_some())
        };
        rows.extend(
            listings::exchanges(call.broker().vhosts(), vhost.name())?
                .iter()
                .filter(is_needed)
                .map(|row| value(row, stats, None)),
        );
    }
    listed(call.request, rows)
}

fn show(call: &Call<'_>) -> Answer {
    let (vhost, sample) = (call.vhost()?, call.parts().statistics.latest(call.broker()));
    let rows = listings::exchanges(call.broker().vhosts(), vhost.name())?;
    let row = rows.iter().find(|row| row.name == call.exchange(1)).ok_or_else(Refusal::not_found)?;
    let mut value = value(row, sample.vhost(vhost.name()), Wanted::of(call.request)?.messages);
    // RabbitMQ counts by channel and queue only in its detailed mode.
    value["incoming"] = json!([]);
    value["outgoing"] = json!([]);
    shown(call.request, value)
}

fn merge(call: &Call<'_>, own: Value, others: Vec<Value>) -> Answer {
    sums::add_objects(call, own, others, |all, more| sums::add_fields(all, more, &["message_stats"]))
}

fn exists(call: &Call<'_>) -> Result<bool, Refusal> {
    Ok(call.vhost()?.with_topology(|topology| topology.exchange(call.exchange(1)).is_some()))
}

fn declare(call: &Call<'_>) -> Answer {
    let (vhost, body) = (call.vhost()?, call.body()?);
    let name = name(call.exchange(1))?;
    let kind = match text(&body, "type")? {
        "" => ExchangeKind::Direct,
        kind => ExchangeKind::parse(kind)?,
    };
    let exchange = ExchangeRecord {
        name,
        kind,
        durable: flag(&body, "durable")?,
        auto_delete: flag(&body, "auto_delete")?,
        internal: flag(&body, "internal")?,
        arguments: table(&body)?,
    };
    let existed = topology::declare_exchange(&mut call.client(&vhost)?, &exchange)?;
    Ok(if existed { Reply::Done } else { Reply::Created(None) })
}

fn delete(call: &Call<'_>) -> Answer {
    let (vhost, exchange) = (call.vhost()?, call.exchange(1));
    if !exists(call)? {
        return Err(Refusal::not_found());
    }
    let (mut client, if_unused) = (call.client(&vhost)?, call.request.guard("if-unused")?);
    topology::delete_exchange(&mut client, exchange, if_unused)?;
    Ok(Reply::Done)
}
