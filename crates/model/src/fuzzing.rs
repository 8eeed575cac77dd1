//! What the entry points for `crates/fuzz` share.

use std::fmt::Debug;

/// Checks that what `read` makes of the input is read back the same from what `write` makes of it.
///
/// # Panics
/// It is refused or has changed.
pub fn round_trip<T: PartialEq + Debug, W: AsRef<[u8]>>(
    input: &[u8],
    read: impl Fn(&[u8]) -> Option<T>,
    write: impl Fn(&T) -> W,
) {
    if let Some(value) = read(input) {
        assert_eq!(read(write(&value).as_ref()), Some(value));
    }
}

/// The same for values that cannot be compared: `rewrite` reads one and writes it, and leaves its own output as it is.
///
/// # Panics
/// Its output is refused or changes.
pub fn rewritten<W: AsRef<[u8]> + PartialEq + Debug>(input: &[u8], rewrite: impl Fn(&[u8]) -> Option<W>) {
    if let Some(written) = rewrite(input) {
        assert_eq!(rewrite(written.as_ref()), Some(written));
    }
}

/// Splits an input into a key and a value. Its first byte is the length of the key.
pub fn key_and_value(input: &[u8]) -> (&[u8], &[u8]) {
    let parts = input.split_first().and_then(|(&length, rest)| rest.split_at_checked(length.into()));
    parts.unwrap_or_default()
}
