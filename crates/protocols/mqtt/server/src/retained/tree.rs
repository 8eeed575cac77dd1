//! Topics with a retained message as a tree, for operators. A level is found without looking at all that is below it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::ids::Seq;
use posthouse_mqtt::topic;
use posthouse_node::broker::retained_topics::{COUNTED_MAX, RetainedTopics, TopicRow, Which};
use posthouse_node::session::client::Client;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::Mqtt;
use crate::retained::{Kept, Retained};

/// The character after `/`: topics from `a/` to `a0` are those below `a`.
const AFTER_SLASH: char = '0';

/// Topics compared per hold of the lock, which blocks the storing of retained messages.
const COMPARED_MAX: usize = 10_000;

/// How long an operator waits until a deletion is replicated.
const CLEARING_TIME: Duration = Duration::from_secs(10);

type Topics = BTreeMap<Box<str>, Kept>;

impl RetainedTopics for Mqtt {
    fn exchange(&self) -> &str {
        &self.settings.exchange
    }

    fn list(
        &self,
        vhost: &VirtualHost,
        which: Which<'_>,
        after: Option<&str>,
        count: usize,
    ) -> Vec<TopicRow> {
        let topics = self.retained.of(vhost.name());
        Retained::catch_up(&self.broker, vhost, &topics);
        match which {
            Which::Top => level(&Retained::lock(&topics).kept, "", after, count),
            Which::Below(topic) => level(&Retained::lock(&topics).kept, &format!("{topic}/"), after, count),
            Which::Matching(text) => {
                let (mut rows, mut next) = (Vec::new(), after.map(str::to_owned));
                loop {
                    let portion = Retained::lock(&topics);
                    next = search(&portion.kept, text, next.as_deref(), count, &mut rows);
                    if next.is_none() {
                        return rows;
                    }
                }
            }
        }
    }

    fn find(&self, vhost: &VirtualHost, topic: &str) -> Option<(Arc<QueueHandle>, Seq)> {
        let topics = self.retained.of(vhost.name());
        Retained::catch_up(&self.broker, vhost, &topics);
        let topics = Retained::lock(&topics);
        Some((topics.queue.clone()?, topics.kept.get(topic)?.number))
    }

    fn remove(&self, vhost: &Arc<VirtualHost>, topic: &str) -> bool {
        let topics = self.retained.of(vhost.name());
        Retained::catch_up(&self.broker, vhost, &topics);
        let mut topics = Retained::lock(&topics);
        let exists = topics.kept.contains_key(topic);
        let client = Client::operator(self.broker.clone(), vhost.clone());
        match self.broker.is_in_cluster() {
            true if exists => {
                let needs = topics.clear(&client, &self.settings.exchange, topic);
                drop(topics);
                let cleared = self.broker.until_passed(client.waker(), needs);
                // Without a majority the tombstone takes effect later.
                let _ = Handle::current().block_on(timeout(CLEARING_TIME, cleared));
            }
            _ => topics.remove(&client, topic),
        }
        exists
    }
}

/// Lists the topics that begin with `prefix`, truncated to the next level, starting after `after`.
fn level(topics: &Topics, prefix: &str, after: Option<&str>, count: usize) -> Vec<TopicRow> {
    let below = |topic: &str| (format!("{topic}/"), format!("{topic}{AFTER_SLASH}"));
    let mut next = match after {
        None => Bound::Included(prefix.to_owned()),
        Some(after) if topics.contains_key(after) => Bound::Excluded(after.to_owned()),
        Some(after) => Bound::Included(below(after).1),
    };
    let mut rows = Vec::new();
    while rows.len() < count {
        let range = (next.as_ref().map(String::as_str), Bound::Unbounded);
        let found = topics.range::<str, _>(range).next().filter(|(topic, _)| topic.starts_with(prefix));
        let Some((found, kept)) = found else { break };
        let end = found[prefix.len()..].find('/').map(|length| prefix.len() + length);
        let topic = &found[..end.unwrap_or(found.len())];
        let (first, last) = below(topic);
        // A topic with its own message sorts before its children, though not always directly before.
        if end.is_none() || !topics.contains_key(topic) {
            let range = (Bound::Included(&*first), Bound::Excluded(&*last));
            let counted = topics.range::<str, _>(range).take(COUNTED_MAX).count();
            let payload_bytes = end.is_none().then_some(kept.payload_bytes);
            rows.push(TopicRow { topic: topic.to_owned(), payload_bytes, topics: counted });
        }
        next = if end.is_none() { Bound::Excluded(topic.to_owned()) } else { Bound::Included(last) };
    }
    rows
}

