//! Destinations, and the ids by which a client names what it has created.

use std::fmt::{Display, Formatter, Result as Formatted};

use crate::fields::{Nullable, Reader, Writer};
use crate::{Text, WireError};

/// Lets a structure be a field of others.
macro_rules! object {
    ($name:ident = $code:literal) => {
        impl $name<'_> {
            const CODE: u8 = $code;
        }

        impl<'a> Nullable<'a> for $name<'a> {
            fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
                reader.expect_code(Self::CODE, concat!("a ", stringify!($name)))?;
                Self::read_fields(reader)
            }

            fn write_present(&self, writer: &mut Writer<'_>) {
                writer.out.push(Self::CODE);
                self.write_fields(writer);
            }
        }
    };
}

/// Lets a structure of one text and some numbers outlive its frame, and be sent again without a copy.
macro_rules! ownable {
    ($name:ident { $text:ident $(, $number:ident)* }) => {
        impl $name<'_> {
            /// Returns one that does not borrow.
            pub fn into_owned(self) -> $name<'static> {
                $name { $text: self.$text.into_owned().into(), $($number: self.$number),* }
            }

            /// Returns one that borrows from this one.
            #[inline]
            pub fn borrowed(&self) -> $name<'_> {
                $name { $text: Text::Borrowed(&self.$text), $($number: self.$number),* }
            }
        }
    };
}

choice! {
    /// What a destination is.
    DestinationKind, "a destination" {
        /// A queue.
        Queue = 100,
        /// A topic.
        Topic = 101,
        /// A queue that lasts as long as the connection that has created it.
        TemporaryQueue = 102,
        /// Such a topic.
        TemporaryTopic = 103,
    }
}

impl DestinationKind {
    /// Whether it is a topic, temporary or not.
    #[inline]
    pub fn is_topic(self) -> bool {
        matches!(self, Self::Topic | Self::TemporaryTopic)
    }

    /// Whether it is a temporary queue or topic.
    #[inline]
    pub fn is_temporary(self) -> bool {
        matches!(self, Self::TemporaryQueue | Self::TemporaryTopic)
    }

    /// Returns what precedes a name to say its kind, as in the members of a composite destination.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Queue => "queue://",
            Self::Topic => "topic://",
            Self::TemporaryQueue => "temp-queue://",
            Self::TemporaryTopic => "temp-topic://",
        }
    }
}

structure! {
    /// A queue or a topic.
    #[derive(Hash)]
    Destination<'a> {
        /// What it is.
        kind: DestinationKind;
        /// Its name, or several with commas. The client has removed the options.
        name: Text<'a>;
    }
}
ownable!(Destination { name, kind });

impl<'a> Destination<'a> {
    /// Returns the queue of a name.
    pub fn queue(name: impl Into<Text<'a>>) -> Self {
        Self { kind: DestinationKind::Queue, name: name.into() }
    }

    /// Returns the topic of a name.
    pub fn topic(name: impl Into<Text<'a>>) -> Self {
        Self { kind: DestinationKind::Topic, name: name.into() }
    }
}

/// The kind is the object's code.
impl<'a> Nullable<'a> for Destination<'a> {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        Self::read_fields(reader)
    }

    fn write_present(&self, writer: &mut Writer<'_>) {
        self.write_fields(writer);
    }
}

structure! {
    /// Names a broker.
    BrokerId<'a> {
        /// Any text that no other broker has.
        value: Text<'a>;
    }
}
object!(BrokerId = 124);

structure! {
    /// Names a connection. A client keeps it when it fails over.
    #[derive(Hash)]
    ConnectionId<'a> {
        /// A text such as `ID:host-41234-1700000000000-1:1`.
        value: Text<'a>;
    }
}
object!(ConnectionId = 120);
ownable!(ConnectionId { value });

structure! {
    /// Names a session.
    #[derive(Hash)]
    SessionId<'a> {
        /// Its connection.
        connection_id: Text<'a>;
        /// Its number. The session -1 exists without a `SessionInfo`, and has the consumer of advisories.
        value: i64;
    }
}
object!(SessionId = 121);
ownable!(SessionId { connection_id, value });

structure! {
    /// Names a consumer.
    #[derive(Hash)]
    ConsumerId<'a> {
        /// Its connection.
        connection_id: Text<'a>;
        /// The number of its session.
        session_id: i64;
        /// Its number in that session.
        value: i64;
    }
}
object!(ConsumerId = 122);
ownable!(ConsumerId { connection_id, session_id, value });

structure! {
    /// Names a producer.
    #[derive(Hash)]
    ProducerId<'a> {
        /// Its connection.
        connection_id: Text<'a>;
        /// Its number in its session.
        value: i64;
        /// The number of that session.
        session_id: i64;
    }
}
object!(ProducerId = 123);
ownable!(ProducerId { connection_id, session_id, value });

