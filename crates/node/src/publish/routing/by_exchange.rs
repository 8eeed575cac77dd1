//! A session's publishes by exchange. They are gathered without touching shared counters, and added to those once per
//! batch.

use std::sync::Arc;

use posthouse_vhosts::vhost::activity::{ExchangeActivity, ExchangeCounts};

#[derive(Debug, Default)]
pub(in crate::publish) struct ByExchange {
    exchanges: Vec<(Arc<ExchangeActivity>, ExchangeCounts)>,
    /// Indices of the exchanges with pending counts.
    changed: Vec<u32>,
    /// Messages that entered queues, from exchanges that were cleared from this table since.
    routed: u64,
}

impl ByExchange {
    /// Returns the index of an exchange, valid until [`Self::clear`].
    pub(in crate::publish) fn place(&mut self, exchange: Arc<ExchangeActivity>) -> u32 {
        let known = self.exchanges.iter().position(|(known, _)| Arc::ptr_eq(known, &exchange));
        let place = known.unwrap_or_else(|| {
            self.exchanges.push((exchange, ExchangeCounts::default()));
            self.exchanges.len() - 1
        });
        place as u32
    }

    /// Like [`Self::place`], for the result of a publish that another table has counted.
    pub(in crate::publish) fn place_of_counted(&mut self, exchange: Arc<ExchangeActivity>) -> u32 {
        let place = self.place(exchange);
        if !self.changed.contains(&place) {
            self.changed.push(place);
        }
        place
    }

    /// Counts a publish that goes to this many queues.
    #[inline]
    pub(in crate::publish) fn published(&mut self, place: u32, queues: u32) {
        let Some((_, counts)) = self.exchanges.get_mut(place as usize) else { return };
        if counts.published == 0 {
            self.changed.push(place);
        }
        counts.published += 1;
        counts.routed += u64::from(queues);
    }

    /// Counts publishes that go to one queue each.
    pub(in crate::publish) fn published_all(&mut self, place: u32, messages: u64) {
        self.published(place, 1);
        if let Some((_, counts)) = self.exchanges.get_mut(place as usize) {
            counts.published += messages - 1;
            counts.routed += messages - 1;
        }
    }

    /// Counts the queues of the last publish, where they were not known before.
    #[inline]
    pub(in crate::publish) fn routed(&mut self, place: u32, queues: u32) {
        if let Some((_, counts)) = self.exchanges.get_mut(place as usize) {
            counts.routed += u64::from(queues);
        }
    }

    /// Counts the last publish as unroutable.
    pub(in crate::publish) fn unroutable(&mut self, place: u32) {
        if let Some((_, counts)) = self.exchanges.get_mut(place as usize) {
            counts.unroutable += 1;
        }
    }

    /// Adds the pending counts to the exchanges. Returns how many messages entered queues.
    pub(in crate::publish) fn flush(&mut self) -> u64 {
        let mut routed = std::mem::take(&mut self.routed);
        while let Some(place) = self.changed.pop() {
            let (exchange, counts) = &mut self.exchanges[place as usize];
            routed += counts.routed;
            exchange.count(std::mem::take(counts));
        }
        routed
    }

    /// Forgets the exchanges, of which some may have been deleted.
    pub(in crate::publish) fn clear(&mut self) {
        self.routed = self.flush();
        self.exchanges.clear();
    }
}
