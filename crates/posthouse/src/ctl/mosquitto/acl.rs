//! Turns Mosquitto's ACL file into topic permissions.
//!
//! Mosquitto checks each message that it delivers, and Posthouse each subscription. So a filter is permitted if one
//! line permits all of its topics, and no line denies any of them.

use std::collections::BTreeMap;
use std::path::Path;

use posthouse_model::text::{pattern, topic_keys};

use super::{Line, lines, split_word};

/// A level of a key that is not the wildcard for many levels.
const ONE_LEVEL: &str = "[^.#]*";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
    Both,
    Denied,
}

struct Rule {
    access: Access,
    /// The levels of its filter: `+`, `#`, or a pattern.
    levels: Vec<String>,
}

#[derive(Default)]
pub(super) struct Acl {
    /// By user; none for clients without a name.
    of_users: BTreeMap<Option<String>, Vec<Rule>>,
    of_all: Vec<Rule>,
}

impl Acl {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        Self::of_lines(lines(path)?)
    }

    /// Reads the lines of such a file.
    pub(super) fn of_lines(lines: Vec<Line>) -> Result<Self, String> {
        let (mut acl, mut user) = (Self::default(), None);
        for line in lines {
            let rule = |text, has_names| {
                Rule::parse(text, has_names).map_err(|got| format!("{}: {got}", line.place))
            };
            match line.parts() {
                ("user", name) => user = Some(name.to_owned()),
                ("topic", text) => acl.of_users.entry(user.clone()).or_default().push(rule(text, false)?),
                ("pattern", text) => acl.of_all.push(rule(text, true)?),
                (other, _) => {
                    return Err(format!("{}: expected user, topic or pattern, got {other:?}", line.place));
                }
            }
        }
        Ok(acl)
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &str> {
        self.of_users.keys().filter_map(Option::as_deref)
    }

    /// The patterns for writing and for reading of a user, or of clients without a name.
    pub(super) fn patterns(&self, user: Option<&str>) -> [String; 2] {
        let own = self.of_users.get(&user.map(str::to_owned)).into_iter().flatten();
        let applies =
            |rule: &&Rule| user.is_some() || rule.levels.iter().all(|level| !level.contains("{username}"));
        let rules: Vec<&Rule> = own.chain(self.of_all.iter().filter(applies)).collect();
        let join = |of: &[Access], pattern: fn(&[String]) -> String| {
            let chosen = rules.iter().filter(|rule| of.contains(&rule.access));
            chosen.map(|rule| rule.pattern(pattern)).collect::<Vec<_>>().join("|")
        };
        let denied = join(&[Access::Denied], overlapping);
        [Access::Write, Access::Read].map(|access| match join(&[access, Access::Both], within) {
            permitted if permitted.is_empty() => "^$".to_owned(),
            permitted if denied.is_empty() => format!("^(?:{permitted})$"),
            permitted => format!("^(?!(?:{denied})$)(?:{permitted})$"),
        })
    }
}

impl Rule {
    /// Reads `[ACCESS] FILTER`. If it `has_names`, `%u` and `%c` stand for the user and the client identifier.
    fn parse(text: &str, has_names: bool) -> Result<Self, String> {
        let (access, filter) = match split_word(text) {
            (filter, "") => (Access::Both, filter),
            ("read", filter) => (Access::Read, filter),
            ("write", filter) => (Access::Write, filter),
            ("readwrite", filter) => (Access::Both, filter),
            ("deny", filter) => (Access::Denied, filter),
            (other, _) => return Err(format!("expected read, write, readwrite or deny, got {other:?}")),
        };
        posthouse_mqtt::topic::check_filter(filter)
            .map_err(|_| format!("expected a topic filter, got {filter:?}"))?;
        let level = |level: &str| match level {
            "+" | "#" => level.to_owned(),
            _ if has_names => escape(level).replace(r"\%u", "{username}").replace(r"\%c", "{client_id}"),
            _ => escape(level),
        };
        Ok(Self { access, levels: filter.split('/').map(level).collect() })
    }

    /// A wildcard at the beginning of a filter does not stand for the broker's own topics.
    fn pattern(&self, of_levels: fn(&[String]) -> String) -> String {
        let guard = if matches!(&*self.levels[0], "+" | "#") { r"(?!\$)" } else { "" };
        format!("{guard}{}", of_levels(&self.levels))
    }
}

fn escape(level: &str) -> String {
    pattern::escape(&topic_keys::translate(level))
}

/// The pattern of the keys of all topics and filters that lie within a filter.
fn within(levels: &[String]) -> String {
    let part = |(place, level): (usize, &String)| match (place, &**level) {
        (0, "#") => ".*".to_owned(),
        (_, "#") => r"(?:\..*)?".to_owned(),
        (_, level) => {
            format!("{}{}", if place == 0 { "" } else { r"\." }, if level == "+" { ONE_LEVEL } else { level })
        }
    };
    levels.iter().enumerate().map(part).collect()
}

/// The pattern of the keys of all topics and filters that have a topic in common with a filter.
fn overlapping(levels: &[String]) -> String {
    let mut pattern = String::new();
    for (place, level) in levels.iter().enumerate().rev() {
        let dot = if place == 0 { "" } else { r"\." };
        // `a/#` has the topic `a` too.
        let rest = if place + 1 == levels.len() { r"(?:\.#)?" } else { &pattern };
        pattern = match &**level {
            "#" if place == 0 => ".*".to_owned(),
            "#" => r"(?:\..*)?".to_owned(),
            "+" => format!("{dot}(?:#|{ONE_LEVEL}{rest})"),
            level => format!(r"{dot}(?:#|(?:\*|{level}){rest})"),
        };
    }
    pattern
}