structure! {
    /// Names a message. Clients compare only the producer and its sequence number.
    #[derive(Hash)]
    MessageId<'a> {
        /// The `JMSMessageID`, if it is not made of the other fields.
        text_view: Option<Text<'a>> [10];
        /// Who has sent it.
        producer_id: ProducerId<'a>;
        /// Its number among the messages of that producer, from 1.
        producer_sequence_id: i64;
        /// A number that the broker gives a delivery, and the client repeats.
        broker_sequence_id: i64;
    }
}
object!(MessageId = 110);

impl<'a> MessageId<'a> {
    /// Reads the text that [`Display`] makes of an id without a text view. Returns none for any other text.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.rsplitn(4, ':');
        let mut number = || {
            let digits = parts.next()?;
            let is_shortest = digits == "0" || !digits.trim_start_matches('-').starts_with(['0', '+']);
            digits.parse().ok().filter(|_| is_shortest)
        };
        let (producer_sequence_id, value, session_id) = (number()?, number()?, number()?);
        let producer_id = ProducerId { connection_id: parts.next()?.into(), value, session_id };
        Some(Self { producer_id, producer_sequence_id, ..Self::default() })
    }

    /// Returns one that does not borrow.
    pub fn into_owned(self) -> MessageId<'static> {
        let text_view = self.text_view.map(|text| text.into_owned().into());
        MessageId { text_view, producer_id: self.producer_id.into_owned(), ..self }
    }

    /// Returns one that borrows from this one.
    pub fn borrowed(&self) -> MessageId<'_> {
        let text_view = self.text_view.as_deref().map(Text::Borrowed);
        MessageId { text_view, producer_id: self.producer_id.borrowed(), ..*self }
    }
}

structure! {
    /// Names a transaction of one session.
    #[derive(Hash)]
    LocalTransactionId<'a> {
        /// Its number in the connection.
        value: i64;
        /// That connection.
        connection_id: ConnectionId<'a>;
    }
}
object!(LocalTransactionId = 111);

structure! {
    /// Names a branch of a distributed transaction.
    #[derive(Hash)]
    XaTransactionId<'a> {
        /// The format of the other fields.
        format_id: i32;
        /// The transaction.
        global_id: Option<&'a [u8]>;
        /// The branch.
        branch: Option<&'a [u8]>;
    }
}
object!(XaTransactionId = 112);

/// Defines a field that is one of several objects. The first is the default.
macro_rules! one_of {
    ($(#[$meta:meta])* $name:ident, $expected:literal { $($(#[$doc:meta])* $variant:ident($type:ident),)* }) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Hash, Debug)]
        pub enum $name<'a> {
            $($(#[$doc])* $variant($type<'a>),)*
        }

        impl Default for $name<'_> {
            fn default() -> Self {
                let [first, ..] = [$(Self::$variant($type::default())),*];
                first
            }
        }

        impl<'a> Nullable<'a> for $name<'a> {
            fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
                match reader.byte()? {
                    $($type::CODE => $type::read_fields(reader).map(Self::$variant),)*
                    code => Err(WireError::Code { expected: $expected, code }),
                }
            }

            fn write_present(&self, writer: &mut Writer<'_>) {
                match self {
                    $(Self::$variant(id) => id.write_present(writer),)*
                }
            }
        }
    };
}

one_of! {
    /// Names a transaction.
    TransactionId, "the id of a transaction" {
        /// One of a transacted session.
        Local(LocalTransactionId),
        /// One of XA.
        Xa(XaTransactionId),
    }
}

one_of! {
    /// Names what a client removes.
    ObjectId, "the id of a connection, session, consumer or producer" {
        /// The connection, with all that it has.
        Connection(ConnectionId),
        /// A session, with its consumers and producers.
        Session(SessionId),
        /// A consumer.
        Consumer(ConsumerId),
        /// A producer.
        Producer(ProducerId),
    }
}

impl Display for Destination<'_> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Formatted {
        write!(formatter, "{}{}", self.kind.prefix(), self.name)
    }
}

impl Display for ConnectionId<'_> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Formatted {
        formatter.write_str(&self.value)
    }
}

impl Display for SessionId<'_> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Formatted {
        write!(formatter, "{}:{}", self.connection_id, self.value)
    }
}

impl Display for ConsumerId<'_> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Formatted {
        write!(formatter, "{}:{}:{}", self.connection_id, self.session_id, self.value)
    }
}

impl Display for ProducerId<'_> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Formatted {
        write!(formatter, "{}:{}:{}", self.connection_id, self.session_id, self.value)
    }
}

/// The `JMSMessageID`.
impl Display for MessageId<'_> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Formatted {
        match &self.text_view {
            Some(text) if text.starts_with("ID:") => formatter.write_str(text),
            Some(text) => write!(formatter, "ID:{text}"),
            None => write!(formatter, "{}:{}", self.producer_id, self.producer_sequence_id),
        }
    }
}
