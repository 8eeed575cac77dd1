//! Declarations, deletions and limits on which the nodes must agree.

mod conflicts;
mod deleting;
mod late_deletions;
mod leftovers;
mod limits;
mod races;
mod subjects;
mod transient;
mod unchanged_definitions;
mod undecided_queues;
