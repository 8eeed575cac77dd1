//! `vhosts` and their limits.

use std::iter::once;

use posthouse_admin as admin;
use posthouse_model::limits::VhostLimits;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::cluster::all_nodes::silent_nodes;
use posthouse_statistics::Sample;
use serde_json::{Map, Value, json};

use crate::api::status::overview::{lengths, message_stats};
use crate::cluster::sums::{self, Operator};
use crate::cluster::{Reach, timeline};
use crate::http::access::Needs::{Administrator, Management};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Post, Put};
use crate::http::route::field::Field;
use crate::listing::{listed, shown};
use crate::measures::{self, TRAFFIC};
use crate::series::Wanted;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "vhosts", Management, list)
        .reach(Reach::Merged(merge))
        .about("Lists virtual hosts with their totals")
        .gives(List),
    Route::new(Get, "vhosts/:vhost", Management, show)
        .reach(Reach::Merged(merge))
        .about("Shows a virtual host")
        .with_series()
        .gives(Object),
    Route::new(Put, "vhosts/:vhost", Administrator, put).about("Creates or changes a virtual host").body(&[
        Field::text("description", "What it is for"),
        Field::any("tags", "Tags, as a list or separated by commas"),
        Field::text("default_queue_type", "The type of queues that name none: classic, quorum or stream"),
        Field::flag("protected_from_deletion", "Whether it cannot be deleted"),
        Field::flag("tracing", "Whether messages are also published to amq.rabbitmq.trace"),
    ]),
    Route::new(Delete, "vhosts/:vhost", Administrator, delete)
        .about("Deletes a virtual host and everything in it"),
    Route::new(Get, "vhosts/:vhost/deletion/protection", Management, show_protection)
        .about("Shows whether a virtual host can be deleted"),
    Route::new(Post, "vhosts/:vhost/deletion/protection", Administrator, protect)
        .about("Protects a virtual host from deletion"),
    Route::new(Delete, "vhosts/:vhost/deletion/protection", Administrator, unprotect)
        .about("Lets a virtual host be deleted"),
    Route::new(Post, "vhosts/:vhost/start/:node", Administrator, start)
        .about("Does nothing: a virtual host runs on every node that does"),
    Route::new(Get, "vhost-limits", Management, list_limits)
        .about("Lists the limits of virtual hosts")
        .gives(List),
    Route::new(Get, "vhost-limits/:vhost", Management, list_limits)
        .about("Lists the limits of a virtual host")
        .gives(List),
    Route::new(Put, "vhost-limits/:vhost/:name", Administrator, put_limit)
        .about("Limits a virtual host, such as its max-queues or max-connections")
        .body(&[Field::number("value", "The limit").required().example("1000")]),
    Route::new(Delete, "vhost-limits/:vhost/:name", Administrator, clear_limit)
        .about("Removes a limit of a virtual host"),
];

/// Fields of a body that are metadata.
const METADATA: [&str; 4] = ["description", "tags", "default_queue_type", "protected_from_deletion"];

fn value(call: &Call<'_>, sample: &Sample, name: &str, series: Wanted) -> Result<Value, Refusal> {
    let vhost = call.visible_vhost(name)?;
    let metadata = vhost.metadata();
    let default_type = call.broker().settings().defaults.queue_type_in(metadata.default_queue_type);
    let mut value = json!({
        "name": name,
        "description": metadata.description,
        "tags": metadata.tags,
        "default_queue_type": default_type.map_or("classic", QueueKind::name),
        "metadata": metadata.to_value(),
        "tracing": vhost.is_traced(),
        "protected_from_deletion": metadata.protected_from_deletion,
        "cluster_state": {(call.broker().settings().node_name.as_str()): "running"},
    });
    if let (Some(stats), Value::Object(fields)) = (sample.vhost(name), &mut value) {
        fields.extend(lengths(&[&stats.messages], series));
        let events = message_stats(&[&stats.messages], &[&stats.activity], series);
        fields.insert("message_stats".to_owned(), events.into());
        measures::put(fields, once(&stats.traffic), TRAFFIC, series.data);
    }
    Ok(value)
}

fn list(call: &Call<'_>) -> Answer {
    let sample = call.parts().statistics.latest(call.broker());
    let vhosts = call.vhosts()?;
    // Skip a virtual host that was deleted meanwhile.
    listed(
        call.request,
        vhosts
            .iter()
            .filter_map(|vhost| value(call, &sample, vhost.name(), Wanted::default()).ok())
            .collect(),
    )
}

fn show(call: &Call<'_>) -> Answer {
    let sample = call.parts().statistics.latest(call.broker());
    shown(call.request, value(call, &sample, call.part(0), Wanted::of(call.request)?)?)
}

