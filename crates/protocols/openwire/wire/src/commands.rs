//! The commands other than messages and `WireFormatInfo`, by the names of ActiveMQ's classes.

use crate::fields::{BrokerPath, OfNetwork};
use crate::{
    BrokerId, ConnectionId, ConsumerId, Destination, Exception, Message, MessageId, ObjectId, ProducerId,
    SessionId, Text, TransactionId,
};

structure! {
    /// A broker introduces itself. From a client, it opens a network of brokers.
    BrokerInfo<'a> {
        /// The broker.
        broker_id: Option<BrokerId<'a>>;
        /// Its address.
        broker_url: Option<Text<'a>> => OfNetwork;
        /// Its name. The flags of master and slave follow.
        broker_name: Option<Text<'a>> => bool, bool, bool, bool;
        /// Whether the connection is one between brokers. Its number, the address for blobs and its settings follow.
        is_network_connection: bool => i64, Option<Text<'a>>, Option<Text<'a>>;
    }
}

structure! {
    /// A client logs in.
    ConnectionInfo<'a> {
        /// The connection.
        connection_id: ConnectionId<'a>;
        /// The client id of JMS. The client makes one up if its program sets none.
        client_id: Option<Text<'a>>;
        /// The password.
        password: Option<Text<'a>>;
        /// The user.
        user_name: Option<Text<'a>> => BrokerPath, bool;
        /// Whether the client follows a [`ConnectionControl`] and a [`ConsumerControl`].
        is_manageable: bool => bool;
        /// Whether it uses `failover:`.
        is_fault_tolerant: bool;
        /// Whether it has had this connection before, here or elsewhere. The address that it claims follows.
        is_failover_reconnect: bool => Option<Text<'a>>;
    }
}

structure! {
    /// A client opens a session.
    SessionInfo<'a> {
        /// The session.
        session_id: SessionId<'a>;
    }
}

structure! {
    /// A client starts a consumer or a browser.
    ConsumerInfo<'a> {
        /// The consumer.
        consumer_id: ConsumerId<'a>;
        /// Whether it leaves the messages in the queue.
        is_browser: bool;
        /// What it reads.
        destination: Destination<'a>;
        /// How many messages it takes ahead. With 0 it asks for each by a [`MessagePull`].
        prefetch_size: i32;
        /// How many more a subscriber lets wait before the oldest are dropped; 0 for any number.
        maximum_pending_message_limit: i32 => bool;
        /// Its selector.
        selector: Option<Text<'a>>;
        /// The client id of its connection, which clients may leave out.
        client_id: Option<Text<'a>> [10];
        /// The name of its durable subscription.
        subscription_name: Option<Text<'a>>;
        /// Whether it skips the messages of its own connection.
        no_local: bool;
        /// Whether it wants to be the only one that gets messages.
        is_exclusive: bool;
        /// Whether it wants messages that a topic had before.
        is_retroactive: bool;
        /// Its priority among the consumers of a queue.
        priority: i8 => BrokerPath, OfNetwork;
        /// Whether it is another broker.
        is_network_subscription: bool;
        /// Whether it acknowledges in batches.
        is_optimized_acknowledge: bool => bool, OfNetwork;
    }
}

structure! {
    /// A client starts a producer.
    ProducerInfo<'a> {
        /// The producer.
        producer_id: ProducerId<'a>;
        /// Where it sends, unless each message says that.
        destination: Option<Destination<'a>> => BrokerPath, bool;
        /// The bytes that it sends without an answer before it waits for a [`ProducerAck`]; 0 if it needs none.
        window_size: i32;
    }
}

choice! {
    /// What happens to a transaction.
    TransactionStep, "a step of a transaction" {
        /// It begins.
        Begin = 0,
        /// The first phase of a commit, in XA.
        Prepare = 1,
        /// The commit of a local transaction.
        CommitOnePhase = 2,
        /// The second phase, in XA.
        CommitTwoPhase = 3,
        /// It is undone.
        Rollback = 4,
        /// XA asks for the prepared transactions.
        Recover = 5,
        /// XA drops one.
        Forget = 6,
        /// XA ends the work on a branch.
        End = 7,
    }
}

structure! {
    /// A client begins or ends a transaction.
    TransactionInfo<'a> {
        /// Its connection.
        connection_id: Option<ConnectionId<'a>>;
        /// The transaction; none for [`TransactionStep::Recover`].
        transaction_id: Option<TransactionId<'a>>;
        /// What happens to it.
        step: TransactionStep;
    }
}

choice! {
    /// What happens to a destination.
    DestinationOperation, "an operation on a destination" {
        /// It is created.
        Add = 0,
        /// It is deleted.
        Remove = 1,
    }
}

structure! {
    /// A client creates or deletes a destination. In an advisory, the broker reports that.
    DestinationInfo<'a> {
        /// The connection that does it.
        connection_id: Option<ConnectionId<'a>>;
        /// The destination.
        destination: Destination<'a>;
        /// What happens to it.
        operation: DestinationOperation;
        /// With 0, a destination that has consumers is not deleted.
        timeout_ms: i64 => BrokerPath;
    }
}

