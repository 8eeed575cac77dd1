//! The order in which people expect names: `clicks-2` before `clicks-10`.

use std::cmp::Ordering;

/// Compares runs of digits by their value, and all else by bytes. Only equal texts compare as equal.
pub fn compare(a: &str, b: &str) -> Ordering {
    parts(a).cmp(parts(b)).then_with(|| a.cmp(b))
}

/// Splits a text into numbers and other bytes. A number sorts by its length first, so it may have any length.
fn parts(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()).map(|part| {
        let significant = &part[part.iter().take_while(|byte| **byte == b'0').count()..];
        (if part[0].is_ascii_digit() { b'0' } else { part[0] }, significant.len(), significant)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_sort_by_value() {
        let names =
            ["", "9", "10", "a", "a-0", "a-02", "a-2", "a-2b", "a-10", "a-99999999999999999999999", "a-b"];
        for (i, a) in names.iter().enumerate() {
            for (j, b) in names.iter().enumerate() {
                assert_eq!(super::compare(a, b), i.cmp(&j), "{a} and {b}");
            }
        }
    }
}
