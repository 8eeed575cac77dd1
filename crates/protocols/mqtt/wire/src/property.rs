//! Properties of 5.0: validated once, and read in place.

use std::fmt;

use crate::errors::PacketError;
use crate::packet::Kind;
use crate::wire::{Reader, put_binary, put_variable, put_with_length};

/// Most user properties that a packet may have, as in RabbitMQ 4.4.1.
pub const USER_PROPERTIES_MAX: usize = 512;

/// How a value is encoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    /// 0 or 1.
    Flag,
    Two,
    Four,
    Variable,
    Text,
    Binary,
    Pair,
}

macro_rules! properties {
    ($($property:ident = $id:literal, $name:literal, $form:ident, [$($kind:ident),+];)+) => {
        /// A property.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(u8)]
        pub enum Property {
            $(#[doc = $name] $property = $id,)+
        }

        impl Property {
            /// Every property.
            pub const ALL: &[Self] = &[$(Self::$property),+];

            /// Its name in the specification.
            pub fn name(self) -> &'static str {
                match self { $(Self::$property => $name),+ }
            }

            fn form(self) -> Form {
                match self { $(Self::$property => Form::$form),+ }
            }

            /// The packets that may have it, as bits.
            fn kinds(self) -> u16 {
                match self { $(Self::$property => $(Kind::$kind.bit())|+),+ }
            }

            fn from_id(id: u32) -> Option<Self> {
                match id { $($id => Some(Self::$property),)+ _ => None }
            }
        }
    };
}

properties! {
    PayloadFormat = 0x01, "Payload Format Indicator", Flag, [Publish, Will];
    MessageExpiry = 0x02, "Message Expiry Interval", Four, [Publish, Will];
    ContentType = 0x03, "Content Type", Text, [Publish, Will];
    ResponseTopic = 0x08, "Response Topic", Text, [Publish, Will];
    CorrelationData = 0x09, "Correlation Data", Binary, [Publish, Will];
    SubscriptionId = 0x0b, "Subscription Identifier", Variable, [Publish, Subscribe];
    SessionExpiry = 0x11, "Session Expiry Interval", Four, [Connect, ConnAck, Disconnect];
    AssignedClientId = 0x12, "Assigned Client Identifier", Text, [ConnAck];
    ServerKeepAlive = 0x13, "Server Keep Alive", Two, [ConnAck];
    AuthMethod = 0x15, "Authentication Method", Text, [Connect, ConnAck, Auth];
    AuthData = 0x16, "Authentication Data", Binary, [Connect, ConnAck, Auth];
    RequestProblemInfo = 0x17, "Request Problem Information", Flag, [Connect];
    WillDelay = 0x18, "Will Delay Interval", Four, [Will];
    RequestResponseInfo = 0x19, "Request Response Information", Flag, [Connect];
    ResponseInfo = 0x1a, "Response Information", Text, [ConnAck];
    ServerReference = 0x1c, "Server Reference", Text, [ConnAck, Disconnect];
    ReasonString = 0x1f, "Reason String", Text,
        [ConnAck, PubAck, PubRec, PubRel, PubComp, SubAck, UnsubAck, Disconnect, Auth];
    ReceiveMaximum = 0x21, "Receive Maximum", Two, [Connect, ConnAck];
    TopicAliasMaximum = 0x22, "Topic Alias Maximum", Two, [Connect, ConnAck];
    TopicAlias = 0x23, "Topic Alias", Two, [Publish];
    MaximumQos = 0x24, "Maximum QoS", Flag, [ConnAck];
    RetainAvailable = 0x25, "Retain Available", Flag, [ConnAck];
    User = 0x26, "User Property", Pair,
        [Connect, ConnAck, Publish, Will, PubAck, PubRec, PubRel, PubComp, Subscribe, SubAck, Unsubscribe, UnsubAck,
         Disconnect, Auth];
    MaximumPacketSize = 0x27, "Maximum Packet Size", Four, [Connect, ConnAck];
    WildcardSubscriptions = 0x28, "Wildcard Subscription Available", Flag, [ConnAck];
    SubscriptionIds = 0x29, "Subscription Identifier Available", Flag, [ConnAck];
    SharedSubscriptions = 0x2a, "Shared Subscription Available", Flag, [ConnAck];
}

