//! The keys of a shovel's ends of AMQP 1.0.

use posthouse_model::field::{FieldTable, FieldValue};
use serde_json::Value;

use super::endpoint::Endpoint;
use super::fields::Fields;
use super::plan::{Additions, Feed, Interest, Limit, LinkQueue, Plan, Stamp, Target};

/// Enough for an exchange and a key that are percent-encoded.
const ADDRESS_BYTES_MAX: usize = 2048;

/// The keys of each end that only AMQP 0-9-1 has, and those that only AMQP 1.0 has.
pub(super) const SOURCE_KEYS: [&[&str]; 2] = [
    &[
        "src-queue",
        "src-queue-args",
        "src-exchange",
        "src-exchange-key",
        "src-consumer-args",
        "src-predeclared",
    ],
    &["src-address", "src-subscription", "src-selector", "src-no-local"],
];
pub(super) const DESTINATION_KEYS: [&[&str]; 2] = [
    &[
        "dest-queue",
        "dest-queue-args",
        "dest-exchange",
        "dest-exchange-key",
        "dest-publish-properties",
        "dest-predeclared",
    ],
    &["dest-address", "dest-properties", "dest-application-properties", "dest-message-annotations"],
];

/// Reads whether an end speaks AMQP 1.0, and refuses the keys of the other protocol.
pub(super) fn is_chosen(fields: &mut Fields, key: &'static str, keys: [&[&str]; 2]) -> Result<bool, String> {
    let protocol = fields.word(key, &["amqp091", "amqp10", "local"])?;
    let is_chosen = protocol == "amqp10";
    match keys[usize::from(!is_chosen)].iter().find(|other| fields.discard(other)) {
        Some(other) => Err(format!("{other}: it is not supported with the {key} {protocol}")),
        None => Ok(is_chosen),
    }
}

fn address(fields: &mut Fields, key: &'static str) -> Result<Option<String>, String> {
    fields.take(key, &format!("a text of 1 to {ADDRESS_BYTES_MAX} bytes"), |value| {
        value.as_str().filter(|text| (1..=ADDRESS_BYTES_MAX).contains(&text.len())).map(str::to_owned)
    })
}

pub(super) fn source(fields: &mut Fields) -> Result<(LinkQueue, Feed), String> {
    let name = address(fields, "src-address")?.ok_or("expected src-address")?;
    Ok((LinkQueue { name, declaration: None }, Feed::AsItIs))
}

/// A JMS broker empties a subscription that is opened with another selector, so that must not be forgotten. It cannot
/// be looked up either: ActiveMQ takes a link without a source for one without a selector.
pub(super) fn interest(fields: &mut Fields) -> Result<Interest, String> {
    let subscription = address(fields, "src-subscription")?;
    let selector = fields.take("src-selector", "a text", |value| value.as_str().map(str::to_owned))?;
    if subscription.is_some() && selector.is_none() {
        return Err(
            "src-subscription: expected src-selector with exactly its selector, or \"\" if it has none; \
                    any other deletes its messages"
                .to_owned(),
        );
    }
    Ok(Interest {
        subscription,
        selector: selector.filter(|text| !text.is_empty()),
        no_local: fields.flag("src-no-local")?,
    })
}

/// Refuses what such a source cannot do.
pub(super) fn check_source(plan: &Plan) -> Result<(), &'static str> {
    let has_container = |source: &Endpoint| source.amqp10.as_ref().is_some_and(|it| it.container.is_some());
    let (is_resumed, is_named) = (plan.interest.subscription.is_some(), !plan.consumer_tag.is_empty());
    let is_topic = plan.queue.name.starts_with("topic://");
    if plan.limit == Limit::QueueLength {
        Err("src-delete-after: queue-length is not supported with the src-protocol amqp10")
    } else if matches!(plan.target, Target::Exchange(None, _)) {
        Err("expected dest-queue or dest-exchange, because a message of AMQP 1.0 has no exchange")
    } else if is_resumed && !is_topic {
        Err("src-subscription: expected its topic as src-address, with topic://")
    } else if is_resumed && !plan.sources.iter().all(has_container) {
        Err("src-subscription: expected the subscriber's client id as container_id in src-uri")
    } else if is_resumed && is_named {
        Err("expected either src-subscription or src-consumer-name, got both")
    } else if !is_resumed && is_topic && plan.sources.iter().any(has_container) {
        // The link would have the name of the shovel or its consumer, and empty a subscription of that name.
        Err("container_id: expected src-subscription and src-selector with it, because the source is a topic")
    } else {
        Ok(())
    }
}

pub(super) fn destination(fields: &mut Fields) -> Result<(Target, Stamp), String> {
    let address = address(fields, "dest-address")?.ok_or("expected dest-address")?;
    let given = fields.object("dest-properties")?.into();
    let additions = Additions {
        properties: properties(&given).map_err(|problem| format!("dest-properties: {problem}"))?,
        application_properties: fields.table("dest-application-properties")?,
        annotations: fields.table("dest-message-annotations")?,
        forward: fields.flag("dest-add-forward-headers")?,
        timestamp: fields.flag("dest-add-timestamp-header")?,
    };
    let is_nested = |value: &FieldValue| matches!(value, FieldValue::Array(_) | FieldValue::Table(_));
    if let Some((name, _)) = additions.application_properties.0.iter().find(|(_, value)| is_nested(value)) {
        return Err(format!("dest-application-properties: {name}: expected no list and no object"));
    }
    if let Some((name, _)) = additions.annotations.0.iter().find(|(name, _)| !name.is_ascii()) {
        return Err(format!("dest-message-annotations: {name}: expected a name in ASCII"));
    }
    Ok((Target::Address(address), Stamp::Sections(Box::new(additions))))
}

fn properties(value: &Value) -> Result<FieldTable, String> {
    let (mut fields, mut table) = (Fields::of(value)?, Vec::new());
    let mut add = |key: &str, value: Option<FieldValue>| table.extend(value.map(|it| (key.to_owned(), it)));
    for key in [
        "message_id",
        "user_id",
        "to",
        "subject",
        "reply_to",
        "correlation_id",
        "group_id",
        "reply_to_group_id",
    ] {
        add(key, fields.name(key)?.as_deref().map(FieldValue::string));
    }
    for key in ["content_type", "content_encoding"] {
        let symbol = |value: Value| value.as_str().filter(|text| text.is_ascii()).map(FieldValue::string);
        add(key, fields.take(key, "a text in ASCII", symbol)?);
    }
    for key in ["absolute_expiry_time", "creation_time"] {
        add(key, fields.number(key)?.map(|ms| FieldValue::I64(ms.cast_signed())));
    }
    let sequence = |value: Value| u32::try_from(value.as_u64()?).ok().map(FieldValue::U32);
    add("group_sequence", fields.take("group_sequence", "0 to 4294967295", sequence)?);
    fields.finish().map(|()| FieldTable(table))
}
