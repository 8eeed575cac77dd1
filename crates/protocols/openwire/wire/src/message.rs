//! A message as it travels in both directions. [`crate::convert`] reads its properties and its body.

use crate::fields::{BrokerPath, Field, Nullable, Reader, Writer};
use crate::frame::{DESTINATION_INFO, read_command_head, write_command_head};
use crate::{
    ConsumerId, Destination, DestinationInfo, MessageId, ProducerId, Text, TransactionId, WireError,
};

/// What a client counts for a message besides its properties and its body.
const BASE_SIZE: usize = 1024;

choice! {
    /// The class of a message, which says how its content is encoded.
    MessageKind, "a message" {
        /// It has no body.
        Plain = 23,
        /// Bytes.
        Bytes = 24,
        /// A [map](crate::primitives).
        Map = 25,
        /// A serialized Java object.
        Object = 26,
        /// [Values](crate::primitives) end to end.
        Stream = 27,
        /// A length of 32 bits, and modified UTF-8.
        Text = 28,
        /// The address of a file elsewhere, which is not kept.
        Blob = 29,
    }
}

/// A message. Times are milliseconds since 1970, and 0 stands for none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Message<'a> {
    /// Its class.
    pub kind: MessageKind,
    /// Who sends it.
    pub producer_id: Option<ProducerId<'a>>,
    /// `JMSDestination`
    pub destination: Destination<'a>,
    /// The transaction that it is sent in.
    pub transaction_id: Option<TransactionId<'a>>,
    /// Where it was sent, if the broker has put it elsewhere.
    pub original_destination: Option<Destination<'a>>,
    /// `JMSMessageID`
    pub message_id: MessageId<'a>,
    /// `JMSXGroupID`
    pub group_id: Option<Text<'a>>,
    /// `JMSXGroupSeq`. A negative number closes the group.
    pub group_sequence: i32,
    /// `JMSCorrelationID`
    pub correlation_id: Option<Text<'a>>,
    /// `JMSDeliveryMode`
    pub is_persistent: bool,
    /// `JMSExpiration`
    pub expiration: i64,
    /// `JMSPriority`, 0 to 9.
    pub priority: u8,
    /// `JMSReplyTo`
    pub reply_to: Option<Destination<'a>>,
    /// `JMSTimestamp`
    pub timestamp: i64,
    /// `JMSType`
    pub jms_type: Option<Text<'a>>,
    /// The body, in the encoding of its kind.
    pub content: Option<&'a [u8]>,
    /// The properties, as a [map](crate::primitives).
    pub properties: Option<&'a [u8]>,
    /// What an advisory reports.
    pub advisory: Option<Box<DestinationInfo<'a>>>,
    /// Whether the content is compressed with zlib.
    pub is_compressed: bool,
    /// How often it was delivered before.
    pub redelivery_counter: i32,
    /// `JMSXUserID`
    pub user_id: Option<Text<'a>>,
    /// When the broker received it.
    pub broker_in_time: i64,
    /// When the broker delivered it.
    pub broker_out_time: i64,
    /// `JMSXGroupFirstForConsumer`, from version 10.
    pub is_first_of_group: bool,
}

impl<'a> Message<'a> {
    /// Returns the advisory that a destination was created or deleted.
    pub fn advisory(message_id: MessageId<'a>, topic: Destination<'a>, info: DestinationInfo<'a>) -> Self {
        let (jms_type, advisory) = (Some("Advisory".into()), Some(Box::new(info)));
        Self { message_id, destination: topic, jms_type, advisory, ..Self::default() }
    }

    /// Returns how much of its producer's window it takes.
    pub fn size(&self) -> i32 {
        let bytes = BASE_SIZE + self.content.map_or(0, <[u8]>::len) + self.properties.map_or(0, <[u8]>::len);
        i32::try_from(bytes).unwrap_or(i32::MAX)
    }

