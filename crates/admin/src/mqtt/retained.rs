//! Retained messages of MQTT topics, as operators see them: a tree of which one level is shown at a time.

pub use posthouse_node::broker::retained_topics::{COUNTED_MAX, RetainedTopics, TopicRow, Which};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::vhost::VirtualHost;

use crate::AdminError;
use crate::messages::browse::{self, MessageRow};

/// Shows the message of a topic, with at most `body_bytes` of its body.
///
/// # Errors
/// It cannot be read from disk.
pub fn show(
    services: &Services,
    topics: &dyn RetainedTopics,
    (vhost, topic): (&VirtualHost, &str),
    body_bytes: usize,
) -> Result<Option<MessageRow>, AdminError> {
    let Some((queue, number)) = topics.find(vhost, topic) else { return Ok(None) };
    browse::find(services, &queue, number, body_bytes)
}