structure! {
    /// A client deletes a durable subscription.
    RemoveSubscriptionInfo<'a> {
        /// Its connection.
        connection_id: Option<ConnectionId<'a>>;
        /// The subscription.
        subscription_name: Text<'a>;
        /// The client id that has it.
        client_id: Option<Text<'a>>;
    }
}

structure! {
    /// A client closes something.
    RemoveInfo<'a> {
        /// What it closes.
        object_id: ObjectId<'a>;
        /// The [`MessageId::broker_sequence_id`] of the last message that the program has seen. Later ones are not
        /// redeliveries. It is -1 if it has seen none, and -2 if the client does not know.
        last_delivered_sequence_id: i64;
    }
}

structure! {
    /// The broker reports the failure of a command that has asked for no answer, or of the connection.
    ConnectionError<'a> {
        /// The failure.
        exception: Exception<'a>;
        /// The connection.
        connection_id: Option<ConnectionId<'a>>;
    }
}

structure! {
    /// Either end changes a consumer. After a failover, a client restores the prefetch with it.
    ConsumerControl<'a> {
        /// What the consumer reads.
        destination: Option<Destination<'a>>;
        /// Whether the client is to close it.
        close: bool;
        /// The consumer.
        consumer_id: ConsumerId<'a>;
        /// Its new prefetch. Three flags follow that no client obeys.
        prefetch: i32 => bool, bool, bool;
    }
}

structure! {
    /// The broker tells a client with `failover:` about other brokers.
    ConnectionControl<'a> {
        /// Whether the client is to close the connection.
        close: bool => bool;
        /// Whether the client is to suppress repeated messages.
        is_fault_tolerant: bool => bool, bool;
        /// The addresses of further brokers, with commas.
        connected_brokers: Option<Text<'a>>;
        /// The address to which the client is to move.
        reconnect_to: Option<Text<'a>>;
        /// Whether it is to choose a broker anew.
        rebalance: bool => Option<&'a [u8]>;
    }
}

structure! {
    /// The broker gives a producer a part of its window back.
    ProducerAck<'a> {
        /// The producer.
        producer_id: ProducerId<'a>;
        /// The [`Message::size`] of what has been stored or refused.
        size: i32;
    }
}

structure! {
    /// A consumer without prefetch asks for one message.
    MessagePull<'a> {
        /// The consumer.
        consumer_id: ConsumerId<'a>;
        /// What it reads.
        destination: Option<Destination<'a>>;
        /// After this time it gets a dispatch without a message. With 0 it waits for ever, and below 0 not at all.
        timeout_ms: i64 => Option<Text<'a>>, Option<MessageId<'a>>;
    }
}

structure! {
    /// The broker delivers a message.
    MessageDispatch<'a> {
        /// The consumer.
        consumer_id: ConsumerId<'a>;
        /// Where the message comes from. The client repeats it when it acknowledges.
        destination: Option<Destination<'a>>;
        /// None ends the messages of a browser, or the wait of a [`MessagePull`].
        message: Option<Message<'a>>;
        /// As in the message.
        redelivery_counter: i32;
    }
}

choice! {
    /// What a consumer says about messages.
    AckKind, "a kind of acknowledgement" {
        /// It has consumed the range.
        Standard = 2,
        /// The program has the range, which no longer counts against the prefetch.
        Delivered = 0,
        /// It gives up the range, as dead letters.
        Poison = 1,
        /// The client delivers the range to the program again.
        Redelivered = 3,
        /// It has consumed one message, and perhaps not those before it.
        Individual = 4,
        /// The message does not match the selector of a durable subscription.
        Unmatched = 5,
        /// The range has expired in the client.
        Expired = 6,
    }
}

structure! {
    /// A consumer acknowledges a range of its messages, in the order of their dispatch.
    MessageAck<'a> {
        /// Where they come from.
        destination: Option<Destination<'a>>;
        /// The transaction that this is a part of.
        transaction_id: Option<TransactionId<'a>>;
        /// The consumer.
        consumer_id: ConsumerId<'a>;
        /// What it says.
        kind: AckKind;
        /// Where the range begins. None means the oldest.
        first_message_id: Option<MessageId<'a>>;
        /// Where it ends.
        last_message_id: Option<MessageId<'a>>;
        /// How many messages it has.
        message_count: i32;
        /// Why they are poison.
        poison_cause: Option<Exception<'a>>;
    }
}

/// A command that has asked for an answer has succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Response {
    /// The [`Frame::command_id`](crate::Frame::command_id) of that command.
    pub correlation_id: i32,
}

structure! {
    /// A command that has asked for an answer has failed.
    ExceptionResponse<'a> {
        /// The [`Frame::command_id`](crate::Frame::command_id) of that command.
        correlation_id: i32;
        /// The failure.
        exception: Exception<'a>;
    }
}
