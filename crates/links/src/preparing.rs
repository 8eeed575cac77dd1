//! Declares what a link needs at its ends. Nothing that exists is declared again, so the user of a link needs no
//! permission to configure it.

use std::sync::Arc;

use posthouse_amqp::method::Method;
use posthouse_link_plans::plan::{Declaration, Feed, LinkQueue, Plan, Target};
use posthouse_model::field::FieldTable;
use posthouse_queue::topology::ExchangeRecord;

use crate::channel::Channel;
use crate::connection::{Connection, Failure};

const NOT_FOUND: u16 = 404;
pub(crate) const PRECONDITION_FAILED: u16 = 406;

/// Asks for the length of a queue.
pub(crate) fn look_at(queue: &str) -> Method<'_> {
    let arguments = FieldTable::default();
    let (durable, exclusive, auto_delete, nowait) = Default::default();
    Method::QueueDeclare { queue, passive: true, durable, exclusive, auto_delete, nowait, arguments }
}

/// Reads the answer to [`look_at`].
pub(crate) fn ready_messages(answer: &[u8]) -> Option<u64> {
    match Method::decode(answer) {
        Ok(Method::QueueDeclareOk { message_count, .. }) => Some(message_count.into()),
        _ => None,
    }
}

pub(crate) fn bind<'a>(queue: &'a str, exchange: &'a str, routing_key: &'a str) -> Method<'a> {
    Method::QueueBind { queue, exchange, routing_key, nowait: false, arguments: FieldTable::default() }
}

pub(crate) fn declaration_of(exchange: &ExchangeRecord, passive: bool) -> Method<'_> {
    let ExchangeRecord { ref name, kind, durable, auto_delete, internal, ref arguments } = *exchange;
    let (exchange_type, arguments) = (kind.name(), arguments.clone());
    Method::ExchangeDeclare {
        exchange: name,
        exchange_type,
        passive,
        durable,
        auto_delete,
        internal,
        nowait: false,
        arguments,
    }
}

/// Makes a call on a channel of its own, which a refusal closes. Returns whether its object was found.
pub(crate) async fn finds(connection: &Arc<Connection>, method: &Method<'_>) -> Result<bool, Failure> {
    match Channel::open(connection).await?.call(method).await {
        Err(Failure { code: NOT_FOUND, .. }) => Ok(false),
        answer => answer.map(|_| true),
    }
}

/// Opens a channel on which the queue exists, and returns it with the queue's ready messages.
async fn with_queue(connection: &Arc<Connection>, queue: &LinkQueue) -> Result<(Channel, u64), Failure> {
    let mut channel = Channel::open(connection).await?;
    let answer = match (channel.call(&look_at(&queue.name)).await, queue.declaration.clone()) {
        (Err(Failure { code: NOT_FOUND, .. }), Some(Declaration { durable, auto_delete, arguments })) => {
            channel = Channel::open(connection).await?;
            let (queue, (passive, exclusive, nowait)) = (&*queue.name, Default::default());
            channel
                .call(&Method::QueueDeclare {
                    queue,
                    passive,
                    durable,
                    exclusive,
                    auto_delete,
                    nowait,
                    arguments,
                })
                .await
        }
        (answer, _) => answer,
    };
    Ok((channel, ready_messages(&answer?).unwrap_or(0)))
}

/// Returns a channel with confirms.
pub(crate) async fn open_destination(connection: &Arc<Connection>, plan: &Plan) -> Result<Channel, Failure> {
    let mut channel = match &plan.target {
        Target::Queue(queue) => with_queue(connection, queue).await?.0,
        Target::Exchange(..) | Target::Address(_) => Channel::open(connection).await?,
    };
    channel.call(&Method::ConfirmSelect { nowait: false }).await.map(|_| channel)
}

/// Returns a channel without a consumer, and the ready messages of the queue. A federated exchange is yet to be bound.
pub(crate) async fn open_source(
    connection: &Arc<Connection>,
    plan: &Plan,
) -> Result<(Channel, u64), Failure> {
    let (mut channel, ready) = with_queue(connection, &plan.queue).await?;
    if let Feed::Binding { exchange, key } = &plan.feed {
        channel.call(&bind(&plan.queue.name, exchange, key)).await?;
    }
    Ok((channel, ready))
}

/// Whether a server has refused a declaration for its exchange type. RabbitMQ closes the channel for an unknown one,
/// while older versions and earlier releases of this broker close the connection.
pub(crate) fn is_unknown_type(failure: &Failure) -> bool {
    matches!(failure.code, PRECONDITION_FAILED | 503 | 540)
}
