//! The flags of loads on queues.

use std::num::NonZeroU64;

use clap::Args;

use crate::amqp::flags::between;
use crate::load::LoadArgs;
use posthouse_client::uri::{self, Uri};

/// Flags of `posthouse bench stomp`.
#[derive(Args, Debug)]
pub(crate) struct StompArgs {
    /// Port of STOMP; host, login and TLS are those of --uri (default 61613, with TLS 61614)
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    pub(crate) queues: QueueArgs,
}

impl StompArgs {
    /// Returns where the broker speaks STOMP.
    pub(crate) fn uri(&self) -> Uri {
        let amqp = &self.queues.uri;
        Uri { port: self.port.unwrap_or(if amqp.is_secure { 61_614 } else { 61_613 }), ..amqp.clone() }
    }
}

/// Flags of `posthouse bench amqp10`, and most of those of STOMP.
#[derive(Args, Debug)]
pub(crate) struct QueueArgs {
    /// Broker: amqp://user:password@host:port/vhost, or amqps:// for TLS; queues are declared there by AMQP 0-9-1
    #[arg(long, value_name = "URI", default_value = "amqp://127.0.0.1:5672", value_parser = uri::amqp)]
    pub(crate) uri: Uri,
    /// Publishing connections; producer i publishes to queue i modulo --queues
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) producers: usize,
    /// Consuming connections; consumer i consumes from queue i modulo --queues
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) consumers: usize,
    /// Queues, which are durable and are deleted after the run
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) queues: usize,
    /// Mark messages as persistent
    #[arg(long)]
    pub(super) persistent: bool,
    /// Wait for a receipt or an outcome of each message, with at most this many outstanding per producer
    #[arg(long, value_name = "WINDOW")]
    pub(super) confirm: Option<u32>,
    /// Let producers wait while consumers are this many messages behind
    #[arg(long, value_name = "N")]
    pub(super) ahead: Option<NonZeroU64>,
    /// Consume without acknowledgements
    #[arg(long, conflicts_with_all = ["prefetch", "ack_every"])]
    auto_ack: bool,
    /// Unacknowledged messages per consumer: the prefetch count, or the credit
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    prefetch: u32,
    /// Acknowledge this many messages at once (default: a tenth of the prefetch)
    #[arg(long, value_name = "N")]
    ack_every: Option<u32>,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Instead: open N connections, hold them, report connections per second and memory each
    #[arg(long, value_name = "N")]
    pub(crate) idle_connections: Option<usize>,
}

/// How a consumer acknowledges.
#[derive(Clone, Copy)]
pub(super) struct Acks {
    /// The most unacknowledged messages.
    pub(super) prefetch: u32,
    /// Messages in one acknowledgement.
    pub(super) every: u32,
}

impl QueueArgs {
    /// Checks the flags together.
    ///
    /// # Errors
    /// A flag is out of range; the message names it.
    pub(crate) fn check(&self) -> Result<(), String> {
        between("--producers", self.producers, 1, 10_000)?;
        between("--consumers", self.consumers, 1, 10_000)?;
        // Every queue needs a consumer.
        between("--queues", self.queues, 1, self.consumers)?;
        between("--confirm", self.confirm.unwrap_or(1) as usize, 1, 1_000_000)?;
        between("--prefetch", self.prefetch as usize, 1, 65_535)?;
        between("--ack-every", self.ack_every.unwrap_or(1) as usize, 1, self.prefetch as usize)?;
        between("--idle-connections", self.idle_connections.unwrap_or(1), 1, 1_000_000)?;
        self.load.check()
    }

    /// Returns how consumers acknowledge, if they do.
    pub(super) fn acks(&self) -> Option<Acks> {
        let every = self.ack_every.unwrap_or(self.prefetch.div_ceil(10));
        (!self.auto_ack).then_some(Acks { prefetch: self.prefetch, every })
    }

    /// Returns the name of the queue of a producer or consumer.
    pub(super) fn queue_of(&self, number: usize) -> String {
        format!("{}-{:05}", self.load.prefix(), number % self.queues)
    }
}
