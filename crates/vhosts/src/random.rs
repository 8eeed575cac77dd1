//! Random numbers for exchanges that route randomly.

/// A sequence of random numbers, one for each message that is routed randomly. SplitMix64: quick, evenly spread, and
/// not for secrets.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    /// Starts at a random seed.
    pub fn seeded() -> Self {
        let mut seed = [0; 8];
        // The kernel's generator fails only before it is seeded at boot; every sequence is as good as another then.
        let _ = getrandom::fill(&mut seed);
        Self(u64::from_le_bytes(seed))
    }

    /// The next number.
    #[inline]
    pub fn next_number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_differ() {
        let mut random = Random::seeded();
        let mut seen: Vec<u64> = (0..1000).map(|_| random.next_number()).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), 1000);
        assert!(seen[500] > u64::MAX / 4 && seen[500] < u64::MAX / 4 * 3);
    }
}
