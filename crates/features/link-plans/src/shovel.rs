//! The parameter of a shovel, with RabbitMQ's keys.

use std::time::Duration;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::Properties;
use serde_json::Value;

use super::fields::Fields;
use super::plan::{Feed, Limit, LinkQueue, Plan, Stamp, Target, queue_name};
use super::shovel_amqp10 as amqp10;

/// The keys of RabbitMQ 3.6, which it still reads.
const OLDER_KEYS: [(&str, &str); 4] = [
    ("prefetch-count", "src-prefetch-count"),
    ("delete-after", "src-delete-after"),
    ("add-forward-headers", "dest-add-forward-headers"),
    ("publish-properties", "dest-publish-properties"),
];

/// Reads a shovel. `id` tells it from all others that may use the same source.
pub(super) fn plan(id: &str, value: &Value) -> Result<Plan, String> {
    let mut fields = Fields::of(value)?;
    OLDER_KEYS.into_iter().for_each(|(older, key)| fields.rename(older, key));
    let reads_amqp10 = amqp10::is_chosen(&mut fields, "src-protocol", amqp10::SOURCE_KEYS)?;
    let writes_amqp10 = amqp10::is_chosen(&mut fields, "dest-protocol", amqp10::DESTINATION_KEYS)?;
    let sources = fields.endpoints_of("src-uri", reads_amqp10)?;
    let destinations = fields.endpoints_of("dest-uri", writes_amqp10)?;
    let (queue, feed) = if reads_amqp10 { amqp10::source(&mut fields)? } else { source(&mut fields, id)? };
    let (target, stamp) = match writes_amqp10 {
        true => amqp10::destination(&mut fields)?,
        false => (target(&mut fields)?, stamp(&mut fields, value)?),
    };
    let plan = Plan {
        sources,
        destinations,
        owns_queue: feed != Feed::AsItIs,
        queue,
        feed,
        consumer_tag: fields.name("src-consumer-name")?.unwrap_or_default(),
        consumer_arguments: fields.table("src-consumer-args")?,
        interest: amqp10::interest(&mut fields)?,
        prefetch: fields.prefetch("src-prefetch-count")?,
        acks_early: fields.acks_early()?,
        is_on_demand: false,
        keeps_routes: false,
        target,
        stamp,
        reconnect_delay: fields.reconnect_delay()?,
        limit: limit(&mut fields)?,
        lifetime: fields
            .number("src-delete-after-duration")?
            .map(|seconds| Duration::from_secs(seconds.min(1 << 32))),
    };
    fields.finish()?;
    if reads_amqp10 {
        amqp10::check_source(&plan)?;
    }
    Ok(plan)
}

fn source(fields: &mut Fields, id: &str) -> Result<(LinkQueue, Feed), String> {
    let (queue, exchange) = (fields.name("src-queue")?, fields.name("src-exchange")?);
    let (key, arguments) = (fields.name("src-exchange-key")?, fields.table("src-queue-args")?);
    let is_predeclared = fields.flag("src-predeclared")?;
    match (queue.filter(|name| !name.is_empty()), exchange) {
        (Some(name), None) if is_predeclared => Ok((LinkQueue { name, declaration: None }, Feed::AsItIs)),
        (Some(name), None) => Ok((LinkQueue::durable(name, arguments), Feed::AsItIs)),
        (None, Some(exchange)) => {
            // Another binding gets another queue, which the former one does not feed.
            let key = key.unwrap_or_default();
            let name = queue_name(format!("shovel: {exchange} {key} -> {id}"));
            Ok((LinkQueue::durable(name, arguments), Feed::Binding { exchange, key }))
        }
        _ => Err("expected either src-queue or src-exchange".to_owned()),
    }
}

fn target(fields: &mut Fields) -> Result<Target, String> {
    let (queue, exchange) = (fields.name("dest-queue")?, fields.name("dest-exchange")?);
    let (key, arguments) = (fields.name("dest-exchange-key")?, fields.table("dest-queue-args")?);
    let is_predeclared = fields.flag("dest-predeclared")?;
    match (queue, exchange) {
        (Some(_), Some(_)) => Err("expected either dest-queue or dest-exchange, got both".to_owned()),
        (Some(name), None) if name.is_empty() => Err("dest-queue: expected a name".to_owned()),
        (Some(name), None) if is_predeclared => Ok(Target::Queue(LinkQueue { name, declaration: None })),
        (Some(name), None) => Ok(Target::Queue(LinkQueue::durable(name, arguments))),
        (None, exchange) => Ok(Target::Exchange(exchange, key)),
    }
}

fn limit(fields: &mut Fields) -> Result<Limit, String> {
    let read = |value: Value| match value.as_str() {
        Some("never") => Some(Limit::Never),
        Some("queue-length") => Some(Limit::QueueLength),
        _ => value.as_u64().map(Limit::Messages),
    };
    Ok(fields.take("src-delete-after", "never, queue-length or a number", read)?.unwrap_or_default())
}

fn stamp(fields: &mut Fields, value: &Value) -> Result<Stamp, String> {
    let forward = fields.flag("dest-add-forward-headers")?.then(|| {
        let keys = [
            "src-address",
            "src-queue",
            "src-exchange",
            "src-exchange-key",
            "dest-queue",
            "dest-exchange",
            "dest-exchange-key",
        ];
        let given = keys
            .into_iter()
            .filter_map(|key| Some((key.to_owned(), FieldValue::string(value[key].as_str()?))));
        FieldTable(given.collect())
    });
    let (timestamp, given) =
        (fields.flag("dest-add-timestamp-header")?, fields.object("dest-publish-properties")?);
    let properties = (!given.is_empty()).then(|| properties(&given.into())).transpose();
    let properties =
        properties.map_err(|problem| format!("dest-publish-properties: {problem}"))?.map(Box::new);
    Ok(match forward.is_some() || timestamp || properties.is_some() {
        true => Stamp::Shovel { forward, timestamp, properties },
        false => Stamp::None,
    })
}

fn properties(value: &Value) -> Result<Properties, String> {
    let mut fields = Fields::of(value)?;
    let octet = |value: Value| u8::try_from(value.as_u64()?).ok();
    let properties = Properties {
        content_type: fields.name("content_type")?,
        content_encoding: fields.name("content_encoding")?,
        headers: Some(fields.table("headers")?).filter(|headers| !headers.is_empty()),
        delivery_mode: fields.take("delivery_mode", "0 to 255", octet)?,
        priority: fields.take("priority", "0 to 255", octet)?,
        correlation_id: fields.name("correlation_id")?,
        reply_to: fields.name("reply_to")?,
        expiration: fields.name("expiration")?,
        message_id: fields.name("message_id")?,
        timestamp: fields.number("timestamp")?,
        message_type: fields.name("type")?,
        user_id: fields.name("user_id")?,
        app_id: fields.name("app_id")?,
        cluster_id: fields.name("cluster_id")?,
    };
    fields.finish().map(|()| properties)
}
