//! Finds the name that a misspelt one was probably meant to be.

/// Returns the known name that differs least from `name`, and in how many places.
pub fn nearest<T: AsRef<str>>(name: &str, known: impl Iterator<Item = T>) -> Option<(T, usize)> {
    known
        .map(|known| (edit_distance(name, known.as_ref()), known))
        .min_by_key(|(distance, _)| *distance)
        .map(|(distance, known)| (known, distance))
}

/// Returns the known name that was probably meant by `name`: a third of its letters may differ, or two.
pub fn meant<T: AsRef<str>>(name: &str, known: impl Iterator<Item = T>) -> Option<T> {
    let (known, slips) = nearest(name, known)?;
    (slips <= (name.len() / 3).max(2)).then_some(known)
}

/// Returns whether two names differ in at most so many places. For a few, that is far cheaper than counting all.
pub fn is_within(from: &[u8], to: &[u8], slips: usize) -> bool {
    if from.len().abs_diff(to.len()) > slips {
        return false;
    }
    let Some(at) = from.iter().zip(to).position(|(a, b)| a != b) else { return true };
    slips > 0
        && [(1, 1), (0, 1), (1, 0)].iter().any(|(a, b)| is_within(&from[at + a..], &to[at + b..], slips - 1))
}

/// Levenshtein distance in bytes, of the first 64 only, so that a long name costs little.
fn edit_distance(from: &str, to: &str) -> usize {
    let (from, to) = (&from.as_bytes()[..from.len().min(64)], to.as_bytes());
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.iter().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, b) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances() {
        for (a, b, distance) in
            [("", "abc", 3), ("abc", "abc", 0), ("frame_mx", "frame_max", 1), ("kitten", "sitting", 3)]
        {
            assert_eq!(edit_distance(a, b), distance, "{a} {b}");
            (0..5).for_each(|slips| {
                assert_eq!(is_within(a.as_bytes(), b.as_bytes(), slips), slips >= distance)
            });
        }
        assert_eq!(meant("x-max-lenght", ["x-expires", "x-max-length"].into_iter()), Some("x-max-length"));
        assert_eq!(meant("x-tenant", ["x-expires", "x-max-length"].into_iter()), None);
        assert_eq!(nearest("lst_user", ["list_users", "list_queues"].into_iter()), Some(("list_users", 2)));
    }
}