/// Adds topics that contain a text, or that it selects if it is a filter, until there are `count`. Returns the last
/// topic that was compared if there are more to compare.
fn search(
    topics: &Topics,
    text: &str,
    after: Option<&str>,
    count: usize,
    rows: &mut Vec<TopicRow>,
) -> Option<String> {
    let is_filter = text.contains(['+', '#']);
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    for (place, (topic, kept)) in topics.range::<str, _>((from, Bound::Unbounded)).enumerate() {
        let is_found = if is_filter { topic::matches(text, topic) } else { topic.contains(text) };
        if is_found {
            rows.push(TopicRow {
                topic: topic.to_string(),
                payload_bytes: Some(kept.payload_bytes),
                topics: 0,
            });
        }
        if rows.len() >= count {
            return None;
        }
        if place + 1 == COMPARED_MAX {
            return Some(topic.to_string());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(names: &[&str]) -> Topics {
        let kept = |(number, name): (usize, &&str)| {
            ((*name).into(), Kept { number: number as Seq, payload_bytes: 7 })
        };
        names.iter().enumerate().map(kept).collect()
    }

    /// Each topic of a level, whether it has a message, and how many are below it.
    fn shown(rows: &[TopicRow]) -> Vec<(&str, bool, usize)> {
        rows.iter().map(|row| (&*row.topic, row.payload_bytes.is_some(), row.topics)).collect()
    }

    #[test]
    fn levels_are_shown_one_at_a_time() {
        let all = topics(&["a", "a b", "a!/x", "a/x", "a/x/y", "a0", "b/x/y", "/a", "/", "c//d"]);
        let expected = [
            ("", false, 2),
            ("a", true, 2),
            ("a b", true, 0),
            ("a!", false, 1),
            ("a0", true, 0),
            ("b", false, 1),
            ("c", false, 1),
        ];
        assert_eq!(shown(&level(&all, "", None, 99)), expected);
        assert_eq!(shown(&level(&all, "/", None, 99)), [("/", true, 0), ("/a", true, 0)]);
        assert_eq!(shown(&level(&all, "a/", None, 99)), [("a/x", true, 1)]);
        assert_eq!(shown(&level(&all, "c/", None, 99)), [("c/", false, 1)]);
        let (mut pages, mut after) = (Vec::new(), None::<String>);
        while let [row] = &level(&all, "", after.as_deref(), 1)[..] {
            pages.push(row.clone());
            after = Some(row.topic.clone());
        }
        assert_eq!(shown(&pages), expected);
    }

    #[test]
    fn topics_are_found_by_text_or_filter_in_batches() {
        let names: Vec<String> = (0..=COMPARED_MAX).map(|number| format!("rooms/{number:06}/temp")).collect();
        let all = topics(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let mut rows = Vec::new();
        let next = search(&all, "10000/", None, 9, &mut rows);
        assert_eq!((next.as_deref(), rows.len()), (Some("rooms/009999/temp"), 0));
        assert_eq!(search(&all, "10000/", next.as_deref(), 9, &mut rows), None);
        assert_eq!(shown(&rows), [("rooms/010000/temp", true, 0)]);
        rows.clear();
        assert_eq!(search(&all, "rooms/+/temp", None, 2, &mut rows), None);
        assert_eq!(rows.len(), 2);
        rows.clear();
        search(&all, "rooms/+", None, 2, &mut rows);
        assert!(rows.is_empty());
    }
}
