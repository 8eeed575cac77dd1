//! Chooses the time of a node from the clocks of all that answer, so that one wrong clock has no effect.
//!
//! Every reading is in nanoseconds ahead of the time that this node goes by so far.

/// Clocks that differ by no more than this agree.
pub const APART_NS: u64 = 2_000_000_000;

/// Two starting nodes whose clocks differ by more wait for a third, because nothing tells which of them is right.
const UNDECIDED_NS: u64 = 30_000_000_000;

/// The readings of one round.
#[derive(Clone, Default, Debug)]
pub struct Readings {
    /// This node's system clock.
    pub own: i64,
    /// The system clocks of other nodes.
    pub others: Vec<i64>,
    /// The time that another node goes by, if it trusts that.
    pub agreed: Option<i64>,
}

impl Readings {
    /// Returns the reading to go by; none if the node must keep its time. `is_trusted` says that an earlier round had
    /// a result, and `is_alone` that no other node votes.
    pub fn choose(&self, is_trusted: bool, is_alone: bool) -> Option<i64> {
        let mut all = [&self.others[..], &[self.own]].concat();
        all.sort_unstable();
        let median = all[(all.len() - 1) / 2];
        match self.others[..] {
            [] => is_alone.then_some(self.own),
            [other] if other.abs_diff(self.own) <= APART_NS => Some(self.own),
            [_] if is_trusted => None,
            [_] if is_alone => Some(self.own),
            [other] => self.agreed.or((other.abs_diff(self.own) <= UNDECIDED_NS).then_some(median)),
            // Its own clock is read without the delays of the network.
            _ if median.abs_diff(self.own) <= APART_NS => Some(self.own),
            _ => Some(median),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const HOUR: i64 = 3600 * SECOND;

    fn readings(own: i64, others: &[i64]) -> Readings {
        Readings { own, others: others.to_vec(), agreed: None }
    }

    #[test]
    fn one_wrong_clock_is_never_chosen() {
        for wrong in [HOUR, -HOUR, i64::MAX, i64::MIN] {
            for is_trusted in [false, true] {
                let choose = |own, others: &[i64]| readings(own, others).choose(is_trusted, false);
                assert_eq!([choose(wrong, &[]), choose(wrong, &[7]), choose(7, &[wrong])], [None; 3]);
                assert_eq!([choose(wrong, &[7, 7]), choose(wrong, &[7, 7, 7])], [Some(7); 2]);
                assert_eq!(choose(7, &[wrong, SECOND]), Some(7));
            }
        }
    }

    #[test]
    fn clocks_that_are_set_together_are_followed() {
        assert_eq!(readings(HOUR, &[HOUR + 1]).choose(true, false), Some(HOUR));
        assert_eq!(readings(0, &[HOUR, HOUR]).choose(true, false), Some(HOUR));
        assert_eq!(readings(HOUR, &[]).choose(true, true), Some(HOUR));
    }

    #[test]
    fn starting_node_takes_the_time_of_a_running_one_or_the_earlier_of_two_close_clocks() {
        assert_eq!(Readings { agreed: Some(7), ..readings(0, &[HOUR]) }.choose(false, false), Some(7));
        assert_eq!(readings(0, &[-9 * SECOND]).choose(false, false), Some(-9 * SECOND));
    }
}
