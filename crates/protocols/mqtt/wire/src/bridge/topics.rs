//! Which topics a bridge forwards, and what they are called on the other side: the `topic` lines of Mosquitto's
//! bridges.
//!
//! ```text
//! PATTERN [out|in|both [QOS [LOCAL-PREFIX REMOTE-PREFIX]]]
//! ```
//! `""` stands for an empty prefix. As a pattern it stands for one topic, which the prefixes name on both sides.

use std::fmt::{self, Display};
use std::str::FromStr;

use crate::packet::Qos;
use crate::topic;

/// The syntax of a line.
pub const EXPECTED: &str = "PATTERN [out|in|both [QOS [LOCAL-PREFIX REMOTE-PREFIX]]]";

/// Where messages go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// To the other broker.
    Out,
    /// From the other broker.
    In,
    /// Both ways.
    Both,
}

impl Direction {
    const NAMES: [(&str, Self); 3] = [("out", Self::Out), ("in", Self::In), ("both", Self::Both)];

    /// Whether messages go this way, which is not [`Self::Both`].
    fn includes(self, way: Self) -> bool {
        self == way || self == Self::Both
    }
}

/// A line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    pattern: String,
    direction: Direction,
    /// The highest QoS.
    pub qos: Qos,
    /// Of this broker, and of the other one.
    prefixes: [String; 2],
}

/// Why a line is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{expected}, {0}", expected = EXPECTED)]
pub struct LineError(&'static str);

impl FromStr for Line {
    type Err = LineError;

    fn from_str(text: &str) -> Result<Self, LineError> {
        let mut words =
            text.split_whitespace().map(|word| if matches!(word, "\"\"" | "''") { "" } else { word });
        let pattern = words.next().ok_or(LineError("with a pattern"))?;
        let direction = words.next().map_or(Some(Direction::Out), |word| {
            Direction::NAMES.iter().find(|(name, _)| *name == word).map(|(_, direction)| *direction)
        });
        let qos = words.next().map_or(Some(0), |word| word.parse().ok()).and_then(|qos| Qos::read(qos).ok());
        let prefixes = [words.next(), words.next()].map(|prefix| prefix.unwrap_or_default().to_owned());
        let line = Self {
            pattern: pattern.to_owned(),
            direction: direction.ok_or(LineError("with the direction out, in or both"))?,
            qos: qos.ok_or(LineError("with a QoS from 0 to 2"))?,
            prefixes,
        };
        if words.next().is_some() {
            return Err(LineError("and nothing more"));
        }
        let filters = [line.filter(0), line.filter(1)];
        let has_wildcard = |prefix: &String| prefix.contains(['+', '#']);
        let is_bad = |filter: &String| topic::check_filter(filter).is_err();
        if line.prefixes.iter().any(has_wildcard) || filters.iter().any(is_bad) {
            return Err(LineError("which make a topic filter with each prefix"));
        }
        // The other broker's `$` topics may be read, under another local name.
        let written = if line.direction == Direction::In { 1 } else { 2 };
        if filters[..written].iter().any(|filter| filter.starts_with('$')) {
            return Err(LineError("and no topics that are a broker's own"));
        }
        Ok(line)
    }
}

impl Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |text: &str| if text.is_empty() { "''".to_owned() } else { text.to_owned() };
        let direction = Direction::NAMES.iter().find(|(_, direction)| *direction == self.direction);
        let direction = direction.map_or("", |(name, _)| name);
        let [local, remote] = &self.prefixes;
        write!(f, "{} {direction} {}", shown(&self.pattern), self.qos as u8)?;
        if local.is_empty() && remote.is_empty() {
            return Ok(());
        }
        write!(f, " {} {}", shown(local), shown(remote))
    }
}

impl Line {
    fn filter(&self, side: usize) -> String {
        format!("{}{}", self.prefixes[side], self.pattern)
    }
}

/// A line with its topic filters.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    line: Line,
    /// Of this broker, and of the other one.
    filters: [String; 2],
}

/// All lines of a bridge.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Topics(Vec<Entry>);

impl FromIterator<Line> for Topics {
    fn from_iter<I: IntoIterator<Item = Line>>(lines: I) -> Self {
        let entry = |line: Line| Entry { filters: [line.filter(0), line.filter(1)], line };
        Self(lines.into_iter().map(entry).collect())
    }
}

impl Topics {
    /// The lines.
    pub fn lines(&self) -> impl Iterator<Item = &Line> {
        self.0.iter().map(|entry| &entry.line)
    }

    /// Returns the filters to subscribe to at this broker. Of duplicate filters the higher QoS wins.
    pub fn local_filters(&self) -> Vec<(&str, Qos)> {
        self.filters(Direction::Out, 0)
    }

    /// Returns the filters to subscribe to at the other broker.
    pub fn remote_filters(&self) -> Vec<(&str, Qos)> {
        self.filters(Direction::In, 1)
    }

