//! Entry points for `crates/fuzz` to the definitions that nodes share.

use std::hint::black_box;

use posthouse_model::fuzzing::{rewritten, round_trip};
use posthouse_storage::meta::MetaOp;
use posthouse_vhosts::replication::nodes::NodeNumber;

use super::conversions::Conversion;
use super::members::{self, Member};
use super::tables::Tables;
use super::{added_groups, conditions, occupancy, ops, placement};

/// Reads the operations of a change, and a copy of all tables.
pub fn operations(input: &[u8]) {
    rewritten(input, |bytes| Some(ops::encode(&ops::decode(bytes)?)));
    black_box(ops::decode(input).map(|ops| ops.iter().any(conditions::is_condition)));
    black_box(ops::decode(input).map(|ops| ops.iter().find_map(occupancy::read_candidates)));
    rewritten(input, |bytes| Some(Tables::decode(bytes)?.encode()));
}

/// Reads a record about a member, a group, the placement of groups or a queue's conversion.
pub fn system_record(input: &[u8]) {
    round_trip(input, Member::read, |member| match member.put(NodeNumber(1)) {
        MetaOp::Put { value, .. } => value,
        MetaOp::Delete { .. } => Vec::new(),
    });
    black_box((members::number_in(input), placement::read_placement(input)));
    black_box((added_groups::group_in(input), added_groups::read_founders(input)));
    black_box(super::moves::Move::read(br#"["moving","/","q"]"#, input));
    black_box(Conversion::read(br#"["converted","/","q"]"#, input).map(|read| read.predecessors().count()));
}
