//! A hash that is the same on every machine and in every version: which queue a key goes to must survive restarts and
//! upgrades. FNV-1a over the bytes, then the finisher of SplitMix64, because FNV alone leaves the high bits of short
//! keys nearly equal.

use std::hash::Hasher;

use fnv::FnvHasher;

/// Hashes byte strings one after the other; where one ends is part of the hash.
#[derive(Clone, Copy, Debug)]
pub(in crate::topology) struct StableHasher(u64);

impl StableHasher {
    /// A hash of nothing.
    pub(in crate::topology) fn new() -> Self {
        Self(FnvHasher::default().finish())
    }

    /// Adds a byte string.
    pub(in crate::topology) fn add(&mut self, bytes: &[u8]) {
        let mut hasher = FnvHasher::with_key(self.0);
        hasher.write(bytes);
        // No byte of a UTF-8 text is 255.
        hasher.write(&[0xff]);
        self.0 = hasher.finish();
    }

    /// The hash of what was added.
    pub(in crate::topology) fn finish(self) -> u64 {
        mix(self.0)
    }
}

/// The hash of one byte string.
pub(in crate::topology) fn stable_hash(bytes: &[u8]) -> u64 {
    let mut hasher = StableHasher::new();
    hasher.add(bytes);
    hasher.finish()
}

/// Spreads every bit of `value` over all bits; distinct values stay distinct.
#[inline]
pub(in crate::topology) fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// A number below `count`, each equally likely if `random` is any number with equal likelihood.
#[inline]
pub(in crate::topology) fn below(count: usize, random: u64) -> usize {
    ((u128::from(random) * count as u128) >> 64) as usize
}

#[cfg(test)]
mod tests {
    use crate::topology::router::stable_hash::*;

    #[test]
    fn hash_is_stable() {
        assert_eq!(stable_hash(b""), 0x4f2d_b50f_1240_40cd);
        assert_eq!(stable_hash(b"orders.eu"), 0xeb78_ca7c_2d53_0cd7);
    }

    #[test]
    fn strings_do_not_run_together() {
        let of = |parts: &[&[u8]]| {
            let mut hasher = StableHasher::new();
            parts.iter().for_each(|part| hasher.add(part));
            hasher.finish()
        };
        assert_ne!(of(&[b"ab", b"c"]), of(&[b"a", b"bc"]));
        assert_ne!(of(&[b"a"]), of(&[b"a", b""]));
    }

    #[test]
    fn a_number_below_another() {
        assert_eq!((below(3, 0), below(3, u64::MAX / 2), below(3, u64::MAX)), (0, 1, 2));
        assert_eq!(below(1, u64::MAX), 0);
    }
}
