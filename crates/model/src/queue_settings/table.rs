//! The table of queue settings. Arguments, policies, definitions and `docs/reference/queue-settings.md` are read
//! from it: a new setting is one row, a field of [`QueueSettings`], and its behaviour.

use super::types::{Given, Numbers, Type};
use super::{DeadLetterStrategy, Overflow, QueueSettings};
use crate::errors::BrokerError;
use crate::exchange::arguments::CACHE_SIZE_ON_DISK_MAX;
use crate::field::FieldTable;
use crate::policy::PolicySettings;
use crate::queue_kind::QueueKind;
use crate::queue_settings::delayed_retry::RetryType;
use crate::queue_settings::durability::Durability;
use crate::queue_settings::priorities::{OverflowPriority, PriorityOrder};
use crate::queue_settings::topic::{Cleanup, CompressionType};

/// One setting.
pub(crate) struct Setting {
    /// The x-argument, if it can be one.
    pub(crate) argument: Option<&'static str>,
    /// The queue types that have it, and whether the argument or a policy wins there.
    pub(crate) queues: Queues,
    pub(crate) values: Type,
    /// Types of queues of which RabbitMQ does not check the argument. It has no effect there if they do not have the
    /// setting, or if its value is invalid.
    pub(crate) unchecked: &'static [QueueKind],
    /// The policy key, if there is one.
    pub(crate) policy: Option<Key>,
    /// Types of queues of which RabbitMQ refuses the argument. It accepts those that it does not know.
    pub(crate) refused_by_rabbitmq: &'static [QueueKind],
    /// Whether RabbitMQ does not know the policy key. It refuses policies with such a key.
    pub(crate) is_own_key: bool,
    /// Sets the value.
    pub(crate) set: fn(&mut QueueSettings, Given),
    /// The description in the reference.
    #[cfg_attr(not(test), expect(dead_code, reason = "docs/reference/queue-settings.md is written from it"))]
    pub(crate) about: &'static str,
}

impl Setting {
    /// Returns the values that arguments and policies have for it. Arguments were checked when the queue was declared;
    /// an invalid one has no effect.
    pub(crate) fn given<'a>(
        &self,
        arguments: &FieldTable,
        policy: &'a PolicySettings,
    ) -> (Option<Given>, Option<&'a Given>) {
        let argument = self.argument.and_then(|name| arguments.get(name));
        let declared = argument.and_then(|value| self.values.read(value).ok());
        (declared, self.policy.as_ref().and_then(|key| policy.get(key.name)))
    }
}

/// A setting in policies.
pub(crate) struct Key {
    pub(crate) name: &'static str,
    /// Whether operator policies can have it, and which value wins over that of a policy.
    pub(crate) operator: Option<Precedence>,
    /// Types of queues that a policy with this key does not match, whatever else it says: RabbitMQ's lists.
    pub(crate) skips: &'static [QueueKind],
    /// RabbitMQ's name of the value in errors.
    pub(crate) called: &'static str,
}

/// Which of two values wins: of an argument and a policy, or of a policy and an operator policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Precedence {
    /// The smaller number.
    Smaller,
    /// The larger number.
    Larger,
    /// The first: the argument, or the policy.
    First,
    /// The second: the policy, or the operator policy.
    Second,
}

impl Precedence {
    /// Returns the winning value, or the only one.
    pub(crate) fn choose(self, first: Option<Given>, second: Option<Given>) -> Option<Given> {
        match (&first, &second) {
            (Some(a), Some(b)) if self.takes_first(a, b) => first,
            _ => second.or(first),
        }
    }

    /// Returns whether the first of two values wins.
    pub(crate) fn takes_first(self, first: &Given, second: &Given) -> bool {
        match self {
            Self::First => true,
            Self::Second => false,
            Self::Smaller => first.number() < second.number(),
            Self::Larger => first.number() > second.number(),
        }
    }
}

/// Whether the argument or a policy wins, for each queue type that has a setting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Queues {
    classic: Option<Precedence>,
    quorum: Option<Precedence>,
    stream: Option<Precedence>,
}

use Precedence::{First, Larger, Second, Smaller};
use QueueKind::{Classic, Quorum, Stream};

impl Queues {
    const NONE: Self = Self { classic: None, quorum: None, stream: None };

