//! Closing a channel whose consumer has reached messages that its stream cannot read.
//!
//! `basic.cancel` has no text, and some libraries end their loops on it without an error. But pika discards buffered
//! deliveries when a channel closes, so the close waits for the client to process them. The session's deadline checks
//! on that, which keeps it out of the path of acknowledgements.

use posthouse_amqp::errors;
use posthouse_vhosts::clock::uptime_ms;

use crate::channel;
use crate::session::{Failure, Session};

/// How long a consumer may settle nothing. One that acknowledges in batches never completes its last batch.
const PATIENCE_MS: u64 = 5_000;

const CHECK_INTERVAL_MS: u64 = 100;

/// A consumer that has yet to be told why it gets no more messages.
#[derive(Debug)]
pub(crate) struct FailedConsumer {
    pub slot: u32,
    reason: String,
    /// Its outstanding deliveries at the last check.
    unacked: u32,
    due_ms: u64,
}

impl Session {
    /// Closes a consumer's channel, as soon as it has processed its deliveries.
    pub(crate) fn on_unreadable(&mut self, slot: u32, reason: String) -> Result<(), Failure> {
        let Some(consumer) = self.consuming.consumer(slot) else { return Ok(()) };
        let (number, unacked) = (consumer.channel, consumer.unacked);
        if let Some(channel) = self.channel(number)
            && channel.failed.iter().all(|failed| failed.slot != slot)
        {
            channel.failed.push(FailedConsumer { slot, reason, unacked, due_ms: uptime_ms() + PATIENCE_MS });
        }
        self.check_failed_consumers(number)
    }

    /// Closes a channel that has failed consumers, or schedules another check if one of them is still at work.
    pub(crate) fn check_failed_consumers(&mut self, number: u16) -> Result<(), Failure> {
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        if channel.failed.is_empty() {
            return Ok(());
        }
        let (now_ms, mut waits) = (uptime_ms(), false);
        for failed in channel.failed.iter_mut() {
            let Some(consumer) = self.consuming.consumer(failed.slot) else { continue };
            if consumer.unacked != failed.unacked {
                (failed.unacked, failed.due_ms) = (consumer.unacked, now_ms + PATIENCE_MS);
            }
            // Without acknowledgements, nothing shows when the client is done.
            waits |= (consumer.no_ack || consumer.unacked > 0) && now_ms < failed.due_ms;
        }
        if waits {
            self.consuming.await_deadline(&self.client, now_ms + CHECK_INTERVAL_MS);
            return Ok(());
        }
        let error = errors::unreadable_messages(&channel.failed[0].reason);
        self.fail(number, Failure::general(error))
    }
}