    fn filters(&self, way: Direction, side: usize) -> Vec<(&str, Qos)> {
        let mut filters: Vec<(&str, Qos)> = Vec::new();
        for entry in self.0.iter().filter(|entry| entry.line.direction.includes(way)) {
            let filter = &*entry.filters[side];
            match filters.iter_mut().find(|(known, _)| *known == filter) {
                Some((_, qos)) => *qos = entry.line.qos.max(*qos),
                None => filters.push((filter, entry.line.qos)),
            }
        }
        filters
    }

    /// Writes what a topic of this broker is called at the other one. Returns false when it is not to go there.
    #[inline]
    pub fn to_remote(&self, topic: &str, name: &mut String) -> bool {
        self.rename(Direction::Out, [0, 1], topic, name)
    }

    /// Writes what a topic of the other broker is called at this one. Returns false when it is not to come here.
    #[inline]
    pub fn to_local(&self, topic: &str, name: &mut String) -> bool {
        self.rename(Direction::In, [1, 0], topic, name)
    }

    /// The first line that matches decides.
    fn rename(&self, way: Direction, [from, to]: [usize; 2], topic: &str, name: &mut String) -> bool {
        name.clear();
        let matches = |entry: &&Entry| {
            entry.line.direction.includes(way) && topic::matches(&entry.filters[from], topic)
        };
        let Some(Entry { line, .. }) = self.0.iter().find(matches) else { return false };
        name.push_str(&line.prefixes[to]);
        name.push_str(topic.strip_prefix(&*line.prefixes[from]).unwrap_or(topic));
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn topics(lines: &[&str]) -> Topics {
        lines.iter().map(|line| line.parse::<Line>().unwrap()).collect()
    }

    fn renamed(rename: impl Fn(&mut String) -> bool) -> Option<String> {
        let mut name = "left over".to_owned();
        rename(&mut name).then_some(name)
    }

    #[test]
    fn topics_change_their_prefixes() {
        let all =
            topics(&["a/# out 1 here/ there/", "b in 2", "c/+ both 0 '' x/", "\"\" out 1 one other/name"]);
        let out = |topic| renamed(|name| all.to_remote(topic, name));
        let back = |topic| renamed(|name| all.to_local(topic, name));
        assert_eq!(out("here/a/x/y").as_deref(), Some("there/a/x/y"));
        assert_eq!((out("a/x"), back("there/a/x"), out("b")), (None, None, None));
        assert_eq!(back("b").as_deref(), Some("b"));
        assert_eq!((out("c/1").as_deref(), back("x/c/1").as_deref()), (Some("x/c/1"), Some("c/1")));
        assert_eq!(out("one").as_deref(), Some("other/name"), "an empty pattern renames one topic");
        let at_least_once = Qos::AtLeastOnce;
        let here = [("here/a/#", at_least_once), ("c/+", Qos::AtMostOnce), ("one", at_least_once)];
        assert_eq!(all.local_filters(), here);
        assert_eq!(all.remote_filters(), [("b", Qos::ExactlyOnce), ("x/c/+", Qos::AtMostOnce)]);
    }

    #[test]
    fn higher_qos_of_one_filter_holds() {
        let all = topics(&["a out 1", "a both 2", "a out 0"]);
        assert_eq!(all.local_filters(), [("a", Qos::ExactlyOnce)]);
    }

    #[test]
    fn lines_use_mosquitto_syntax() {
        for (line, shown) in [
            ("#", "# out 0"),
            ("a/+   in", "a/+ in 0"),
            ("a both 2 \"\" b/", "a both 2 '' b/"),
            ("a out 1 '' ''", "a out 1"),
            ("$SYS/broker/uptime in 0 other/ ''", "$SYS/broker/uptime in 0 other/ ''"),
        ] {
            assert_eq!(line.parse::<Line>().unwrap().to_string(), shown);
        }
        for (bad, why) in [
            ("", "with a pattern"),
            ("a up", "direction"),
            ("a in 3", "QoS"),
            ("a in 1 b/ c/ d", "nothing more"),
            ("a#", "topic filter"),
            ("a in 1 +/ c/", "topic filter"),
            ("'' in 1", "topic filter"),
            ("$SYS/# in 1", "broker's own"),
            ("x in 1 $SYS/ ''", "broker's own"),
            ("x out 1 '' $SYS/", "broker's own"),
        ] {
            let refusal = bad.parse::<Line>().unwrap_err().to_string();
            assert!(refusal.contains(why), "{bad}: {refusal}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[ab/+#$' ]{1,12}( (out|in|both))?( [0-3])?( [a+/']{0,3}){0,2}") {
            if let Ok(line) = text.parse::<Line>() {
                prop_assert_eq!(line.to_string().parse::<Line>(), Ok(line));
            }
        }
    }
}
