//! Which size of replication group gives a queue the replicas that it asks for.

use posthouse_cluster::size::Size;
use posthouse_model::queue_settings::QueueSettings;

use crate::broker::Broker;

/// The replicas of a queue that asks for no number, in a cluster that has begun after release 0.3.
pub const DEFAULT_REPLICAS: usize = 3;

/// The replicas that a queue asks for. As in RabbitMQ, the larger of the initial size and the target counts. Many tools
/// send an initial size of 1 unless told otherwise, so that asks for nothing.
pub(crate) fn asked_by(settings: &QueueSettings) -> Option<usize> {
    settings.initial_replicas.filter(|replicas| *replicas > 1).max(settings.target_replicas).map(usize::from)
}

/// The replicas that a cluster has to offer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizing {
    pub(crate) nodes: usize,
    /// The replicas of the usual groups; `None` for one on every node.
    pub(crate) usual: Option<usize>,
    /// Whether groups of other sizes can be added, which release 0.3 does not know.
    pub(crate) has_sizes: bool,
}

impl Sizing {
    pub(crate) fn of(broker: &Broker) -> Self {
        match broker.membership() {
            Some(membership) => Self {
                nodes: broker.nodes().names.len().max(1),
                usual: membership.usual_replicas(),
                has_sizes: !broker.may_have_earlier_node(),
            },
            None => Self { nodes: 1, usual: None, has_sizes: false },
        }
    }

    /// The size for a queue with these settings; `None` for the usual one. The usual groups shrink with
    /// `cluster.replicas`, so they take no queue that asks for more than the default.
    pub(crate) fn size_for(self, settings: &QueueSettings) -> Option<Size> {
        let asked = asked_by(settings).filter(|_| self.has_sizes)?;
        let size = Size::at_least(asked);
        (asked > DEFAULT_REPLICAS || !self.serves(None, size)).then_some(size)
    }

    /// Whether a group of this size has the wanted replicas now, and no fewer when nodes are added.
    pub(crate) fn serves(self, size: Option<Size>, wanted: Size) -> bool {
        !self.is_below(size, wanted) && self.replicas(size) == self.replicas(Some(wanted))
    }

    /// Whether a group of this size has fewer replicas than wanted, given enough nodes.
    pub(crate) fn is_below(self, size: Option<Size>, wanted: Size) -> bool {
        self.limit(size) < self.limit(Some(wanted))
    }

    /// Whether a queue with this target must not be in a group of this size. A group of one has to be asked for.
    pub(crate) fn is_too_small(self, size: Option<Size>, target: Option<usize>) -> bool {
        match target {
            Some(target) => self.is_below(size, Size::at_least(target)),
            None => size == Some(Size::One) && self.usual != Some(1),
        }
    }

    /// The replicas that a group of this size has with the present nodes.
    pub(crate) fn replicas(self, size: Option<Size>) -> usize {
        self.limit(size).min(self.nodes)
    }

    fn limit(self, size: Option<Size>) -> usize {
        size.map_or(self.usual, Size::replicas).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_too_small_below_the_target_or_with_one_replica_unasked() {
        let sizing = Sizing { nodes: 5, usual: Some(5), has_sizes: true };
        let check = |size| [None, Some(1), Some(5)].map(|target| sizing.is_too_small(size, target));
        assert_eq!(check(Some(Size::One)), [true, false, true]);
        assert_eq!(check(Some(Size::Three)), [false, false, true]);
        assert_eq!(check(None), [false; 3]);
    }

    #[test]
    fn usual_groups_serve_unless_they_would_have_other_replicas() {
        let cases = [
            ((5, Some(3)), (Some(2), None), None),
            ((5, Some(5)), (Some(1), None), None),
            ((5, Some(3)), (Some(1), Some(1)), Some(Size::One)),
            ((5, Some(3)), (Some(4), Some(1)), Some(Size::Five)),
            ((3, Some(3)), (Some(5), None), Some(Size::Five)),
            ((5, Some(5)), (Some(5), None), Some(Size::Five)),
            ((5, None), (Some(4), None), Some(Size::Five)),
            ((3, None), (Some(3), None), None),
            ((5, None), (Some(3), None), Some(Size::Three)),
            ((9, Some(7)), (None, Some(8)), Some(Size::Everywhere)),
        ];
        for case @ ((nodes, usual), (initial_replicas, target_replicas), size) in cases {
            let settings = QueueSettings { initial_replicas, target_replicas, ..QueueSettings::default() };
            assert_eq!(Sizing { nodes, usual, has_sizes: true }.size_for(&settings), size, "{case:?}");
            assert_eq!(Sizing { nodes, usual, has_sizes: false }.size_for(&settings), None);
        }
    }
}
