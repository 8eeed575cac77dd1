//! Reports of a session for listings.

use std::sync::Arc;

use posthouse_vhosts::connection::channel_counts::ChannelCounts;
use posthouse_vhosts::connection::reports::{ChannelReport, SessionReport, Wanted};

use super::Session;
use crate::channel::Channel;

impl Session {
    /// Reports the session's channels and consumers, and which of the `wanted` messages they hold.
    pub(crate) fn report(&self, wanted: Option<&Wanted>) -> SessionReport {
        let open = self.channels.iter().flatten().filter(|channel| !channel.is_closing);
        SessionReport {
            info: Arc::clone(&self.client.info),
            channels: open.map(|channel| channel_report(channel, wanted)).collect(),
            consumers: self.consuming.consumers().map(|consumer| consumer.report()).collect(),
        }
    }
}

fn channel_report(channel: &Channel, wanted: Option<&Wanted>) -> ChannelReport {
    let transaction = channel.transaction.as_deref().map(|transactions| &transactions.open);
    let settled = || transaction.into_iter().flat_map(|transaction| transaction.settled());
    ChannelReport {
        number: channel.number,
        transactional: transaction.is_some(),
        confirm: channel.confirms.is_some(),
        consumers: channel.deliveries.consumers() as u32,
        unacknowledged: channel.deliveries.unacked.count(),
        uncommitted: transaction.map_or(0, |transaction| transaction.publishes()),
        acks_uncommitted: transaction.map_or(0, |transaction| transaction.deliveries()),
        unconfirmed: channel.confirms.as_ref().map_or(0, |confirms| confirms.unconfirmed()),
        prefetch: channel.prefetch,
        prefetch_global: channel.deliveries.prefetch,
        held: wanted.map_or_else(Vec::new, |wanted| channel.deliveries.held(wanted, settled())),
        counts: ChannelCounts { published: channel.published, delivered: channel.deliveries.counts },
        ..ChannelReport::default()
    }
}