    const fn all(counts: Precedence) -> Self {
        Self { classic: Some(counts), quorum: Some(counts), stream: Some(counts) }
    }

    const fn classic_and_quorum(counts: Precedence) -> Self {
        Self { stream: None, ..Self::all(counts) }
    }

    const fn classic(counts: Precedence) -> Self {
        Self { classic: Some(counts), ..Self::NONE }
    }

    const fn quorum(counts: Precedence) -> Self {
        Self { quorum: Some(counts), ..Self::NONE }
    }

    const fn streams(counts: Precedence) -> Self {
        Self { stream: Some(counts), ..Self::NONE }
    }

    /// Which value wins in queues of that type; none when they do not have the setting.
    pub(crate) fn of(self, kind: QueueKind) -> Option<Precedence> {
        match kind {
            Classic => self.classic,
            Quorum => self.quorum,
            Stream => self.stream,
        }
    }
}

/// The highest number that a stream's first message may have. RabbitMQ allows 2^62 - 1; the highest bits of a message's
/// number have another use here.
const INITIAL_OFFSET_MAX: u64 = (1 << 55) - 1;

fn replicas(given: &Given) -> Option<u16> {
    given.number().map(|replicas| replicas.try_into().unwrap_or(u16::MAX))
}

/// Defaults of the rows.
const ROW: Setting = Setting {
    argument: None,
    queues: Queues::NONE,
    values: Type::Text,
    unchecked: &[],
    policy: None,
    refused_by_rabbitmq: &[],
    is_own_key: false,
    set: |_, _| {},
    about: "",
};

