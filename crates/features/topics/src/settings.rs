//! The table of Kafka's topic settings: their names, values and defaults, and the queue arguments that they stand for.

use Kind::{Flag, Int, Long, Policies, Ratio, Replicas, Word};
use posthouse_model::field::FieldValue;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::topic::{Cleanup, CompressionType};
use posthouse_node::broker::Broker;
use posthouse_queue::stream::retention::Limits;

use super::config::{can_tier, majority, max_batch_bytes};

/// What Kafka writes for a time or a count without a limit.
pub(super) const NEVER: &str = "9223372036854775807";

/// The type of a setting's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A number of 32 bits in this range.
    Int(i32, i32),
    /// A number of 64 bits, from this one on. A negative one stands for no limit.
    Long(i64),
    /// A number from 0 to 1, which acts in thousandths.
    Ratio,
    /// A list of `compact` and `delete`.
    Policies,
    /// A list of `PARTITION:BROKER`, or `*`.
    Replicas,
    /// One of these words.
    Word(&'static [&'static str]),
    /// `true` or `false`.
    Flag,
}

/// One setting.
#[derive(Debug)]
pub struct Setting {
    /// Its name in Kafka.
    pub name: &'static str,
    /// The name of its default among the settings of Kafka's brokers, if it has one.
    pub synonym: Option<&'static str>,
    /// Its values.
    pub kind: Kind,
    /// The argument that carries it out, and others with the same effect. A setting without any changes nothing.
    pub(super) arguments: &'static [&'static str],
    reading: Reading,
}

#[derive(Debug)]
enum Reading {
    Default(&'static str),
    InForce(fn(&Broker, &QueueSettings) -> String),
}

const fn row(
    names: [&'static str; 2],
    kind: Kind,
    arguments: &'static [&'static str],
    read: fn(&Broker, &QueueSettings) -> String,
) -> Setting {
    Setting { arguments, reading: Reading::InForce(read), ..inert(names, kind, "") }
}

const fn inert([name, synonym]: [&'static str; 2], kind: Kind, default: &'static str) -> Setting {
    let synonym = if synonym.is_empty() { None } else { Some(synonym) };
    Setting { name, synonym, kind, arguments: &[], reading: Reading::Default(default) }
}

/// All settings of Kafka 4.3, in the order of their names.
#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    row(["cleanup.policy", "log.cleanup.policy"], Policies, &["x-stream-cleanup-policy"],
        |_, it| if it.topic.cleanup == Cleanup::None { "" } else { it.topic.cleanup.name() }.to_owned()),
    row(["compression.gzip.level"; 2], Int(-1, 9), &["x-stream-gzip-level"], |_, it| it.topic.gzip_level.to_string()),
    inert(["compression.lz4.level"; 2], Int(1, 17), "9"),
    row(["compression.type"; 2], Word(&CompressionType::NAMES), &["x-stream-compression"],
        |_, it| it.topic.compression.name().to_owned()),
    row(["compression.zstd.level"; 2], Int(-131_072, 22), &["x-stream-zstd-level"],
        |_, it| it.topic.zstd_level.to_string()),
    row(["delete.retention.ms", "log.cleaner.delete.retention.ms"], Long(0), &["x-stream-tombstone-retention-ms"],
        |_, it| it.topic.tombstone_ms.to_string()),
    inert(["file.delete.delay.ms", "log.segment.delete.delay.ms"], Long(0), "60000"),
    inert(["flush.messages", "log.flush.interval.messages"], Long(1), NEVER),
    inert(["flush.ms", "log.flush.interval.ms"], Long(0), NEVER),
    inert(["follower.replication.throttled.replicas", ""], Replicas, ""),
    inert(["index.interval.bytes", "log.index.interval.bytes"], Int(0, i32::MAX), "4096"),
    inert(["leader.replication.throttled.replicas", ""], Replicas, ""),
    row(["local.retention.bytes", "log.local.retention.bytes"], Long(-2),
        &["x-kafka-local-retention-bytes", "x-local-max-bytes"],
        |_, it| or(it.tiering.max_bytes.or(it.tiering.retention_bytes), "-2")),
    row(["local.retention.ms", "log.local.retention.ms"], Long(-2), &["x-kafka-local-retention-ms", "x-local-max-age"],
        |_, it| or(it.tiering.max_age_ms.or(it.tiering.retention_ms), "-2")),
    row(["max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"], Long(1), &["x-stream-max-compaction-lag-ms"],
        |_, it| or(it.topic.max_lag_ms, NEVER)),
    row(["max.message.bytes", "message.max.bytes"], Int(0, i32::MAX), &["x-kafka-max-batch-bytes"],
        |broker, it| int(max_batch_bytes(broker, &it.topic))),
    row(["message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms"], Long(0),
        &["x-kafka-timestamp-after-max-ms"], |_, it| or(it.topic.after_max_ms, NEVER)),
    row(["message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms"], Long(0),
        &["x-kafka-timestamp-before-max-ms"], |_, it| or(it.topic.before_max_ms, NEVER)),
    row(["message.timestamp.type", "log.message.timestamp.type"], Word(&["CreateTime", "LogAppendTime"]),
        &["x-kafka-timestamp-type"],
        |_, it| if it.topic.has_append_time { "LogAppendTime" } else { "CreateTime" }.to_owned()),
    row(["min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio"], Ratio, &["x-stream-min-dirty-permille"],
        |_, it| format!("{:?}", f64::from(it.topic.dirty_permille) / 1000.0)),
    row(["min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"], Long(0), &["x-stream-min-compaction-lag-ms"],
        |_, it| it.topic.min_lag_ms.to_string()),
    row(["min.insync.replicas"; 2], Int(1, i32::MAX), &[], |broker, it| majority(broker, it).to_string()),
    inert(["preallocate", "log.preallocate"], Flag, "false"),
    row(["remote.log.copy.disable", ""], Flag, &["x-kafka-remote-copy-disable"],
        |_, it| (it.tiering.is_copy_disabled && !it.tiering.has_own_limit()).to_string()),
    inert(["remote.log.delete.on.disable", ""], Flag, "false"),
    row(["remote.storage.enable", ""], Flag, &["x-kafka-remote-storage"],
        |broker, it| (it.tiering.is_on() && can_tier(broker, it)).to_string()),
    row(["retention.bytes", "log.retention.bytes"], Long(i64::MIN), &["x-max-length-bytes"],
        |_, it| or(it.max_length_bytes, "-1")),
    row(["retention.ms", "log.retention.ms"], Long(-1), &["x-stream-retention-ms", "x-max-age"],
        |_, it| or(it.max_age_ms, "-1")),
    row(["segment.bytes", "log.segment.bytes"], Int(14, i32::MAX), &["x-stream-max-segment-size-bytes"],
        |_, it| int(it.segment_bytes.unwrap_or(Limits::of(it).segment_bytes))),
    inert(["segment.index.bytes", "log.index.size.max.bytes"], Int(4, i32::MAX), "10485760"),
    inert(["segment.jitter.ms", "log.roll.jitter.ms"], Long(0), "0"),
    row(["segment.ms", "log.roll.ms"], Long(1), &["x-stream-max-segment-ms"],
        |_, it| or(it.topic.segment_ms.or(Limits::of(it).segment_ms), NEVER)),
    inert(["unclean.leader.election.enable"; 2], Flag, "false"),
];

