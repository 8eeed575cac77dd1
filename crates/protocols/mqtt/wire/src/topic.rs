//! Topic names and filters.
//!
//! Levels are separated by `/`; in a filter `+` stands for one level and `#` for any number at the end.

use crate::errors::PacketError;

/// The prefix of shared subscriptions.
const SHARED: &str = "$share/";

/// Checks a topic name: not empty, no wildcards and no U+0000 (MQTT-3.3.2-2, MQTT-4.7.3-1, MQTT-4.7.3-2).
///
/// # Errors
/// It is invalid.
#[inline]
pub fn check_name(name: &str) -> Result<(), PacketError> {
    let has_forbidden = || name.bytes().any(|byte| matches!(byte, b'+' | b'#' | 0));
    if name.is_empty() || has_forbidden() { Err(PacketError::BadTopicName) } else { Ok(()) }
}

/// Checks a topic filter: wildcards stand for whole levels, `#` for the last (MQTT-4.7.1-1 and -2).
///
/// # Errors
/// It is invalid.
pub fn check_filter(filter: &str) -> Result<(), PacketError> {
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        let is_last = levels.peek().is_none();
        let has_wildcard = level.contains(['+', '#']);
        if has_wildcard && level != "+" && !(level == "#" && is_last) {
            return Err(PacketError::BadTopicFilter);
        }
    }
    if filter.is_empty() { Err(PacketError::BadTopicFilter) } else { Ok(()) }
}

/// A filter whose messages go to one of several clients each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shared<'a> {
    /// The name that the clients share.
    pub group: &'a str,
    /// The filter.
    pub filter: &'a str,
}

impl<'a> Shared<'a> {
    /// Reads `$share/GROUP/FILTER`; `None` for other filters. The inner filter is not checked.
    ///
    /// # Errors
    /// The group is empty or has a wildcard, or there is no filter (MQTT-4.8.2-1 and -2).
    pub fn read(filter: &'a str) -> Result<Option<Self>, PacketError> {
        let Some(rest) = filter.strip_prefix(SHARED) else { return Ok(None) };
        match rest.split_once('/') {
            Some((group, filter)) if !group.is_empty() && !group.contains(['+', '#']) => {
                Ok(Some(Self { group, filter }))
            }
            _ => Err(PacketError::BadTopicFilter),
        }
    }
}

/// Whether a filter matches a topic name. One that begins with a wildcard matches no name that begins with `$`
/// (MQTT-4.7.2-1).
pub fn matches(filter: &str, name: &str) -> bool {
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = name.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        match levels.next() {
            Some(level) if wanted == "+" || wanted == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_as_the_specification_says() {
        for (filter, matching, others) in [
            (
                "sport/tennis/player1/#",
                &["sport/tennis/player1", "sport/tennis/player1/ranking", "sport/tennis/player1/a/b"][..],
                &["sport/tennis", "sport/tennis/player10"][..],
            ),
            ("sport/#", &["sport", "sport/"], &["sports", "/sport"]),
            ("#", &["a", "/", "a/b"], &["$SYS/x"]),
            ("sport/tennis/+", &["sport/tennis/a", "sport/tennis/"], &["sport/tennis", "sport/tennis/a/b"]),
            ("+/+", &["/finance", "a/b"], &["a", "$SYS/x", "a/b/c"]),
            ("/+", &["/finance", "/"], &["finance"]),
            ("+", &["finance", ""], &["/finance", "$SYS"]),
            ("$SYS/#", &["$SYS/x", "$SYS"], &["SYS/x"]),
            ("$SYS/monitor/+", &["$SYS/monitor/Clients"], &["$SYS/monitor"]),
            ("a/b", &["a/b"], &["A/b", "a.b", "a"]),
        ] {
            check_filter(filter).unwrap();
            for name in matching {
                assert!(matches(filter, name), "{filter} {name}");
            }
            for name in others {
                assert!(!matches(filter, name), "{filter} {name}");
            }
        }
    }

    #[test]
    fn misplaced_wildcards_are_refused() {
        for bad in ["", "sport/tennis#", "sport/#/ranking", "sport+", "+a/b", "##", "a/+#"] {
            assert_eq!(check_filter(bad), Err(PacketError::BadTopicFilter), "{bad}");
        }
        for bad in ["", "a/+", "#", "a+b", "a\0"] {
            assert_eq!(check_name(bad), Err(PacketError::BadTopicName), "{bad}");
        }
        assert_eq!(check_name("/"), Ok(()));
    }

    #[test]
    fn shared_filters_have_a_group() {
        let shared = Shared { group: "g", filter: "a/+" };
        assert_eq!(Shared::read("$share/g/a/+"), Ok(Some(shared)));
        assert_eq!(Shared::read("$share/g//a"), Ok(Some(Shared { filter: "/a", ..shared })));
        assert_eq!(Shared::read("$shared/g/a"), Ok(None));
        for bad in ["$share/", "$share/g", "$share//a", "$share/+/a", "$share/a#/b"] {
            assert!(Shared::read(bad).is_err(), "{bad}");
        }
    }
}