/// All settings. Two declarations of one queue are compared in this order.
pub(crate) const SETTINGS: &[Setting] = &[
    Setting {
        argument: Some("x-queue-type"),
        queues: Queues::all(First),
        values: Type::Word(&["classic", "quorum", "stream"], None),
        // `QueueKind::of` checks it, because the other checks depend on the type.
        unchecked: &QueueKind::ALL,
        about: "The type of the queue.",
        ..ROW
    },
    Setting {
        argument: Some("x-queue-mode"),
        queues: Queues::classic(First),
        values: Type::Word(&["default", "lazy"], None),
        unchecked: &[Classic],
        policy: Some(Key {
            name: "queue-mode",
            operator: None,
            skips: &[Quorum, Stream],
            called: "queue-mode value",
        }),
        about: "Without effect: backlogs are on disk anyway.",
        ..ROW
    },
    Setting {
        argument: Some("x-queue-version"),
        queues: Queues::classic(First),
        values: Type::QueueVersion,
        policy: Some(Key {
            name: "queue-version",
            operator: Some(Second),
            skips: &[],
            called: "queue-version value",
        }),
        about: "Without effect: a version of RabbitMQ's files.",
        ..ROW
    },
    Setting {
        argument: Some("x-queue-leader-locator"),
        queues: Queues::all(First),
        values: Type::Word(
            &["client-local", "balanced", "random", "least-leaders"],
            Some("invalid_queue_locator_arg"),
        ),
        policy: Some(Key {
            name: "queue-leader-locator",
            operator: None,
            skips: &[],
            called: "queue leader locator value",
        }),
        about: "Without effect: the type of a queue decides which node leads it.",
        ..ROW
    },
    Setting {
        argument: Some("x-message-ttl"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::time_from(0),
        policy: Some(Key {
            name: "message-ttl",
            operator: Some(Smaller),
            skips: &[Stream],
            called: "message TTL",
        }),
        set: |to, given| to.message_ttl_ms = given.number(),
        about: "How long a message may wait in the queue before it expires.",
        ..ROW
    },
    Setting {
        argument: Some("x-expires"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::time_from(1),
        policy: Some(Key {
            name: "expires",
            operator: Some(Smaller),
            skips: &[Stream],
            called: "queue expiry",
        }),
        set: |to, given| to.expires_ms = given.number(),
        about: "How long the queue may be unused before it is deleted.",
        ..ROW
    },
    Setting {
        argument: Some("x-max-length"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::COUNT,
        policy: Some(Key {
            name: "max-length",
            operator: Some(Smaller),
            skips: &[Stream],
            called: "maximum length",
        }),
        set: |to, given| to.max_length = given.number(),
        about: "How many ready and delayed messages the queue may have.",
        ..ROW
    },
    Setting {
        argument: Some("x-max-length-bytes"),
        queues: Queues { stream: Some(Second), ..Queues::all(Smaller) },
        values: Type::BYTES,
        policy: Some(Key {
            name: "max-length-bytes",
            operator: Some(Smaller),
            skips: &[],
            called: "maximum length in bytes",
        }),
        set: |to, given| to.max_length_bytes = given.number(),
        about: "Bytes of ready and delayed bodies; the size from which a stream deletes its oldest segment.",
        ..ROW
    },
    Setting {
        argument: Some("x-message-deduplication"),
        queues: Queues::classic_and_quorum(First),
        values: Type::Flag,
        set: |to, given| to.unique = given.is_true(),
        about: "Drops a message when the queue has one with the same `x-deduplication-header`.",
        ..ROW
    },
    Setting {
        argument: Some("x-cache-size"),
        queues: Queues::classic_and_quorum(First),
        values: Numbers::from(1).to(CACHE_SIZE_ON_DISK_MAX, "value_too_large").number(),
        set: |to, given| to.cache_size = given.number(),
        about: "How many of the newest values mark duplicates, whatever became of their messages.",
        ..ROW
    },
    Setting {
        argument: Some("x-cache-ttl"),
        queues: Queues::classic_and_quorum(First),
        values: Type::time_from(1),
        set: |to, given| to.cache_ttl_ms = given.number(),
        about: "How long a value marks duplicates, whatever became of its message.",
        ..ROW
    },
    Setting {
        argument: Some("x-message-groups"),
        queues: Queues::classic_and_quorum(First),
        values: Type::Flag,
        set: |to, given| to.message_groups = given.is_true(),
        about: "Delivers messages with one `x-message-group` in order, to one consumer at a time.",
        ..ROW
    },
    Setting {
        argument: Some("x-publisher-deduplication"),
        queues: Queues::classic_and_quorum(First),
        values: Type::Flag,
        set: |to, given| to.publisher_deduplication = given.is_true(),
        about: "Drops messages that their publisher has numbered and published before.",
        ..ROW
    },
    Setting {
        argument: Some("x-overflow"),
        queues: Queues { quorum: Some(Second), ..Queues::classic(First) },
        values: Type::Word(&["drop-head", "reject-publish", "reject-publish-dlx"], Some("invalid_overflow")),
        policy: Some(Key {
            name: "overflow",
            operator: Some(Second),
            skips: &[Stream],
            called: "overflow value",
        }),
        set: |to, given| choose(&mut to.overflow, Overflow::from_name(given.word())),
        about: "Which messages are dropped or refused at the maximum length.",
        ..ROW
    },
    Setting {
        argument: Some("x-max-priority"),
        queues: Queues::classic_and_quorum(First),
        values: Numbers::from(0).to(255, "max_value_exceeded").number(),
        refused_by_rabbitmq: &[Quorum],
        set: |to, given| {
            choose(&mut to.max_priority, given.number().and_then(|most| u8::try_from(most).ok()))
        },
        about: "The highest priority that messages can have.",
        ..ROW
    },
    Setting {
        argument: Some("x-priority-order"),
        queues: Queues::classic_and_quorum(Second),
        values: Type::Word(&["strict", "weighted"], None),
        unchecked: &[Stream],
        policy: Some(Key {
            name: "priority-order",
            operator: Some(Second),
            skips: &[Stream],
            called: "priority order. Must be one of: strict, weighted",
        }),
        is_own_key: true,
        set: |to, given| choose(&mut to.priority_order, PriorityOrder::from_name(given.word())),
        about: "How priorities share the consumers.",
        ..ROW
    },
    Setting {
        argument: Some("x-overflow-priority"),
        queues: Queues::classic_and_quorum(Second),
        values: Type::Word(&["lowest", "highest"], None),
        unchecked: &[Stream],
        policy: Some(Key {
            name: "overflow-priority",
            operator: Some(Second),
            skips: &[Stream],
            called: "overflow priority. Must be one of: lowest, highest",
        }),
        is_own_key: true,
        set: |to, given| choose(&mut to.overflow_priority, OverflowPriority::from_name(given.word())),
        about: "Of which priority messages are dropped at the maximum length.",
        ..ROW
    },
    Setting {
        argument: Some("x-single-active-consumer"),
        queues: Queues::classic_and_quorum(First),
        values: Type::Flag,
        set: |to, given| to.single_active_consumer = given.is_true(),
        about: "Delivers to one consumer at a time.",
        ..ROW
    },
    Setting {
        argument: Some("x-durability"),
        queues: Queues::all(Second),
        values: Type::Word(&["sync", "relaxed", "memory"], None),
        policy: Some(Key {
            name: "durability",
            operator: Some(Second),
            skips: &[],
            called: "durability. Must be one of: sync, relaxed, memory",
        }),
        is_own_key: true,
        set: |to, given| choose(&mut to.durability, Durability::from_name(given.word())),
        about: "What a confirm promises; streams cannot have `memory`.",
        ..ROW
    },
    // It decides where a queue is created, and is no setting of the running queue.
    Setting {
        argument: Some(crate::args::DATABASE),
        queues: Queues::classic_and_quorum(First),
        about: "The [database](../guides/databases.md) that has the messages of a durable queue.",
        ..ROW
    },
    Setting {
        argument: Some("x-dead-letter-exchange"),
        queues: Queues::classic_and_quorum(First),
        values: Type::Exchange,
        policy: Some(Key {
            name: "dead-letter-exchange",
            operator: None,
            skips: &[Stream],
            called: "dead letter exchange name",
        }),
        set: |to, given| to.dead_letter_exchange = given.name(),
        about: "Where messages go that are rejected, expire, or exceed the maximum length or delivery limit.",
        ..ROW
    },
    Setting {
        argument: Some("x-dead-letter-routing-key"),
        queues: Queues::classic_and_quorum(First),
        values: Type::RoutingKey,
        policy: Some(Key {
            name: "dead-letter-routing-key",
            operator: None,
            skips: &[Stream],
            called: "dead letter routing key",
        }),
        set: |to, given| to.dead_letter_routing_key = given.name(),
        about: "The routing key of dead letters, if not their own.",
        ..ROW
    },
    Setting {
        argument: Some("x-dead-letter-strategy"),
        queues: Queues::classic_and_quorum(First),
        values: Type::Word(&["at-most-once", "at-least-once"], Some("invalid_dlx_strategy")),
        policy: Some(Key {
            name: "dead-letter-strategy",
            operator: None,
            skips: &[Classic, Stream],
            called: "dead letter strategy",
        }),
        refused_by_rabbitmq: &[Classic],
        set: |to, given| to.dead_letter_strategy = DeadLetterStrategy::from_name(given.word()),
        about: "Whether dead letters that no queue takes are dropped or stay in the queue.",
        ..ROW
    },
    Setting {
        argument: Some("x-delivery-limit"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::Limit,
        unchecked: &[Quorum],
        policy: Some(Key {
            name: "delivery-limit",
            operator: Some(Smaller),
            skips: &[Classic, Stream],
            called: "delivery limit",
        }),
        refused_by_rabbitmq: &[Classic],
        set: |to, given| to.delivery_limit = given.number(),
        about: "How often a message may be delivered again after a failed delivery.",
        ..ROW
    },
    Setting {
        argument: Some("x-delayed-retry-type"),
        queues: Queues::classic_and_quorum(Second),
        values: Type::Word(&["disabled", "all", "failed", "returned"], None),
        unchecked: &[Quorum],
        policy: Some(Key {
            name: "delayed-retry-type",
            operator: Some(Second),
            skips: &[],
            called: "delayed retry type. Must be one of: all, failed, returned, disabled",
        }),
        refused_by_rabbitmq: &[Classic],
        set: |to, given| to.delayed_retry.kind = RetryType::from_name(given.word()),
        about: "Which requeued messages are delayed.",
        ..ROW
    },
    Setting {
        argument: Some("x-delayed-retry-min"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::time_from(1),
        unchecked: &[Quorum],
        policy: Some(Key {
            name: "delayed-retry-min",
            operator: Some(Larger),
            skips: &[],
            called: "delayed retry minimum delay. Must be a positive integer",
        }),
        refused_by_rabbitmq: &[Classic],
        set: |to, given| to.delayed_retry.min_ms = given.number(),
        about: "The delay after the first failure.",
        ..ROW
    },
    Setting {
        argument: Some("x-delayed-retry-max"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::time_from(1),
        unchecked: &[Quorum],
        policy: Some(Key {
            name: "delayed-retry-max",
            operator: Some(Smaller),
            skips: &[],
            called: "delayed retry maximum delay. Must be a positive integer",
        }),
        refused_by_rabbitmq: &[Classic],
        set: |to, given| to.delayed_retry.max_ms = given.number(),
        about: "The longest delay.",
        ..ROW
    },
    Setting {
        argument: Some("x-consumer-timeout"),
        queues: Queues::classic_and_quorum(Smaller),
        values: Type::TIMEOUT,
        policy: Some(Key {
            name: "consumer-timeout",
            operator: None,
            skips: &[],
            called: "consumer timeout",
        }),
        refused_by_rabbitmq: &[Classic],
        set: |to, given| to.consumer_timeout_ms = given.number(),
        about: "How long a consumer has to acknowledge a delivery.",
        ..ROW
    },
    Setting {
        argument: Some("x-consumer-disconnected-timeout"),
        queues: Queues::quorum(Smaller),
        values: Numbers::from(0).of("milliseconds").number(),
        policy: Some(Key {
            name: "consumer-disconnected-timeout",
            operator: None,
            skips: &[],
            called: "consumer disconnected timeout",
        }),
        about: "Without effect: if a consumer's node does not answer for 5 seconds, its messages are requeued.",
        ..ROW
    },
    // Before `x-max-age`, which sets the same field and wins.
    Setting {
        argument: Some("x-stream-retention-ms"),
        queues: Queues::streams(First),
        values: Numbers::from(0).of("milliseconds").number(),
        set: |to, given| (to.max_age_ms, to.topic.expires_newest) = (given.number(), true),
        about: "As `x-max-age`, which wins over it, but the newest segment expires, too.",
        ..ROW
    },
    Setting {
        argument: Some("x-max-age"),
        queues: Queues::streams(Second),
        values: Type::Age,
        policy: Some(Key { name: "max-age", operator: None, skips: &[Classic, Quorum], called: "max age" }),
        set: |to, given| to.max_age_ms = given.number(),
        about: "How long a stream keeps messages at least.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-max-segment-size-bytes"),
        queues: Queues::streams(Second),
        values: Numbers::from(0).of("bytes").or_reply(3_000_000_000, BrokerError::ExceededMaxValue).number(),
        policy: Some(Key {
            name: "stream-max-segment-size-bytes",
            operator: None,
            skips: &[Classic, Quorum],
            called: "segment size",
        }),
        set: |to, given| to.segment_bytes = given.number(),
        about: "The size of a segment: a stream deletes whole ones.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-max-segment-ms"),
        queues: Queues::streams(Second),
        values: Numbers::from(1).of("milliseconds").number(),
        policy: Some(own_key_of_streams("stream-max-segment-ms", "segment time")),
        is_own_key: true,
        set: |to, given| to.topic.segment_ms = given.number(),
        about: "How long after its first message a segment is closed.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-cleanup-policy"),
        queues: Queues::streams(Second),
        values: Type::Word(&Cleanup::NAMES, None),
        policy: Some(own_key_of_streams("stream-cleanup-policy", "cleanup policy")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.cleanup, Cleanup::from_name(given.word())),
        about: "Whether retention applies, [compaction](streams.md#compaction), both or neither.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-tombstone-retention-ms"),
        queues: Queues::streams(Second),
        values: Numbers::from(0).of("milliseconds").number(),
        policy: Some(own_key_of_streams("stream-tombstone-retention-ms", "tombstone retention")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.tombstone_ms, given.number()),
        about: "How long a tombstone stays after compaction has removed the values of its key.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-min-compaction-lag-ms"),
        queues: Queues::streams(Second),
        values: Numbers::from(0).of("milliseconds").number(),
        policy: Some(own_key_of_streams("stream-min-compaction-lag-ms", "minimum compaction lag")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.min_lag_ms, given.number()),
        about: "The age below which compaction leaves a message alone.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-max-compaction-lag-ms"),
        queues: Queues::streams(Second),
        values: Numbers::from(1).of("milliseconds").number(),
        policy: Some(own_key_of_streams("stream-max-compaction-lag-ms", "maximum compaction lag")),
        is_own_key: true,
        set: |to, given| to.topic.max_lag_ms = given.number(),
        about: "The age at which a message is compacted, however few there are.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-min-dirty-permille"),
        queues: Queues::streams(Second),
        values: Numbers::from(0).to(1000, "value_too_large").number(),
        policy: Some(own_key_of_streams("stream-min-dirty-permille", "share of uncompacted bytes")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.dirty_permille, given.number().map(|share| share as u16)),
        about: "The thousandths of uncompacted bytes at which compaction begins.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-compression"),
        queues: Queues::streams(Second),
        values: Type::Word(&CompressionType::NAMES, None),
        unchecked: &QueueKind::ALL,
        policy: Some(own_key_of_streams("stream-compression", "compression")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.compression, CompressionType::from_name(given.word())),
        about: "The [compression](streams.md#compression) of messages that are stored from then on.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-gzip-level"),
        queues: Queues::streams(Second),
        values: Type::Level(-1, 9),
        unchecked: &QueueKind::ALL,
        policy: Some(own_key_of_streams("stream-gzip-level", "level of gzip")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.gzip_level, given.level().map(|level| level as i8)),
        about: "The level of gzip. Below 1 it is the default, 6.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-zstd-level"),
        queues: Queues::streams(Second),
        values: Type::Level(-131_072, 22),
        unchecked: &QueueKind::ALL,
        policy: Some(own_key_of_streams("stream-zstd-level", "level of Zstandard")),
        is_own_key: true,
        set: |to, given| choose(&mut to.topic.zstd_level, given.level()),
        about: "The level of Zstandard. The default is 3.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-max-batch-bytes"),
        queues: Queues::streams(First),
        values: Type::BYTES,
        set: |to, given| to.topic.max_batch_bytes = given.number(),
        about: "The limit of a Kafka producer's batch, as it is sent.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-timestamp-type"),
        queues: Queues::streams(First),
        values: Type::Word(&["CreateTime", "LogAppendTime"], None),
        set: |to, given| to.topic.has_append_time = given.word() == "LogAppendTime",
        about: "Whether Kafka's records keep the producer's timestamp or get the time of arrival.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-timestamp-before-max-ms"),
        queues: Queues::streams(First),
        values: Numbers::from(0).of("milliseconds").number(),
        unchecked: &QueueKind::ALL,
        set: |to, given| to.topic.before_max_ms = given.number(),
        about: "How far in the past a Kafka producer's timestamps may be.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-timestamp-after-max-ms"),
        queues: Queues::streams(First),
        values: Numbers::from(0).of("milliseconds").number(),
        unchecked: &QueueKind::ALL,
        set: |to, given| to.topic.after_max_ms = given.number(),
        about: "How far in the future a Kafka producer's timestamps may be.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-remote-storage"),
        queues: Queues::streams(First),
        values: Type::Flag,
        unchecked: &QueueKind::ALL,
        set: |to, given| to.tiering.is_enabled = given.is_true(),
        about: "Lets Kafka's two local limits count.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-remote-copy-disable"),
        queues: Queues::streams(First),
        values: Type::Flag,
        unchecked: &QueueKind::ALL,
        set: |to, given| to.tiering.is_copy_disabled = given.is_true(),
        about: "Suspends Kafka's two local limits.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-local-retention-ms"),
        queues: Queues::streams(First),
        values: Numbers::from(0).of("milliseconds").number(),
        unchecked: &QueueKind::ALL,
        set: |to, given| to.tiering.retention_ms = given.number(),
        about: "Kafka's form of `x-local-max-age`, which wins over it.",
        ..ROW
    },
    Setting {
        argument: Some("x-kafka-local-retention-bytes"),
        queues: Queues::streams(First),
        values: Type::BYTES,
        unchecked: &QueueKind::ALL,
        set: |to, given| to.tiering.retention_bytes = given.number(),
        about: "Kafka's form of `x-local-max-bytes`, which wins over it.",
        ..ROW
    },
    Setting {
        argument: Some("x-local-max-age"),
        queues: Queues::streams(Second),
        values: Type::Age,
        unchecked: &QueueKind::ALL,
        policy: Some(own_key_of_streams("local-max-age", "local max age")),
        is_own_key: true,
        set: |to, given| to.tiering.max_age_ms = given.number(),
        about: "The age at which messages are [tiered](tiering.md).",
        ..ROW
    },
    Setting {
        argument: Some("x-local-max-bytes"),
        queues: Queues::streams(Second),
        values: Type::BYTES,
        unchecked: &QueueKind::ALL,
        policy: Some(own_key_of_streams("local-max-bytes", "local maximum in bytes")),
        is_own_key: true,
        set: |to, given| to.tiering.max_bytes = given.number(),
        about: "The size beyond which the oldest messages are [tiered](tiering.md).",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-filter-size-bytes"),
        queues: Queues::streams(Second),
        values: Numbers::from(16).of("bytes").or_reply(255, BrokerError::InvalidValue).number(),
        policy: Some(Key {
            name: "stream-filter-size-bytes",
            operator: None,
            skips: &[],
            called: "filter size. Valid range is 16-255",
        }),
        set: |to, given| to.filter_bytes = given.number().and_then(|bytes| u8::try_from(bytes).ok()),
        about: "The size of the filters that are written from then on.",
        ..ROW
    },
    Setting {
        argument: Some("x-stream-initial-offset"),
        queues: Queues::streams(First),
        values: Numbers::from(0).to(INITIAL_OFFSET_MAX, "value_too_large").number(),
        set: |to, given| to.initial_offset = given.number().unwrap_or(0),
        about: "The number of the first message.",
        ..ROW
    },
    Setting {
        argument: Some("x-initial-cluster-size"),
        queues: Queues::streams(Second),
        values: Numbers::from(1).in_policies_from(0).number(),
        policy: Some(Key {
            name: "initial-cluster-size",
            operator: None,
            skips: &[Classic, Quorum],
            called: "cluster size",
        }),
        set: |to, given| to.initial_replicas = replicas(&given),
        about: "The [number of replicas](cluster.md#replicas-of-a-queue) in a cluster.",
        ..ROW
    },
    Setting {
        argument: Some("x-quorum-initial-group-size"),
        queues: Queues::quorum(First),
        values: Numbers::from(1).number(),
        set: |to, given| to.initial_replicas = replicas(&given),
        about: "The [number of replicas](cluster.md#replicas-of-a-queue) in a cluster.",
        ..ROW
    },
    Setting {
        queues: Queues { classic: None, ..Queues::all(Larger) },
        values: Numbers::from(1).number(),
        policy: Some(Key {
            name: "target-group-size",
            operator: Some(Larger),
            skips: &[Classic, Stream],
            called: "qq target count value",
        }),
        set: |to, given| to.target_replicas = replicas(&given),
        about: "The [number of replicas](cluster.md#replicas-of-a-queue) in a cluster.",
        ..ROW
    },
    Setting {
        argument: Some("x-member-placement-tag"),
        queues: Queues::quorum(First),
        policy: Some(Key {
            name: "member-placement-tag",
            operator: Some(Second),
            skips: &[],
            called: "member placement tag",
        }),
        is_own_key: true,
        about: "Without effect: `cluster.replicas` and `cluster.zone` place the replicas.",
        ..ROW
    },
    Setting {
        argument: Some("x-max-in-memory-length"),
        queues: Queues::quorum(Smaller),
        values: Type::COUNT,
        policy: Some(Key {
            name: "max-in-memory-length",
            operator: Some(Smaller),
            skips: &[Classic, Stream],
            called: "maximum memory in bytes",
        }),
        about: "Without effect, as in RabbitMQ 4.",
        ..ROW
    },
    Setting {
        argument: Some("x-max-in-memory-bytes"),
        queues: Queues::quorum(Smaller),
        values: Type::BYTES,
        policy: Some(Key {
            name: "max-in-memory-bytes",
            operator: Some(Smaller),
            skips: &[Classic, Stream],
            called: "maximum memory in bytes",
        }),
        about: "Without effect, as in RabbitMQ 4.",
        ..ROW
    },
    Setting {
        values: Type::Exchange,
        policy: Some(Key {
            name: "alternate-exchange",
            operator: None,
            skips: &[],
            called: "alternate exchange name",
        }),
        about: "Of exchanges: where messages go for which there is no queue. The argument `alternate-exchange` wins.",
        ..ROW
    },
];

const fn own_key_of_streams(name: &'static str, called: &'static str) -> Key {
    Key { name, operator: None, skips: &[Classic, Quorum], called }
}

fn choose<T>(place: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *place = value;
    }
}
