//! Spreads attempts to connect over time, so that a server's clients do not all come back at once.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Shortens a pause by up to a half, at random.
pub fn with_jitter(pause: Duration) -> Duration {
    let part = RandomState::new().hash_one(0) % 512;
    pause / 1024 * (512 + part as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_spread_over_their_second_half() {
        let shares = [(); 20].map(|()| with_jitter(Duration::from_secs(1)).as_secs_f64());
        assert!(shares.iter().all(|share| (0.499..1.0).contains(share)), "{shares:?}");
        assert!(shares.iter().any(|share| (share - shares[0]).abs() > 0.001));
    }
}