/// A valid value of a setting.
pub(super) struct Value {
    /// As Kafka reports it.
    pub(super) text: String,
    /// The value of the setting's argument; none for no limit, or no effect.
    pub(super) argument: Option<FieldValue>,
}

impl Setting {
    /// Whether its value changes what the broker does. The others are only accepted and shown.
    pub fn has_effect(&self) -> bool {
        !self.arguments.is_empty() || self.name == "min.insync.replicas"
    }

    /// Returns its values, if they are few.
    pub fn choices(&self) -> &'static [&'static str] {
        match self.kind {
            Word(words) => words,
            Flag => &["true", "false"],
            Policies => &["delete", "compact", "compact,delete"],
            Int(..) | Long(_) | Ratio | Replicas => &[],
        }
    }

    /// Returns the value that a stream with these settings acts by.
    pub(super) fn read(&self, broker: &Broker, settings: &QueueSettings) -> String {
        match self.reading {
            Reading::Default(text) => text.to_owned(),
            Reading::InForce(read) => read(broker, settings),
        }
    }

    /// Reads a value, or says what was expected.
    pub(super) fn parse(&self, text: &str) -> Result<Value, String> {
        let text = text.trim();
        let number = |least: i64, most: i64| match text.parse::<i64>() {
            Ok(number) if (least..=most).contains(&number) => {
                let is_unlimited = number < 0 && matches!(self.kind, Long(_));
                Ok((number.to_string(), (!is_unlimited).then_some(FieldValue::I64(number))))
            }
            _ if least == i64::MIN => Err("a whole number".to_owned()),
            _ => Err(format!("{least} to {most}")),
        };
        let (text, argument) = match self.kind {
            Int(least, most) => number(least.into(), most.into())?,
            Long(least) => number(least, i64::MAX)?,
            Ratio => {
                let ratio = text.parse().ok().filter(|it: &f64| (0.0..=1.0).contains(it)).ok_or("0 to 1")?;
                (format!("{ratio:?}"), Some(FieldValue::I64((ratio * 1000.0).round() as i64)))
            }
            Policies => {
                let (text, cleanup) = cleanup_of(text).ok_or("compact, delete, both or empty")?;
                (text.to_owned(), Some(FieldValue::string(cleanup.name())))
            }
            Replicas if text == "*" || items(text).all(is_replica) => {
                (items(text).collect::<Vec<_>>().join(","), None)
            }
            Replicas => return Err("a list of PARTITION:BROKER, or *".to_owned()),
            Word(words) if words.contains(&text) => (text.to_owned(), Some(FieldValue::string(text))),
            Word(words) => return Err(words.join(" or ")),
            Flag => {
                let is_set: bool = text.to_lowercase().parse().map_err(|_| "true or false")?;
                (is_set.to_string(), is_set.then_some(FieldValue::Bool(true)))
            }
        };
        Ok(Value { text, argument: argument.filter(|_| !self.arguments.is_empty()) })
    }
}

/// Returns the list without repetitions, and what it means.
fn cleanup_of(list: &str) -> Option<(&'static str, Cleanup)> {
    let is_mixed = |first| items(list).any(|item| item != first);
    let meaning = match items(list).next() {
        None => ("", Cleanup::None),
        Some("compact") if is_mixed("compact") => ("compact,delete", Cleanup::CompactAndDelete),
        Some("compact") => ("compact", Cleanup::Compact),
        Some(first) if is_mixed(first) => ("delete,compact", Cleanup::CompactAndDelete),
        Some(_) => ("delete", Cleanup::Delete),
    };
    items(list).all(|item| ["compact", "delete"].contains(&item)).then_some(meaning)
}

fn is_replica(item: &str) -> bool {
    item.split_once(':')
        .is_some_and(|(partition, broker)| [partition, broker].iter().all(|it| it.parse::<u32>().is_ok()))
}

pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn int(number: u64) -> String {
    i32::try_from(number).unwrap_or(i32::MAX).to_string()
}

fn or(limit: Option<u64>, none: &str) -> String {
    limit.map_or_else(|| none.to_owned(), |limit| limit.to_string())
}
