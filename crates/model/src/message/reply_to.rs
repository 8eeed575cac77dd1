//! Where the replies to a message go.
//!
//! The property `reply_to` is stored in the notation of its publisher. A consumer of another protocol needs it in its
//! own, so the forms of all protocols are read here.

use std::borrow::Cow;

use crate::field::raw_table::RawValue;
use crate::message::props::HeaderView;
use crate::text::percent;

/// The exchange of the topics of STOMP and JMS.
pub const TOPIC_EXCHANGE: &[u8] = b"amq.topic";

/// The annotation by which JMS says what a plain name is: 1 for a topic, 2 and 3 for a temporary queue and topic.
const JMS_KIND: &[u8] = b"x-opt-jms-reply-to";

/// The exchange and the routing key of replies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplyTo<'a> {
    /// Empty for a queue.
    pub exchange: Cow<'a, [u8]>,
    /// The routing key, or the name of the queue.
    pub key: Cow<'a, [u8]>,
}

impl<'a> ReplyTo<'a> {
    /// Reads the property of a message, unless it is absent or empty. Any text of no known form is a queue's name.
    pub fn of(header: HeaderView<'a>) -> Option<Self> {
        let address = header.reply_to().filter(|address| !address.is_empty())?;
        str::from_utf8(address).ok().and_then(Self::of_address).or_else(|| {
            let kind = header.headers().and_then(|headers| headers.get(JMS_KIND));
            let is_topic = matches!(kind, Some(RawValue::I8(1 | 3)));
            Some(Self { exchange: if is_topic { TOPIC_EXCHANGE } else { b"" }.into(), key: address.into() })
        })
    }

    /// Whether it is a queue that ActiveMQ would create for the first reply. A temporary one must not come back.
    pub fn is_made_by_use(&self, header: HeaderView<'_>) -> bool {
        let address = header.reply_to().unwrap_or_default();
        let kind = header.headers().and_then(|headers| headers.get(JMS_KIND));
        self.exchange.is_empty()
            && !self.key.starts_with(b"amq.")
            && !["/amq/queue/", "/reply-queue/", "/temp-"].iter().any(|it| address.starts_with(it.as_bytes()))
            && kind != Some(RawValue::I8(2))
    }

    fn of_address(address: &'a str) -> Option<Self> {
        let after = |prefixes: &[&str]| prefixes.iter().find_map(|prefix| address.strip_prefix(prefix));
        let split = |path: &'a str| path.split_once('/').unwrap_or((path, ""));
        let (exchange, key) = if let Some(queue) = after(&["/queue/", "/amq/queue/", "/reply-queue/"]) {
            (Cow::default(), of_stomp(queue))
        } else if let Some(key) = after(&["/topic/"]) {
            (TOPIC_EXCHANGE.into(), of_stomp(key))
        } else if let Some((exchange, key)) = after(&["/exchange/"]).map(split) {
            (of_stomp(exchange), of_stomp(key))
        } else if let Some((exchange, key)) = after(&["/exchanges/"]).map(split) {
            (percent::decode(exchange).bytes.into(), percent::decode(key).bytes.into())
        } else if let Some(queue) = after(&["queue://"]) {
            (Cow::default(), queue.as_bytes().into())
        } else {
            (TOPIC_EXCHANGE.into(), after(&["topic://"])?.as_bytes().into())
        };
        Some(Self { exchange, key })
    }
}

/// STOMP escapes nothing in a name but slashes.
fn of_stomp(name: &str) -> Cow<'_, [u8]> {
    match name.contains('%') {
        true => name.replace("%2F", "/").replace("%2f", "/").into_bytes().into(),
        false => name.as_bytes().into(),
    }
}
