//! The configuration of a topic in Kafka's names and texts, and the queue arguments that it stands for.

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::policy::PolicySettings;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::topic::TopicSettings;
use posthouse_model::text::nearest::meant;
use posthouse_queue::stream::retention::Limits;
use serde::Serialize;

use super::{Result, TopicError};
use crate::broker::Broker;
use crate::queue::handle::QueueHandle;
use crate::vhost::VirtualHost;

/// What Kafka writes for a time without a limit.
const NEVER: u64 = i64::MAX as u64;

/// Limit of the changes of one topic in a request. Each is made to every partition.
const CHANGES_MAX: usize = 100;

/// The type of a setting's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A number of 32 bits, from this one on.
    Int(i64),
    /// A number of 64 bits, from this one on. Where that is -1, it stands for no limit.
    Long(i64),
    /// A number from 0 to 1, which is stored in thousandths.
    Ratio,
    /// Some of `compact` and `delete`, with commas between them.
    List,
    /// One of these words.
    Word(&'static [&'static str]),
    /// `false`.
    Flag,
}

/// One setting.
#[derive(Debug)]
pub struct Setting {
    /// Its name in Kafka.
    pub name: &'static str,
    /// Its values.
    pub kind: Kind,
    /// The argument that stores it, and others with the same effect. None for a setting that says how the broker
    /// works anyway: values are accepted if they hold, and refused otherwise.
    arguments: &'static [&'static str],
    read: fn(&Broker, &QueueSettings) -> String,
}

const fn row(
    name: &'static str,
    kind: Kind,
    arguments: &'static [&'static str],
    read: fn(&Broker, &QueueSettings) -> String,
) -> Setting {
    Setting { name, kind, arguments, read }
}

const MIN_REPLICAS: &str = "min.insync.replicas";

/// All settings, in the order of their names.
#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    row("cleanup.policy", Kind::List, &["x-stream-cleanup-policy"], |_, it| it.topic.cleanup.name().to_owned()),
    row("compression.type", Kind::Word(&["uncompressed"]), &[], |_, _| "uncompressed".to_owned()),
    row("delete.retention.ms", Kind::Long(0), &["x-stream-tombstone-retention-ms"],
        |_, it| it.topic.tombstone_ms.to_string()),
    row("max.compaction.lag.ms", Kind::Long(1), &["x-stream-max-compaction-lag-ms"],
        |_, it| it.topic.max_lag_ms.unwrap_or(NEVER).to_string()),
    row("max.message.bytes", Kind::Int(0), &["x-kafka-max-batch-bytes"],
        |broker, it| int(max_batch_bytes(broker, &it.topic))),
    row("message.timestamp.type", Kind::Word(&["CreateTime", "LogAppendTime"]), &["x-kafka-timestamp-type"],
        |_, it| if it.topic.has_append_time { "LogAppendTime" } else { "CreateTime" }.to_owned()),
    row("min.cleanable.dirty.ratio", Kind::Ratio, &["x-stream-min-dirty-permille"],
        |_, it| format!("{:?}", f64::from(it.topic.dirty_permille) / 1000.0)),
    row("min.compaction.lag.ms", Kind::Long(0), &["x-stream-min-compaction-lag-ms"],
        |_, it| it.topic.min_lag_ms.to_string()),
    row(MIN_REPLICAS, Kind::Int(1), &[], |broker, _| majority(broker).to_string()),
    row("retention.bytes", Kind::Long(-1), &["x-max-length-bytes"], |_, it| limit(it.max_length_bytes)),
    row("retention.ms", Kind::Long(-1), &["x-stream-retention-ms", "x-max-age"], |_, it| limit(it.max_age_ms)),
    row("segment.bytes", Kind::Int(14), &["x-stream-max-segment-size-bytes"],
        |_, it| int(it.segment_bytes.unwrap_or(Limits::of(it).segment_bytes))),
    row("segment.ms", Kind::Long(1), &["x-stream-max-segment-ms"],
        |_, it| it.topic.segment_ms.or(Limits::of(it).segment_ms).unwrap_or(NEVER).to_string()),
    row("unclean.leader.election.enable", Kind::Flag, &[], |_, _| "false".to_owned()),
];

