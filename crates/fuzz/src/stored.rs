//! What is read from disk or from another node once its checksum has matched.

use std::hint::black_box;

use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_storage::checkpoint::{decode_state, encode_state};
use posthouse_storage::wal::log_format::Group;

use crate::written;

pub(crate) fn records(input: &[u8]) {
    if let Some(chunk) = Chunk::parse(input.to_vec()) {
        assert_eq!(chunk.records().count(), chunk.count() as usize);
        for record in chunk.records() {
            black_box((record.whole_key(), record.hidden_keys().count(), record.body()));
            assert!(chunk.find(record.delta()).is_some());
        }
    }
    if let Some((bitmap, _)) = SeqBitmap::decode(input) {
        assert!(bitmap.count() <= bitmap.len());
        assert_eq!(SeqBitmap::decode(&written(|out| bitmap.encode(out))), Some((bitmap, &[][..])));
    }
    if let Some(state) = decode_state(input) {
        let bytes = written(|out| encode_state(&state, out));
        let again = decode_state(&bytes).expect("a state that was written here");
        assert_eq!(written(|out| encode_state(&again, out)), bytes);
    }
    if let Some(group) = Group::parse(input) {
        black_box(group.records().count());
    }
    black_box(posthouse_storage::meta::read_dump(input));
    black_box(posthouse_admin::backup::feeds::protocol::decode(input));
    posthouse_storage::fuzzing::key_file(input);
}
