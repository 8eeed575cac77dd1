//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use posthouse_model::fuzzing::key_and_value;

use crate::notes::{self, Note, Remembered};
use crate::stream::tier::{Index, Object};

/// Reads a queue's note of any kind, which must be written back byte for byte.
pub fn note(input: &[u8]) {
    let (key, value) = key_and_value(input);
    let written = [
        notes::read(key, value).map(|remembered| match remembered {
            Remembered::Offset(name, next) => Note::offset(name, Some(next)),
            Remembered::Publisher(name, id, seq) => Note::publisher(name, id, seq),
        }),
        Note::read_entered(key, value).map(|(name, highest, gaps)| Note::entered(name, highest, &gaps)),
        Note::read_activity(key, value).map(|(name, stamp)| Note::activity(name, stamp)),
        Note::read_producer(key, value).map(|(name, id, seq, before)| Note::producer(name, id, seq, before)),
    ];
    for note in written.into_iter().flatten() {
        assert_eq!((&note.key[..], &note.value[..]), (key, value));
    }
    black_box(Note::read_values(key, value).map(|(_, values)| values.count()));
    if let Some(object) = Object::of_note(key, value) {
        assert_eq!(Object::of_note(key, &object.note().value), Some(object));
    }
}

/// Reads the index of an object, which must be written back byte for byte.
pub fn index(input: &[u8]) {
    assert!(Index::read(input).is_none_or(|index| index.write() == input));
}
