//! Errors of clients by AMQP's own rules, which are about methods, channels, transactions and reply queues. Codes and
//! texts are RabbitMQ's, because programs match on them.
//!
//! Errors that every protocol has are [`BrokerError`](posthouse_model::errors::BrokerError)s; those of frames and of
//! the encoding are beside what reads them.

use posthouse_model::errors::Resource;

use posthouse_model::errors::reply::ReplyCode::{
    AccessRefused, ChannelError, CommandInvalid, InternalError, NotAllowed, NotFound, NotImplemented,
    PreconditionFailed, ResourceError,
};
use posthouse_model::errors::reply::ReplyError;

/// The credentials were wrong; sent only to clients with the `authentication_failure_close` capability.
pub fn login_refused(mechanism: &str) -> ReplyError {
    let text = format!(
        "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
    );
    ReplyError::new(AccessRefused, text).closing_connection()
}

/// One channel more than was negotiated; `opened` channels are open.
pub fn too_many_channels(opened: u32, channel_max: u32) -> ReplyError {
    let text = format!(
        "number of channels opened ({opened}) has reached the negotiated channel_max ({channel_max})"
    );
    ReplyError::new(NotAllowed, text)
}

/// The node has as many channels as it may have. No channel is open yet, so this closes the connection.
pub fn node_channel_limit(reason: &dyn std::fmt::Display) -> ReplyError {
    ReplyError::new(NotAllowed, reason.to_string())
}

/// The user has as many channels as they may have.
pub fn user_channel_limit(user: &str, limit: u32) -> ReplyError {
    let text = format!(
        "number of channels opened for user '{user}' has reached the maximum allowed user limit of {limit}"
    );
    ReplyError::new(NotAllowed, text)
}

/// A method on channel 0 that does not belong there now; `state` is `running` after `connection.open`.
pub fn unexpected_method(state: &str) -> ReplyError {
    ReplyError::new(ChannelError, format!("unexpected method in connection state {state}"))
}

/// `channel.open` on an open channel.
pub fn second_channel_open() -> ReplyError {
    ReplyError::new(ChannelError, "second 'channel.open' seen")
}

/// A method on a channel that was never opened.
pub fn expected_channel_open() -> ReplyError {
    ReplyError::new(ChannelError, "expected 'channel.open'")
}

/// A connection method on a channel other than 0, or a method only servers send.
pub fn unimplemented_method() -> ReplyError {
    ReplyError::new(CommandInvalid, "unimplemented method")
}

/// The incomplete messages of a connection take too much memory. RabbitMQ has no such limit.
pub fn too_many_unfinished_bytes(got: usize, max: usize) -> ReplyError {
    let text = format!("messages sent in part may take {max} bytes together, got {got}");
    ReplyError::new(ResourceError, text)
}

/// The transactions of a connection take too much memory. RabbitMQ has no such limit.
pub fn transactions_too_large(got: usize, max: usize) -> ReplyError {
    ReplyError::new(ResourceError, format!("transactions may hold {max} bytes together, got {got}"))
}

/// A queue declaration whose name only looks like a direct reply-to address; also any failure of the broker's
/// own that no other row names. Has no explanation.
pub fn internal_error() -> ReplyError {
    ReplyError::new(InternalError, "")
}

/// `basic.publish` with the immediate bit.
pub fn immediate_not_supported() -> ReplyError {
    ReplyError::new(NotImplemented, "immediate=true")
}

/// `basic.qos` with a window in bytes.
pub fn prefetch_size_not_supported(prefetch_size: u32) -> ReplyError {
    ReplyError::new(NotImplemented, format!("prefetch_size!=0 ({prefetch_size})"))
}

/// `basic.recover` without requeue.
pub fn recover_without_requeue() -> ReplyError {
    ReplyError::new(NotImplemented, "requeue=false")
}

/// `channel.flow` that asks the broker to stop.
pub fn flow_stop_not_supported() -> ReplyError {
    ReplyError::new(NotImplemented, "active=false")
}

/// A consumer tag that the channel already uses.
pub fn consumer_tag_in_use(tag: &str) -> ReplyError {
    ReplyError::new(NotAllowed, format!("attempt to reuse consumer tag '{tag}'"))
}

/// The channel has as many consumers as it may have.
pub fn too_many_consumers(limit: u32) -> ReplyError {
    ReplyError::new(NotAllowed, format!("reached maximum ({limit}) of consumers per channel"))
}

/// A consumer on a channel with a prefetch limit for all of its consumers together. Ends the connection.
pub fn no_global_qos(stream: Resource<'_>) -> ReplyError {
    ReplyError::new(NotImplemented, format!("{stream} does not support global qos"))
}

/// An empty queue name on a channel that has declared none.
pub fn no_previously_declared_queue() -> ReplyError {
    ReplyError::new(NotFound, "no previously declared queue")
}

/// A second consumer of `amq.rabbitmq.reply-to` on one channel.
pub fn reply_consumer_already_set() -> ReplyError {
    ReplyError::new(PreconditionFailed, "reply consumer already set")
}

/// A consumer of `amq.rabbitmq.reply-to` that wants to acknowledge.
pub fn reply_consumer_cannot_acknowledge() -> ReplyError {
    ReplyError::new(PreconditionFailed, "reply consumer cannot acknowledge")
}

/// Direct reply-to addresses cannot be bound.
pub fn cannot_bind_reply_queue() -> ReplyError {
    ReplyError::new(AccessRefused, "cannot bind or unbind to a volatile (direct reply-to) queue")
}

/// An acknowledgement of a delivery tag that is not outstanding.
pub fn unknown_delivery_tag(tag: u64) -> ReplyError {
    ReplyError::new(PreconditionFailed, format!("unknown delivery tag {tag}"))
}

/// A consumer has reached messages of a stream that cannot be read. A long `reason` loses its middle, because it begins
/// with their offsets and ends with the name of their object.
pub fn unreadable_messages(reason: &str) -> ReplyError {
    ReplyError::new(PreconditionFailed, reason).keeping_end()
}

/// A delivery was not acknowledged within `timeout_ms` milliseconds.
pub fn delivery_timeout(channel: u16, timeout_ms: u64) -> ReplyError {
    let text = format!(
        "delivery acknowledgement on channel {channel} timed out. Timeout value used: {timeout_ms} ms. \
         This timeout value can be configured, see consumers doc guide to learn more"
    );
    ReplyError::new(PreconditionFailed, text)
}

/// `confirm.select` on a transactional channel.
pub fn cannot_switch_from_tx_to_confirm() -> ReplyError {
    ReplyError::new(PreconditionFailed, "cannot switch from tx to confirm mode")
}

/// `tx.select` on a confirming channel.
pub fn cannot_switch_from_confirm_to_tx() -> ReplyError {
    ReplyError::new(PreconditionFailed, "cannot switch from confirm to tx mode")
}

/// `tx.commit` or `tx.rollback` without `tx.select`.
pub fn channel_not_transactional() -> ReplyError {
    ReplyError::new(PreconditionFailed, "channel is not transactional")
}

/// A queue rejected one of the publishes that `tx.commit` applied.
pub fn partial_tx_completion() -> ReplyError {
    ReplyError::new(PreconditionFailed, "partial tx completion")
}

#[cfg(test)]
mod tests;