/// A property's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Value<'a> {
    /// Any number.
    Number(u32),
    /// Text.
    Text(&'a str),
    /// Bytes.
    Binary(&'a [u8]),
    /// Name and value of a user property.
    Pair(&'a str, &'a str),
}

/// The properties of a packet, checked. The default has none, as in 3.x.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Properties<'a>(&'a [u8]);

impl fmt::Debug for Properties<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<'a> Properties<'a> {
    /// Reads and checks the properties of a packet, or of the will in a CONNECT.
    pub(crate) fn read(reader: &mut Reader<'a>, place: Kind) -> Result<Self, PacketError> {
        let length = reader.variable("length of properties")?;
        Self::parse(reader.bytes(length as usize, "properties")?, place)
    }

    /// Checks the properties of a packet, or of the will in a CONNECT, without their length.
    ///
    /// # Errors
    /// They are malformed, or the packet must not have them.
    pub fn parse(bytes: &'a [u8], place: Kind) -> Result<Self, PacketError> {
        let (mut rest, mut seen, mut users) = (Reader { rest: bytes }, 0_u64, 0);
        while !rest.rest.is_empty() {
            let id = rest.variable("property identifier")?;
            let unknown = PacketError::UnknownProperty { id, place };
            let property = Property::from_id(id).filter(|property| property.kinds() & place.bit() != 0);
            let property = property.ok_or(unknown)?;
            let value = read_value(&mut rest, property)?;
            check(property, value)?;
            let may_repeat = property == Property::User
                // A message matched several subscriptions.
                || property == Property::SubscriptionId && place == Kind::Publish;
            let bit = 1 << property as u8;
            if !may_repeat && seen & bit != 0 {
                return Err(PacketError::RepeatedProperty(property));
            }
            seen |= bit;
            users += usize::from(property == Property::User);
            if users > USER_PROPERTIES_MAX {
                return Err(PacketError::TooMany { what: "user properties", max: USER_PROPERTIES_MAX });
            }
        }
        Ok(Self(bytes))
    }

    /// Whether there are none.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The encoded properties, without their length.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// The value of the first user property of this name.
    pub fn user(self, wanted: &str) -> Option<&'a str> {
        self.iter().find_map(|(_, value)| match value {
            Value::Pair(name, value) if name == wanted => Some(value),
            _ => None,
        })
    }

    /// The properties in their order.
    pub fn iter(self) -> impl Iterator<Item = (Property, Value<'a>)> {
        let mut rest = Reader { rest: self.0 };
        std::iter::from_fn(move || {
            let property = Property::from_id(rest.variable("").ok()?)?;
            Some((property, read_value(&mut rest, property).ok()?))
        })
    }

    /// The value of the first property of this kind.
    fn find(self, wanted: Property) -> Option<Value<'a>> {
        self.iter().find(|(property, _)| *property == wanted).map(|(_, value)| value)
    }

    /// The number that a property has.
    pub fn number(self, wanted: Property) -> Option<u32> {
        match self.find(wanted) {
            Some(Value::Number(number)) => Some(number),
            _ => None,
        }
    }

    /// The text that a property has.
    pub fn text(self, wanted: Property) -> Option<&'a str> {
        match self.find(wanted) {
            Some(Value::Text(text)) => Some(text),
            _ => None,
        }
    }

    /// The bytes that a property has.
    pub fn binary(self, wanted: Property) -> Option<&'a [u8]> {
        match self.find(wanted) {
            Some(Value::Binary(bytes)) => Some(bytes),
            _ => None,
        }
    }
}

fn read_value<'a>(reader: &mut Reader<'a>, property: Property) -> Result<Value<'a>, PacketError> {
    let field = property.name();
    Ok(match property.form() {
        Form::Flag => Value::Number(reader.u8(field)?.into()),
        Form::Two => Value::Number(reader.u16(field)?.into()),
        Form::Four => Value::Number(reader.u32(field)?),
        Form::Variable => Value::Number(reader.variable(field)?),
        Form::Text => Value::Text(reader.text(field)?),
        Form::Binary => Value::Binary(reader.binary(field)?),
        Form::Pair => Value::Pair(reader.text(field)?, reader.text(field)?),
    })
}

fn check(property: Property, value: Value<'_>) -> Result<(), PacketError> {
    let never_zero = matches!(
        property,
        Property::ReceiveMaximum
            | Property::MaximumPacketSize
            | Property::TopicAlias
            | Property::SubscriptionId
    );
    match value {
        Value::Number(got) if property.form() == Form::Flag && got > 1 || never_zero && got == 0 => {
            Err(PacketError::BadProperty { property, got })
        }
        Value::Text(topic) if property == Property::ResponseTopic => crate::topic::check_name(topic),
        _ => Ok(()),
    }
}

/// Writes the properties of a packet.
#[derive(Debug)]
pub struct PropertyWriter<'o>(&'o mut Vec<u8>);

