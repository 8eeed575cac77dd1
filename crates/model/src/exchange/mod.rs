//! Exchange types.

pub mod arguments;

use std::fmt;

use crate::errors::BrokerError;

/// How an exchange routes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ExchangeKind {
    /// To the destinations bound with exactly the routing key.
    Direct,
    /// To all bound destinations.
    Fanout,
    /// To the destinations whose binding key, words with wildcards, matches the routing key.
    Topic,
    /// To the destinations whose binding arguments match the message's headers.
    Headers,
    /// To one bound destination, chosen by a hash of the routing key, a header or a property, in proportion to
    /// weights.
    ConsistentHash,
    /// To one binding, chosen by a hash of the routing key modulo the number of bindings.
    ModulusHash,
    /// To one bound destination, at random.
    Random,
    /// To one bound queue of the node that the publisher is connected to, at random.
    LocalRandom,
    /// To all bound destinations; the last messages are stored and also routed to later bindings.
    RecentHistory,
    /// To all bound destinations, unless a message with the same `x-deduplication-header` was routed before.
    Deduplication,
    /// To the destinations whose binding's selector selects the message.
    JmsTopic,
    /// As a topic exchange, with binding keys that are MQTT topic filters.
    MqttTopic,
    /// As the type that the argument `x-delayed-type` names.
    DelayedMessage,
    /// To all bound destinations, unless federation has carried the message far enough, or from there.
    FederationUpstream,
}

impl ExchangeKind {
    /// All of them.
    pub const ALL: [Self; 14] = [
        Self::Direct,
        Self::Fanout,
        Self::Topic,
        Self::Headers,
        Self::ConsistentHash,
        Self::ModulusHash,
        Self::Random,
        Self::LocalRandom,
        Self::RecentHistory,
        Self::Deduplication,
        Self::JmsTopic,
        Self::MqttTopic,
        Self::DelayedMessage,
        Self::FederationUpstream,
    ];

    /// Reads the type that a client declares an exchange with, and refuses unknown ones.
    pub fn parse(kind: &str) -> Result<Self, BrokerError> {
        let known = Self::ALL.into_iter().find(|known| known.name() == kind);
        known.ok_or_else(|| BrokerError::UnknownExchangeType(kind.to_owned()))
    }

    /// Returns the type's name in declarations and listings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash => "x-consistent-hash",
            Self::ModulusHash => "x-modulus-hash",
            Self::Random => "x-random",
            Self::LocalRandom => "x-local-random",
            Self::RecentHistory => "x-recent-history",
            Self::Deduplication => "x-message-deduplication",
            Self::JmsTopic => "x-jms-topic",
            Self::MqttTopic => "x-mqtt-topic",
            Self::DelayedMessage => "x-delayed-message",
            Self::FederationUpstream => "x-federation-upstream",
        }
    }
}

impl fmt::Display for ExchangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back() {
        for kind in ExchangeKind::ALL {
            assert_eq!(ExchangeKind::parse(kind.name()), Ok(kind));
        }
        assert_eq!(ExchangeKind::parse("Direct"), Err(BrokerError::UnknownExchangeType("Direct".to_owned())));
    }
}
