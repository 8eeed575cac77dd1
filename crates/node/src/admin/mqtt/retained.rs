//! Retained messages of MQTT topics, as operators see them: a tree of which one level is shown at a time.

use crate::admin::AdminError;
use crate::admin::messages::browse::{self, MessageRow};
pub use crate::broker::retained_topics::{COUNTED_MAX, RetainedTopics, TopicRow, Which};
use crate::queue::services::Services;
use crate::vhost::VirtualHost;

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