impl<'o> PropertyWriter<'o> {
    /// Appends properties to `out`, without their length.
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        Self(out)
    }

    /// Adds a property with a number, cut to the size that it has.
    pub fn number(&mut self, property: Property, value: u32) {
        self.0.push(property as u8);
        match property.form() {
            Form::Flag => self.0.push(value as u8),
            Form::Two => self.0.extend_from_slice(&(value as u16).to_be_bytes()),
            Form::Variable => put_variable(self.0, value),
            _ => self.0.extend_from_slice(&value.to_be_bytes()),
        }
    }

    /// Adds a property with text or bytes.
    pub fn bytes(&mut self, property: Property, value: &[u8]) {
        debug_assert!(matches!(property.form(), Form::Text | Form::Binary));
        self.0.push(property as u8);
        put_binary(self.0, value);
    }

    /// Adds a user property.
    pub fn user(&mut self, name: &str, value: &str) {
        self.0.push(Property::User as u8);
        put_binary(self.0, name.as_bytes());
        put_binary(self.0, value.as_bytes());
    }

    /// Adds a reason for people, unless it is empty.
    pub fn reason(&mut self, text: &str) {
        if !text.is_empty() {
            self.bytes(Property::ReasonString, text.as_bytes());
        }
    }

    /// Adds properties that were read.
    pub fn all(&mut self, properties: Properties<'_>) {
        self.0.extend_from_slice(properties.0);
    }
}

/// Appends properties with their length.
pub(crate) fn put_properties(out: &mut Vec<u8>, write: impl FnOnce(&mut PropertyWriter<'_>)) {
    put_with_length(out, |out| write(&mut PropertyWriter(out)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(place: Kind, write: impl FnOnce(&mut PropertyWriter<'_>)) -> Result<String, PacketError> {
        let mut out = Vec::new();
        put_properties(&mut out, write);
        Properties::read(&mut Reader { rest: &out }, place).map(|properties| format!("{properties:?}"))
    }

    #[test]
    fn properties_are_read_as_written() {
        let mut out = Vec::new();
        put_properties(&mut out, |properties| {
            properties.number(Property::MessageExpiry, 70_000);
            properties.bytes(Property::CorrelationData, b"\0\xff");
            properties.user("a", "1");
            properties.number(Property::SubscriptionId, 300);
            properties.user("a", "2");
            properties.number(Property::SubscriptionId, 1);
        });
        let properties = Properties::read(&mut Reader { rest: &out }, Kind::Publish).unwrap();
        assert_eq!(properties.number(Property::MessageExpiry), Some(70_000));
        assert_eq!(properties.binary(Property::CorrelationData), Some(&b"\0\xff"[..]));
        assert_eq!(properties.text(Property::ContentType), None);
        let last: Vec<_> = properties.iter().skip(2).collect();
        let number = |number| (Property::SubscriptionId, Value::Number(number));
        let user = |value| (Property::User, Value::Pair("a", value));
        assert_eq!(last, [user("1"), number(300), user("2"), number(1)]);
    }

    #[test]
    fn misplaced_repeated_and_invalid_properties_are_refused() {
        let twice = |properties: &mut PropertyWriter<'_>| {
            properties.number(Property::ReceiveMaximum, 1);
            properties.number(Property::ReceiveMaximum, 1);
        };
        assert_eq!(
            read(Kind::Connect, twice),
            Err(PacketError::RepeatedProperty(Property::ReceiveMaximum)),
            "MQTT-3.1.2-26"
        );
        let bad = |place, property, got| {
            let refusal = read(place, |properties| properties.number(property, got));
            assert_eq!(refusal, Err(PacketError::BadProperty { property, got }));
        };
        bad(Kind::Connect, Property::ReceiveMaximum, 0);
        bad(Kind::Connect, Property::MaximumPacketSize, 0);
        bad(Kind::Connect, Property::RequestProblemInfo, 2);
        bad(Kind::Subscribe, Property::SubscriptionId, 0);
        bad(Kind::Publish, Property::TopicAlias, 0);
        let misplaced = read(Kind::Connect, |properties| properties.number(Property::TopicAlias, 1));
        assert_eq!(misplaced, Err(PacketError::UnknownProperty { id: 0x23, place: Kind::Connect }));
        let wildcard = read(Kind::Publish, |properties| properties.bytes(Property::ResponseTopic, b"a/+"));
        assert_eq!(wildcard, Err(PacketError::BadTopicName), "MQTT-3.3.2-14");
    }

    #[test]
    fn user_properties_are_bounded() {
        let some =
            |count| read(Kind::Publish, move |properties| (0..count).for_each(|_| properties.user("", "")));
        assert!(some(USER_PROPERTIES_MAX).is_ok());
        assert!(some(USER_PROPERTIES_MAX + 1).is_err());
    }
}