fn merge(call: &Call<'_>, mut own: Value, others: Vec<Value>) -> Answer {
    let rows = match &mut own {
        Value::Array(rows) => rows.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    for node in silent_nodes() {
        let state = if node.is_down { "nodedown" } else { "running" };
        rows.iter_mut().for_each(|row| row["cluster_state"][node.name.as_str()] = state.into());
    }
    let add = |all: &mut Value, more: &Value| {
        // All numbers of a virtual host are statistics.
        sums::combine(all, more, Operator::Sum);
        all["tracing"] = (all["tracing"] == true || more["tracing"] == true).into();
    };
    if own.is_array() {
        return sums::add_objects(call, own, others, add);
    }
    others.iter().for_each(|more| add(&mut own, more));
    timeline::put_vhost(call, &mut own)?;
    shown(call.request, own)
}

fn put(call: &Call<'_>) -> Answer {
    let (broker, name, mut body) = (call.broker(), call.part(0), call.body()?);
    let tracing = body.remove("tracing").filter(|tracing| !tracing.is_null());
    let tracing = match tracing {
        None => None,
        Some(Value::Bool(on)) => Some(on),
        Some(other) => {
            return Err(Refusal::bad_request(format!("expected tracing to be true or false, got {other}")));
        }
    };
    // Tools also send fields of earlier versions of RabbitMQ, which have no effect.
    body.retain(|field, _| METADATA.contains(&field.as_str()));
    let metadata = Value::Object(body);
    let is_new = broker.vhost(name).is_err();
    if is_new {
        admin::add_vhost(broker, name, &metadata)?;
        // As in RabbitMQ, the creator gets full permissions.
        if call.grant().is_none_or(|grant| grant.backend.is_internal()) {
            admin::set_permissions(broker, call.user(), name, [".*"; 3])?;
        }
    } else {
        admin::update_vhost_metadata(broker.vhosts(), broker.store(), name, &metadata)?;
    }
    if let Some(on) = tracing {
        let stays_off = !on && !broker.vhost(name)?.is_traced();
        match admin::set_tracing(broker, name, on) {
            // Tools send `false` with every virtual host, and must be able to create one while a node is down.
            Err(admin::AdminError::Unconfirmed(_)) if stays_off => {}
            set => set?,
        }
    }
    Ok(if is_new { Reply::Created(None) } else { Reply::Done })
}

fn delete(call: &Call<'_>) -> Answer {
    admin::delete_vhost(call.broker(), call.part(0))?;
    Ok(Reply::Done)
}

fn show_protection(call: &Call<'_>) -> Answer {
    let is_protected = call.vhost()?.metadata().protected_from_deletion;
    Ok(Reply::Json(json!({"protected_from_deletion": is_protected})))
}

fn start(call: &Call<'_>) -> Answer {
    call.vhost()?;
    let (own, node) = (&call.broker().settings().node_name, call.part(1));
    let is_known = node == own || call.broker().nodes().names.iter().any(|(_, name)| **name == *node);
    if is_known { Ok(Reply::Done) } else { Err(Refusal::not_found()) }
}

fn protect(call: &Call<'_>) -> Answer {
    let broker = call.broker();
    let metadata = json!({"protected_from_deletion": true});
    admin::update_vhost_metadata(broker.vhosts(), broker.store(), call.part(0), &metadata)?;
    Ok(Reply::Done)
}

fn unprotect(call: &Call<'_>) -> Answer {
    let broker = call.broker();
    let metadata = json!({"protected_from_deletion": false});
    admin::update_vhost_metadata(broker.vhosts(), broker.store(), call.part(0), &metadata)?;
    Ok(Reply::Done)
}

fn list_limits(call: &Call<'_>) -> Answer {
    let vhosts = call.vhosts()?.into_iter().map(|vhost| (vhost.name().to_string(), vhost.limits()));
    let limited = vhosts.filter(|(_, limits)| !limits.is_empty());
    let rows = limited.map(|(vhost, limits)| json!({"vhost": vhost, "value": limits.to_value()}));
    listed(call.request, rows.collect())
}

/// Changes the limits of the virtual host that the path names.
fn change_limits(call: &Call<'_>, change: impl FnOnce(&mut Map<String, Value>)) -> Answer {
    let mut limits = call.vhost()?.limits().to_value();
    if let Value::Object(limits) = &mut limits {
        change(limits);
    }
    let limits = VhostLimits::from_value(&limits);
    let limits = limits.map_err(|invalid| Refusal::bad_request(invalid.to_string()))?;
    match limits.is_empty() {
        true => admin::clear_vhost_limits(call.broker(), call.part(0))?,
        false => admin::set_vhost_limits(call.broker(), call.part(0), limits)?,
    }
    Ok(Reply::Done)
}

fn put_limit(call: &Call<'_>) -> Answer {
    let mut body = call.body()?;
    let value = body.remove("value").unwrap_or_default();
    change_limits(call, |limits| drop(limits.insert(call.part(1).to_owned(), value)))
}

fn clear_limit(call: &Call<'_>) -> Answer {
    change_limits(call, |limits| drop(limits.remove(call.part(1))))
}
