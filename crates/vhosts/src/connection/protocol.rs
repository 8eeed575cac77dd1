//! The protocols that clients speak.

/// A protocol with its version.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub enum Protocol {
    /// AMQP 0-9-1. Operators and the HTTP API count as its clients.
    #[default]
    Amqp091,
    /// MQTT 3.1
    Mqtt310,
    /// MQTT 3.1.1
    Mqtt311,
    /// MQTT 5.0
    Mqtt50,
    /// AMQP 1.0
    Amqp10,
    /// STOMP 1.0
    Stomp10,
    /// STOMP 1.1
    Stomp11,
    /// STOMP 1.2
    Stomp12,
    /// RabbitMQ's stream protocol
    Stream,
    /// Kafka's protocol
    Kafka,
    /// ActiveMQ's OpenWire
    OpenWire,
}

impl Protocol {
    /// Every protocol, in the order of their numbers.
    pub const ALL: [Self; 11] = [
        Self::Amqp091,
        Self::Mqtt310,
        Self::Mqtt311,
        Self::Mqtt50,
        Self::Amqp10,
        Self::Stomp10,
        Self::Stomp11,
        Self::Stomp12,
        Self::Stream,
        Self::Kafka,
        Self::OpenWire,
    ];

    /// Its name in listings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp091 => "AMQP 0-9-1",
            Self::Mqtt310 => "MQTT 3.1.0",
            Self::Mqtt311 => "MQTT 3.1.1",
            Self::Mqtt50 => "MQTT 5.0",
            Self::Amqp10 => "AMQP 1-0",
            Self::Stomp10 => "STOMP 1.0",
            Self::Stomp11 => "STOMP 1.1",
            Self::Stomp12 => "STOMP 1.2",
            Self::Stream => "stream",
            Self::Kafka => "Kafka",
            Self::OpenWire => "OpenWire",
        }
    }

    /// Its name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Amqp091 => "amqp091",
            Self::Mqtt310 => "mqtt310",
            Self::Mqtt311 => "mqtt311",
            Self::Mqtt50 => "mqtt50",
            Self::Amqp10 => "amqp10",
            Self::Stomp10 => "stomp10",
            Self::Stomp11 => "stomp11",
            Self::Stomp12 => "stomp12",
            Self::Stream => "stream",
            Self::Kafka => "kafka",
            Self::OpenWire => "openwire",
        }
    }

    /// Whether it is MQTT, of any version.
    pub fn is_mqtt(self) -> bool {
        matches!(self, Self::Mqtt310 | Self::Mqtt311 | Self::Mqtt50)
    }
}