/// A change of one setting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The setting's name in Kafka.
    pub name: String,
    /// What happens to it.
    pub operation: Operation,
}

/// What a [`Change`] does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Gives it this value.
    Set(String),
    /// Gives it its default.
    Delete,
    /// Adds these items to a list.
    Append(String),
    /// Takes these items from a list.
    Subtract(String),
}

/// Where a value comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// Nothing sets it.
    Default,
    /// An argument of the partitions.
    Topic,
    /// A policy, which wins over arguments.
    Policy,
}

/// The value of one setting.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The setting.
    pub setting: &'static Setting,
    /// The value in force.
    pub value: String,
    /// Where it comes from.
    pub origin: Origin,
}

/// Returns the configuration of a topic, which is that of its first partition.
pub fn of_partition(broker: &Broker, vhost: &VirtualHost, queue: &QueueHandle) -> Vec<Entry> {
    let arguments = queue.lock().setup.arguments.clone();
    of_arguments(broker, vhost, &queue.definition.name, &arguments)
}

/// Returns the configuration that the stream of this name has, or would have, with these arguments.
pub fn of_arguments(
    broker: &Broker,
    vhost: &VirtualHost,
    stream: &str,
    arguments: &FieldTable,
) -> Vec<Entry> {
    let object = posthouse_model::policy::Object::Queue(QueueKind::Stream);
    let applied = vhost.look(|inner| inner.policies.applied_now(object, stream));
    entries(broker, arguments, &applied.map(|applied| applied.settings).unwrap_or_default())
}

/// Returns the configuration of a topic for which nothing is set.
pub fn defaults(broker: &Broker) -> Vec<Entry> {
    entries(broker, &FieldTable::default(), &PolicySettings::default())
}

/// Returns the limit of a producer's batch in bytes.
pub fn max_batch_bytes(broker: &Broker, topic: &TopicSettings) -> u64 {
    topic.max_batch_bytes.unwrap_or_else(|| broker.settings().max_message_bytes)
}

/// Returns how many replicas a new partition gets.
pub fn replicas(broker: &Broker) -> usize {
    let groups = broker.services().groups();
    groups.and_then(|groups| Some(groups.nodes_of(*groups.all().first()?).voters.len())).unwrap_or(1).max(1)
}

fn majority(broker: &Broker) -> usize {
    replicas(broker) / 2 + 1
}

fn entries(broker: &Broker, arguments: &FieldTable, policy: &PolicySettings) -> Vec<Entry> {
    let arguments = of_stream(arguments);
    let (settings, origins) =
        (QueueSettings::of(&arguments, policy), QueueSettings::origins(&arguments, policy));
    let entry = |setting: &'static Setting| {
        let given =
            origins.iter().rfind(|it| it.argument.is_some_and(|name| setting.arguments.contains(&name)));
        let origin =
            given.map_or(Origin::Default, |it| if it.is_argument { Origin::Topic } else { Origin::Policy });
        Entry { setting, value: (setting.read)(broker, &settings), origin }
    };
    SETTINGS.iter().map(entry).collect()
}

fn of_stream(arguments: &FieldTable) -> FieldTable {
    let kind = (QUEUE_TYPE.to_owned(), FieldValue::string(QueueKind::Stream.name()));
    FieldTable([kind].into_iter().chain(arguments.0.iter().cloned()).collect())
}

