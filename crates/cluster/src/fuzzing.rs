//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use posthouse_model::fuzzing::{key_and_value, round_trip};
use posthouse_storage::wal::{RaftHead, RaftKind};

use crate::consensus::copies::{Offer, decode_need, encode_need};
pub use crate::consensus::messages::fuzz as consensus;
use crate::consuming::{ConsumingFrame, read_progress};
use crate::copying;
use crate::lanes::{LaneFrame, Mark};
use crate::link::Frame;
pub use crate::link::hello::fuzz as hello;
use crate::log::record::{self, Members, Record};
pub use crate::membership::forming::fuzz as forming;
use crate::membership::joining::{self, Request};
pub use crate::membership::node_file::fuzz as node_file;
use crate::peers::conditions::Condition;
use crate::peers::{addresses, reaching};
pub use crate::replicas::recovery::inspection::fuzz as inspection;
pub use crate::replicas::reports::fuzz as report;
use crate::replicas::stored_members;
use crate::shared::leases::Report;
pub use crate::shared::recovery::fuzz as recovery_step;
use crate::shared::{Applied, changes};

/// Reads the input as it arrives on a link, and as the kind and the body of a frame with a right checksum.
pub fn frame(input: &[u8]) {
    let take = |bytes: &[u8]| Frame::take(&mut bytes.into(), u16::MAX.into()).ok().flatten();
    black_box(take(input));
    let &[kind, ref body @ ..] = input else { return };
    let frame = |body: &[u8]| Frame { kind, body: Bytes::copy_from_slice(body), ..Frame::default() };
    if body.len() <= u16::MAX.into() {
        assert_eq!(take(&[&frame(body).header(), body].concat()), Some(frame(body)));
    }
    let whole = |frame: Frame| [frame.body.to_vec(), frame.rest.concat()].concat();
    round_trip(body, |body| LaneFrame::decode(&frame(body)).ok(), |read| whole(read.encode(0)));
    round_trip(body, |body| ConsumingFrame::decode(&frame(body)).ok(), |read| whole(read.encode(0)));
}

/// Reads the requests and answers by which nodes join, and the addresses that they tell each other.
pub fn joining(input: &[u8]) {
    round_trip(input, Request::decode, Request::encode);
    if let Some(reply) = joining::decode_reply(input) {
        assert!(joining::decode_reply(&joining::encode_reply(&reply)).is_some());
    }
    black_box(addresses::decode(input).count());
}

/// Reads a node's condition, the nodes that it reaches, the progress of a stream's reader, and a snapshot's offer.
pub fn answers(input: &[u8]) {
    round_trip(input, Report::decode, Report::encode);
    round_trip(input, Condition::decode, Condition::encode);
    round_trip(input, |bytes| Some(reaching::decode(bytes)), reaching::encode);
    black_box(read_progress(Bytes::copy_from_slice(input)).is_ok());
    round_trip(input, Offer::decode, Offer::encode);
    round_trip(input, decode_need, encode_need);
}

/// Reads a record of a replication group's log, and the group's members.
pub fn log_record(input: &[u8]) {
    for kind in [RaftKind::Entry, RaftKind::State] {
        let read = record::decode(RaftHead { kind, group: 0, index: 1, term: 1 }, input);
        if let Some((common, Record::State(state))) = read {
            let (head, body) = record::encode_state(0, common, state);
            assert_eq!(record::decode(head, &body), read);
        }
    }
    round_trip(input, Members::decode, Members::encode);
    black_box(stored_members::decode(Bytes::copy_from_slice(input)));
}

/// Reads an entry of the log of definitions, and the record of the changes that were applied.
pub fn changes(input: &[u8]) {
    let read = |bytes: &[u8]| changes::decode(Bytes::copy_from_slice(bytes)).filter(|all| !all.is_empty());
    round_trip(input, read, |all| {
        changes::encode(all[0].0, &all.iter().map(|(_, change)| change.clone()).collect::<Vec<_>>())
    });
    round_trip(
        input,
        |bytes| Applied::take(&mut Bytes::copy_from_slice(bytes)),
        |applied| {
            let mut out = BytesMut::new();
            applied.put(&mut out);
            out
        },
    );
}

/// Reads a note about a lane or a copy.
pub fn note(input: &[u8]) {
    let (key, value) = key_and_value(input);
    if let Ok(mark) = Mark::of_note(key, value) {
        let (key, value) = mark.to_note();
        assert_eq!(Mark::of_note(&key, &value).ok(), Some(mark));
    }
    let written = [
        copying::of_note(key, value).map(|(group, last)| copying::to_note(group, last)),
        copying::of_note_fence(key, value).map(|(group, fence)| copying::to_note_fence(group, fence)),
        copying::of_note_anew(key, value).map(|(group, from)| copying::to_note_anew(group, from)),
    ];
    for note in written.into_iter().flatten() {
        assert_eq!((&note.0[..], &note.1[..]), (key, value));
    }
}
