//! The interface through which the broker looks up retained messages of MQTT topics.

use std::fmt::Debug;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use serde::Serialize;

/// Limit of topics counted below a row.
pub const COUNTED_MAX: usize = 1_000;

/// A topic with a retained message, or one above such topics.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TopicRow {
    /// The topic.
    pub topic: String,
    /// Bytes of the payload of its message; none when it has no message.
    pub payload_bytes: Option<u32>,
    /// Topics below it that have a message, [`COUNTED_MAX`] at most.
    pub topics: usize,
}

/// Selects the topics to list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Which<'a> {
    /// The first level.
    Top,
    /// The level below this topic.
    Below(&'a str),
    /// Topics with a message that contain this text, or that this filter selects, on any level.
    Matching(&'a str),
}

/// An index of the topics that have a retained message.
pub trait RetainedTopics: Debug + Send + Sync {
    /// The exchange that clients publish to and subscribe at.
    fn exchange(&self) -> &str;

    /// Lists at most `count` topics of a virtual host, starting after the topic `after`.
    fn list(&self, vhost: &VirtualHost, which: Which<'_>, after: Option<&str>, count: usize)
    -> Vec<TopicRow>;

    /// The message of a topic: its queue, and its number there.
    fn find(&self, vhost: &VirtualHost, topic: &str) -> Option<(Arc<QueueHandle>, Seq)>;

    /// Removes the message of a topic. Returns false when it has none.
    fn remove(&self, vhost: &Arc<VirtualHost>, topic: &str) -> bool;
}
