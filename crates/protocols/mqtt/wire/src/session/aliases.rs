//! Topic aliases: numbers that stand for topics on one connection.

use std::collections::HashMap;

use foldhash::quality::RandomState;

use crate::errors::PacketError;
use crate::property::Property;

/// Aliases that the other side has introduced.
#[derive(Debug, Default)]
pub struct ReceivedAliases {
    topics: Vec<Box<str>>,
    max: u16,
}

impl ReceivedAliases {
    /// Allows aliases from 1 to `max`.
    pub fn new(max: u16) -> Self {
        Self { topics: Vec::new(), max }
    }

    /// Returns the topic of a message with an alias, and remembers it when the message names both.
    ///
    /// # Errors
    /// The alias is above the maximum, or stands for nothing yet.
    pub fn resolve(&mut self, alias: u32, topic: &str) -> Result<&str, PacketError> {
        let invalid = PacketError::BadProperty { property: Property::TopicAlias, got: alias };
        if alias == 0 || alias > u32::from(self.max) {
            return Err(invalid);
        }
        let index = alias as usize - 1;
        if !topic.is_empty() {
            if self.topics.len() <= index {
                self.topics.resize(index + 1, "".into());
            }
            self.topics[index] = topic.into();
        }
        self.topics.get(index).map(|known| &**known).filter(|known| !known.is_empty()).ok_or(invalid)
    }
}

/// Aliases for outgoing topics, assigned first come, first served.
#[derive(Debug, Default)]
pub struct SentAliases {
    aliases: HashMap<Box<str>, u16, RandomState>,
    max: u16,
}

impl SentAliases {
    /// Uses aliases from 1 to `max`.
    pub fn new(max: u16) -> Self {
        Self { aliases: HashMap::default(), max }
    }

    /// Returns the alias of a topic, if it gets one, and whether the other side knows it already.
    pub fn find(&mut self, topic: &str) -> Option<(u16, bool)> {
        if self.max == 0 {
            return None;
        }
        if let Some(&alias) = self.aliases.get(topic) {
            return Some((alias, true));
        }
        let next = self.aliases.len() as u16 + 1;
        if next > self.max {
            return None;
        }
        self.aliases.insert(topic.into(), next);
        Some((next, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn received_aliases_stand_for_the_last_topic_named_with_them() {
        let mut aliases = ReceivedAliases::new(2);
        assert!(aliases.resolve(1, "").is_err(), "stands for nothing");
        assert_eq!(aliases.resolve(2, "a"), Ok("a"));
        assert_eq!(aliases.resolve(2, ""), Ok("a"));
        assert_eq!(aliases.resolve(2, "b"), Ok("b"));
        assert_eq!(aliases.resolve(2, ""), Ok("b"));
        assert!(aliases.resolve(1, "").is_err());
        assert!(aliases.resolve(3, "c").is_err(), "MQTT-3.3.2-9");
    }

    #[test]
    fn sent_aliases_are_introduced_once() {
        let mut aliases = SentAliases::new(1);
        assert_eq!(aliases.find("a"), Some((1, false)));
        assert_eq!(aliases.find("a"), Some((1, true)));
        assert_eq!(aliases.find("b"), None, "there are no more");
        assert_eq!(SentAliases::default().find("a"), None);
    }
}
