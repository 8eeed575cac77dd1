//! The addresses of sources and targets: RabbitMQ's paths, and the names that JMS, ActiveMQ and Artemis use.

use std::borrow::Cow;

pub use posthouse_model::text::destinations::binding_key;
use posthouse_model::text::percent;

use crate::composites::Symbols;
use crate::fault::Fault;

/// The address of the node that declares and deletes.
pub const MANAGEMENT: &str = "/management";

/// The most bytes of a name or a routing key, after decoding.
const NAME_BYTES_MAX: usize = 255;

/// What an address stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address<'a> {
    /// `/management`
    Management,
    /// `/queues/NAME`, which must exist.
    Queue(Cow<'a, str>),
    /// `/exchanges/NAME/KEY`; the key is empty if it is left out.
    Exchange {
        /// The exchange.
        name: Cow<'a, str>,
        /// The routing key.
        key: Cow<'a, str>,
    },
    /// `NAME` or `queue://NAME`: a durable queue that is made on first use.
    LazyQueue(&'a str),
    /// `topic://NAME`, or `NAME` with the capability: a key of `amq.topic`.
    Topic(&'a str),
    /// `TOPIC::QUEUE`: a durable queue that is made on first use, and subscribes to the topic.
    TopicQueue {
        /// The topic.
        topic: &'a str,
        /// The queue.
        queue: &'a str,
    },
}

/// What a client says that a bare name is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Hint {
    /// Nothing.
    #[default]
    None,
    /// A queue.
    Queue,
    /// A topic.
    Topic,
}

impl Hint {
    /// From the capabilities of a terminus.
    pub fn of_capabilities(capabilities: &Symbols<'_>) -> Self {
        if capabilities.has("topic") || capabilities.has("temporary-topic") {
            Self::Topic
        } else if capabilities.has("queue") || capabilities.has("temporary-queue") {
            Self::Queue
        } else {
            Self::None
        }
    }

    /// From the annotation `x-opt-jms-dest` of a message.
    pub fn of_annotation(destination: Option<u8>) -> Self {
        match destination {
            Some(0 | 2) => Self::Queue,
            Some(1 | 3) => Self::Topic,
            _ => Self::None,
        }
    }
}

impl<'a> Address<'a> {
    /// Reads an address. Nothing is allocated unless it has a percent sign.
    ///
    /// # Errors
    /// It is a path of no known form, or a name in it is empty or longer than 255 bytes.
    pub fn parse(text: &'a str, hint: Hint) -> Result<Self, Fault> {
        let address = match text.strip_prefix('/') {
            Some(path) => Self::of_path(path),
            None => Some(Self::of_name(text, hint)),
        };
        let Some(address) = address else {
            let forms =
                "/queues/NAME, /exchanges/NAME, /exchanges/NAME/KEY or a name without a leading slash";
            return Err(Fault::invalid(format_args!("expected the address {forms}, got '{text:.100}'")));
        };
        address.checked()
    }

    /// Reads a text as a name even if it begins with a slash, as ActiveMQ does.
    ///
    /// # Errors
    /// A name in it is empty or longer than 255 bytes.
    pub fn parse_name(text: &'a str, hint: Hint) -> Result<Self, Fault> {
        Self::of_name(text, hint).checked()
    }

    fn checked(self) -> Result<Self, Fault> {
        let (name, other): (&str, &str) = match &self {
            Self::Management => return Ok(self),
            Self::Queue(name) => (name, ""),
            Self::Exchange { name, key } => (name, key),
            Self::LazyQueue(name) | Self::Topic(name) => (name, ""),
            Self::TopicQueue { topic, queue } => (queue, topic),
        };
        check_name(name)?;
        check_key(other)?;
        Ok(self)
    }

    fn of_path(path: &'a str) -> Option<Self> {
        let mut segments = path.split('/');
        match [segments.next(), segments.next(), segments.next(), segments.next()] {
            [Some("management"), None, ..] => Some(Self::Management),
            [Some("queues"), Some(name), None, _] => Some(Self::Queue(decode(name)?)),
            [Some("exchanges"), Some(name), key, None] => {
                Some(Self::Exchange { name: decode(name)?, key: decode(key.unwrap_or_default())? })
            }
            _ => None,
        }
    }

    fn of_name(text: &'a str, hint: Hint) -> Self {
        let (name, hint) = match (text.strip_prefix("queue://"), text.strip_prefix("topic://")) {
            (Some(name), _) => (name, Hint::Queue),
            (_, Some(name)) => (name, Hint::Topic),
            _ => (text, hint),
        };
        match (name.split_once("::"), hint) {
            (Some((_, queue)), Hint::Queue) => Self::LazyQueue(queue),
            (Some((topic, queue)), Hint::None) if topic == queue => Self::LazyQueue(queue),
            (Some((topic, queue)), _) => Self::TopicQueue { topic, queue },
            (None, Hint::Topic) => Self::Topic(name),
            (None, _) => Self::LazyQueue(name),
        }
    }
}

/// Whether an address begins with a slash, but not like one of RabbitMQ's paths.
pub fn is_unknown_path(text: &str) -> bool {
    text.starts_with('/')
        && text != MANAGEMENT
        && !["/queues/", "/exchanges/"].iter().any(|start| text.starts_with(start))
}

/// Refuses the name of a queue or an exchange that is empty, too long, or has a line end.
pub fn check_name(name: &str) -> Result<(), Fault> {
    if name.is_empty() || name.contains(['\r', '\n']) {
        return Err(Fault::invalid(format_args!("expected a name of one line, got {name:.100?}")));
    }
    check_key(name)
}

/// Refuses a routing key that is too long.
pub fn check_key(key: &str) -> Result<(), Fault> {
    match key.len() {
        0..=NAME_BYTES_MAX => Ok(()),
        bytes => Err(Fault::invalid(format_args!(
            "expected a name of at most {NAME_BYTES_MAX} bytes, got {bytes}"
        ))),
    }
}

/// The address of a queue.
pub fn of_queue(name: &str) -> String {
    format!("/queues/{}", encode(name))
}

/// Percent-encodes all but the unreserved characters of a URI.
pub fn encode(text: &str) -> String {
    percent::encode(text.as_bytes())
}

/// Reverses percent-encoding. `None` if an escape is incomplete, or the result is not UTF-8.
pub fn decode(text: &str) -> Option<Cow<'_, str>> {
    if !text.contains('%') {
        return Some(text.into());
    }
    let (mut bytes, mut decoded) = (text.bytes(), Vec::with_capacity(text.len()));
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        decoded.push(if byte == b'%' { (digit()? * 16 + digit()?) as u8 } else { byte });
    }
    String::from_utf8(decoded).ok().map(Cow::Owned)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_dialect_names_its_node() {
        let exchange =
            |name: &'static str, key: &'static str| Address::Exchange { name: name.into(), key: key.into() };
        for (text, hint, expected) in [
            ("/management", Hint::None, Address::Management),
            ("/queues/a%2Fb+c", Hint::Topic, Address::Queue("a/b+c".into())),
            ("/exchanges/x", Hint::None, exchange("x", "")),
            ("/exchanges/x/k%20%C3%A4", Hint::None, exchange("x", "k \u{e4}")),
            ("orders/new", Hint::None, Address::LazyQueue("orders/new")),
            ("prices", Hint::Topic, Address::Topic("prices")),
            ("topic://prices", Hint::Queue, Address::Topic("prices")),
            ("queue://orders", Hint::Topic, Address::LazyQueue("orders")),
            ("a::a", Hint::None, Address::LazyQueue("a")),
            ("a::b", Hint::Queue, Address::LazyQueue("b")),
            ("a::b", Hint::None, Address::TopicQueue { topic: "a", queue: "b" }),
        ] {
            assert_eq!(Address::parse(text, hint), Ok(expected));
        }
    }

    #[test]
    fn malformed_addresses_are_invalid_fields() {
        let long = format!("/exchanges/x/{}", "k".repeat(256));
        for text in
            ["", "/", "/queue/q", "/queues/", "/queues/a/b", "/queues/%4", "/queues/%ff", "a::", "a\n", &long]
        {
            assert_eq!(
                Address::parse(text, Hint::None).unwrap_err().condition,
                "amqp:invalid-field",
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn the_address_of_a_queue_names_it(name in "[^\r\n]{1,60}") {
            let address = of_queue(&name);
            prop_assert_eq!(Address::parse(&address, Hint::None), Ok(Address::Queue(name.into())));
        }
    }
}
