//! How much of a stream stays on the broker's disks.

use super::QueueSettings;

/// The policy keys that turn tiering on.
pub const KEYS: [&str; 2] = ["local-max-age", "local-max-bytes"];

/// The argument for Kafka's `remote.storage.enable`.
pub const REMOTE_STORAGE: &str = "x-kafka-remote-storage";

/// All arguments of tiering. Release 0.3 and RabbitMQ ignore them, so they never make a declaration fail.
pub const ARGUMENTS: [&str; 6] = [
    "x-local-max-age",
    "x-local-max-bytes",
    REMOTE_STORAGE,
    "x-kafka-remote-copy-disable",
    "x-kafka-local-retention-ms",
    "x-kafka-local-retention-bytes",
];

/// These settings of one stream. Kafka's limits are apart, because they count only together with its switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tiering {
    /// `x-local-max-bytes`
    pub max_bytes: Option<u64>,
    /// `x-local-max-age`, in milliseconds.
    pub max_age_ms: Option<u64>,
    /// `x-kafka-remote-storage`
    pub is_enabled: bool,
    /// `x-kafka-remote-copy-disable`
    pub is_copy_disabled: bool,
    /// `x-kafka-local-retention-bytes`
    pub retention_bytes: Option<u64>,
    /// `x-kafka-local-retention-ms`
    pub retention_ms: Option<u64>,
}

impl Tiering {
    /// Returns whether it has a limit that Kafka's switches do not govern.
    pub fn has_own_limit(&self) -> bool {
        self.max_bytes.is_some() || self.max_age_ms.is_some()
    }

    /// Returns whether the stream asks for tiering.
    pub fn is_on(&self) -> bool {
        self.is_enabled || self.has_own_limit()
    }
}

impl QueueSettings {
    /// Returns the bytes and the milliseconds beyond which messages are uploaded; none if nothing is.
    pub fn local_limits(&self) -> Option<(Option<u64>, Option<u64>)> {
        let all = &self.tiering;
        let of_kafka = |limit: Option<u64>| limit.filter(|_| all.is_on() && !all.is_copy_disabled);
        let limits =
            (all.max_bytes.or(of_kafka(all.retention_bytes)), all.max_age_ms.or(of_kafka(all.retention_ms)));
        (limits != (None, None) && !self.topic.cleanup.compacts()).then_some(limits)
    }
}
