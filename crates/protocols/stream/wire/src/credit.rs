//! The credit of a subscription.
//!
//! Every message that a filter skips ends a chunk, so several chunks may share one credit. Clients return a credit for
//! each of them. Only the last of these counts, or a slow client would be sent ever more.

use std::collections::VecDeque;

/// How many shared credits are tracked separately. Further ones are added to the last.
const SHARED_MAX: usize = 256;

/// Whether a client with these peer properties can take chunks that share a credit. RabbitMQ's libraries for Go and
/// .NET have room for one chunk per credit, and would read no responses while further chunks wait.
pub fn can_share(properties: &[(&str, &str)]) -> bool {
    !properties.contains(&("product", "RabbitMQ Stream"))
        || !properties.iter().any(|it| matches!(it, ("platform", "Golang" | ".NET")))
}

/// What a subscription may send. It never runs out before the client has a chunk for every credit that it has granted.
#[derive(Debug)]
pub struct Credit {
    available: u32,
    /// For each shared credit, oldest first, the chunks beyond the first that the client has not yet paid for.
    unpaid: VecDeque<u32>,
}

impl Credit {
    /// The credit of a new subscription.
    pub fn new(credits: u16) -> Self {
        Self { available: credits.into(), unpaid: VecDeque::new() }
    }

    /// How many credits can be spent.
    pub fn available(&self) -> u32 {
        self.available
    }

    /// Spends one available credit on so many chunks.
    pub fn spend(&mut self, chunks: u32) {
        self.available -= 1;
        if chunks > 1 {
            let earlier = if self.unpaid.len() == SHARED_MAX { self.unpaid.pop_back() } else { None };
            self.unpaid.push_back(earlier.unwrap_or(0).saturating_add(chunks - 1));
        }
    }

    /// Takes the credits of a Credit frame.
    pub fn grant(&mut self, credits: u16) {
        let mut left = u32::from(credits);
        while let Some(unpaid) = self.unpaid.front_mut() {
            if left <= *unpaid {
                *unpaid -= left;
                return;
            }
            left -= *unpaid + 1;
            self.available = self.available.saturating_add(1);
            self.unpaid.pop_front();
        }
        self.available = self.available.saturating_add(left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_credit_returns_with_its_last_chunk() {
        let mut credit = Credit::new(2);
        credit.spend(3);
        credit.spend(2);
        let available = [1; 6].map(|credits| {
            credit.grant(credits);
            credit.available()
        });
        assert_eq!(available, [0, 0, 1, 1, 2, 3]);
    }

    #[test]
    fn window_is_whole_again_once_every_chunk_is_paid_for() {
        let mut credit = Credit::new(1_000);
        (0..1_000).for_each(|turn| credit.spend(1 + turn % 5));
        assert_eq!(credit.unpaid.len(), SHARED_MAX);
        (0..100).for_each(|_| credit.grant(30));
        assert_eq!((credit.available(), credit.unpaid.len()), (1_000, 0));
    }
}