/// Returns a partition's arguments after these changes.
pub(super) fn changed(broker: &Broker, mut arguments: FieldTable, changes: &[Change]) -> Result<FieldTable> {
    let settings_of =
        |arguments: &FieldTable| QueueSettings::of(&of_stream(arguments), &PolicySettings::default());
    if changes.len() > CHANGES_MAX {
        return Err(invalid(format!(
            "expected at most {CHANGES_MAX} changes of a topic, got {}",
            changes.len()
        )));
    }
    for Change { name, operation } in changes {
        let setting = find(name)?;
        let edited = |more: &str, less: &str| {
            let current = (setting.read)(broker, &settings_of(&arguments));
            let kept = items(&current).filter(|item| items(less).all(|less| less != *item));
            kept.chain([more]).collect::<Vec<_>>().join(",")
        };
        let value = match operation {
            Operation::Delete => None,
            Operation::Set(text) => setting.parse(broker, text)?,
            Operation::Append(more) if setting.kind == Kind::List => {
                setting.parse(broker, &edited(more, ""))?
            }
            Operation::Subtract(less) if setting.kind == Kind::List => {
                setting.parse(broker, &edited("", less))?
            }
            _ => return Err(invalid(format!("expected a list to append to or subtract from, got {name}"))),
        };
        arguments.0.retain(|(name, _)| !setting.arguments.contains(&name.as_str()));
        arguments.0.extend(setting.arguments.first().map(|name| (*name).to_owned()).zip(value));
    }
    let TopicSettings { min_lag_ms, max_lag_ms, .. } = settings_of(&arguments).topic;
    match max_lag_ms.filter(|max_lag_ms| *max_lag_ms < min_lag_ms) {
        Some(max) => Err(invalid(format!(
            "expected max.compaction.lag.ms to be at least min.compaction.lag.ms, {min_lag_ms}, got {max}"
        ))),
        None => Ok(arguments),
    }
}

fn find(name: &str) -> Result<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
        let nearest = meant(name, SETTINGS.iter().map(|setting| setting.name));
        let hint = nearest.map(|nearest| format!("; the nearest is {nearest}")).unwrap_or_default();
        invalid(format!("the topic setting '{name:.300}' is not supported{hint}"))
    })
}

impl Setting {
    /// Whether its value cannot change.
    pub fn is_fixed(&self) -> bool {
        self.arguments.is_empty()
    }

    /// Returns the argument for a value; none for no limit.
    fn parse(&self, broker: &Broker, text: &str) -> Result<Option<FieldValue>> {
        let text = text.trim();
        let refused =
            |expected: &str| invalid(format!("expected {} to be {expected}, got '{text:.300}'", self.name));
        let number = |least: i64, most: i64| match text.parse().ok().filter(|it| (least..=most).contains(it))
        {
            Some(number) => Ok((number >= 0).then_some(FieldValue::I64(number))),
            None if least == most => Err(refused(&least.to_string())),
            None => Err(refused(&format!("{least} to {most}"))),
        };
        match self.kind {
            Kind::Int(least) if self.name == MIN_REPLICAS => number(least, majority(broker) as i64),
            Kind::Int(least) => number(least, i32::MAX.into()),
            Kind::Long(least) => number(least, i64::MAX),
            Kind::Ratio => match text.parse().ok().filter(|ratio: &f64| (0.0..=1.0).contains(ratio)) {
                Some(ratio) => Ok(Some(FieldValue::I64((ratio * 1000.0).round() as i64))),
                None => Err(refused("0 to 1")),
            },
            Kind::List => {
                let known = ["compact", "delete"];
                let given: Vec<_> =
                    known.into_iter().filter(|word| items(text).any(|it| it == *word)).collect();
                match !given.is_empty() && items(text).all(|item| known.contains(&item)) {
                    true => Ok(Some(FieldValue::string(&given.join(",")))),
                    false => Err(refused("compact, delete or both")),
                }
            }
            Kind::Word(words) if words.contains(&text) => Ok(Some(FieldValue::string(text))),
            Kind::Word(words) => Err(refused(&words.join(" or "))),
            Kind::Flag if text.eq_ignore_ascii_case("false") => Ok(None),
            Kind::Flag => Err(refused("false")),
        }
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn int(number: u64) -> String {
    i32::try_from(number).unwrap_or(i32::MAX).to_string()
}

fn limit(limit: Option<u64>) -> String {
    limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string())
}

fn invalid(text: String) -> TopicError {
    TopicError::InvalidConfig(text)
}