    pub(crate) fn read_fields(kind: MessageKind, reader: &mut Reader<'a>) -> Result<Self, WireError> {
        fn optional<'a, T: Field<'a>>(reader: &mut Reader<'a>) -> Result<T, WireError> {
            T::read(reader, "")
        }
        // Fields that matter only inside ActiveMQ are read with the field that follows them.
        let message = Self {
            kind,
            producer_id: optional(reader)?,
            destination: Field::read(reader, "Message.destination")?,
            transaction_id: optional(reader)?,
            original_destination: optional(reader)?,
            message_id: Field::read(reader, "Message.message_id")?,
            group_id: optional::<Option<TransactionId<'_>>>(reader).and_then(|_| optional(reader))?,
            group_sequence: optional(reader)?,
            correlation_id: optional(reader)?,
            is_persistent: optional(reader)?,
            expiration: optional(reader)?,
            priority: optional(reader)?,
            reply_to: optional(reader)?,
            timestamp: optional(reader)?,
            jms_type: optional(reader)?,
            content: optional(reader)?,
            properties: optional(reader)?,
            advisory: optional(reader)?,
            is_compressed: optional::<Option<ConsumerId<'_>>>(reader).and_then(|_| optional(reader))?,
            redelivery_counter: optional(reader)?,
            user_id: {
                optional::<BrokerPath>(reader)?;
                optional::<i64>(reader)?;
                optional(reader)?
            },
            broker_in_time: {
                reader.take(2)?;
                optional::<BrokerPath>(reader)?;
                optional(reader)?
            },
            broker_out_time: optional(reader)?,
            is_first_of_group: reader.version.0 >= 10 && optional(reader)?,
        };
        if kind == MessageKind::Blob {
            optional::<Option<Text<'_>>>(reader)?;
            optional::<Option<Text<'_>>>(reader)?;
            optional::<bool>(reader)?;
        }
        Ok(message)
    }

    pub(crate) fn write_fields(&self, writer: &mut Writer<'_>) {
        self.producer_id.write(writer);
        self.destination.write(writer);
        self.transaction_id.write(writer);
        self.original_destination.write(writer);
        self.message_id.write(writer);
        // No original transaction.
        writer.out.push(0);
        self.group_id.write(writer);
        self.group_sequence.write(writer);
        self.correlation_id.write(writer);
        self.is_persistent.write(writer);
        self.expiration.write(writer);
        self.priority.write(writer);
        self.reply_to.write(writer);
        self.timestamp.write(writer);
        self.jms_type.write(writer);
        self.content.write(writer);
        self.properties.write(writer);
        self.advisory.write(writer);
        // No target consumer.
        writer.out.push(0);
        self.is_compressed.write(writer);
        self.redelivery_counter.write(writer);
        // No path of brokers, and no time of arrival.
        writer.out.extend_from_slice(&[0; 9]);
        self.user_id.write(writer);
        // Not from a bridge, not droppable, and no cluster.
        writer.out.extend_from_slice(&[0; 3]);
        self.broker_in_time.write(writer);
        self.broker_out_time.write(writer);
        if writer.version.0 >= 10 {
            self.is_first_of_group.write(writer);
        }
        if self.kind == MessageKind::Blob {
            // No address, no type, and not to be deleted.
            writer.out.extend_from_slice(&[0; 3]);
        }
    }
}

/// In a dispatch.
impl<'a> Nullable<'a> for Message<'a> {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let kind = MessageKind::read(reader, "")?;
        read_command_head(reader)?;
        Self::read_fields(kind, reader)
    }

    fn write_present(&self, writer: &mut Writer<'_>) {
        self.kind.write(writer);
        write_command_head(writer, 0, false);
        self.write_fields(writer);
    }
}

/// In an advisory.
impl<'a> Nullable<'a> for Box<DestinationInfo<'a>> {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        reader.expect_code(DESTINATION_INFO, "no advisory, or one about a destination")?;
        read_command_head(reader)?;
        DestinationInfo::read_fields(reader).map(Box::new)
    }

    fn write_present(&self, writer: &mut Writer<'_>) {
        writer.out.push(DESTINATION_INFO);
        write_command_head(writer, 0, false);
        self.write_fields(writer);
    }
}
