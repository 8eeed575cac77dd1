//! The topics of a virtual host as the groups of a coordinator see them, and which of them a pattern matches.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_kafka::groups::modern::{Catalog, TopicShape};
use posthouse_model::text::pattern::Pattern;
use posthouse_node::log::Log;

use super::Coordinator;
use crate::partitions::topic_id;

/// The least pause between two readings for each full thousand of partitions. Any declaration of any protocol makes a
/// reading necessary, so this bounds the share of a core that they take.
const PAUSE_PER_THOUSAND: Duration = Duration::from_millis(200);
/// How long one request matches names. A later one continues where it has stopped.
const MATCHING_TIME: Duration = Duration::from_millis(20);
/// The most patterns whose matches are remembered.
const MAX_SEARCHES: usize = 256;

/// What a coordinator has last read of the topics.
#[derive(Default)]
pub(super) struct KnownTopics {
    catalog: Arc<Catalog>,
    /// The epoch of the virtual host at that time, and the end of the pause.
    reading: Option<(u64, Instant)>,
    /// For each pattern, whether it matches the first topics of the catalog.
    searches: HashMap<String, Vec<bool>>,
}

impl Coordinator {
    /// The topics that exist. Unless they must be current, they may be slightly older in a large virtual host.
    pub(crate) fn catalog(&self, must_be_current: bool) -> Arc<Catalog> {
        let mut known = self.topics.lock();
        let (epoch, now) = (self.vhost.epoch(), Instant::now());
        if known
            .reading
            .is_none_or(|(read, pause_end)| read != epoch && (must_be_current || now >= pause_end))
        {
            let topics = self.read_topics();
            let partitions: u32 = topics.values().map(|shape| shape.partitions.unsigned_abs()).sum();
            known.reading = Some((epoch, now + PAUSE_PER_THOUSAND * (partitions / 1_000)));
            if topics != known.catalog.topics {
                known.searches.clear();
                known.catalog = Arc::new(Catalog { version: known.catalog.version + 1, topics });
            }
        }
        known.catalog.clone()
    }

    fn read_topics(&self) -> BTreeMap<String, TopicShape> {
        let shapes = posthouse_topics::names(&self.vhost).into_iter().filter_map(|name| {
            let logs = Log::partitions(&self.broker, &self.vhost, &name)?;
            let shape = TopicShape { id: topic_id(&name, &logs), partitions: logs.len() as i32 };
            // Without a stream it has no id of its own.
            logs.iter().any(Option::is_some).then(|| (name.to_string(), shape))
        });
        shapes.collect()
    }

    /// The topics whose whole names match a pattern; none if that takes further calls.
    ///
    /// # Errors
    /// What is wrong with the pattern.
    pub(crate) fn topics_matching(&self, text: &str) -> Result<Option<Vec<String>>, String> {
        let KnownTopics { catalog, searches, .. } = &mut *self.topics.lock();
        if searches.get(text).is_none_or(|found| found.len() < catalog.topics.len()) {
            // By itself first, so that it cannot close the group around it.
            let pattern = Pattern::new(text).and_then(|_| Pattern::new(&format!("^(?:{text})$")))?;
            if searches.len() >= MAX_SEARCHES {
                searches.retain(|other, _| other == text);
            }
            let (found, start) = (searches.entry(text.to_owned()).or_default(), Instant::now());
            for name in catalog.topics.keys().skip(found.len()) {
                if start.elapsed() > MATCHING_TIME {
                    return Ok(None);
                }
                found.push(pattern.matches(name).map_err(|problem| problem.to_string())?);
            }
        }
        let matching = catalog.topics.keys().zip(&searches[text]).filter(|(_, matches)| **matches);
        Ok(Some(matching.map(|(name, _)| name.clone()).collect()))
    }
}
