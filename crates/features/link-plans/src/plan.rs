//! What a link does. Shovels, federated exchanges and federated queues differ only in these values.

use std::time::Duration;

use posthouse_model::args::streams;
use posthouse_model::field::FieldTable;
use posthouse_model::message::headers::hops::HopFilter;
use posthouse_model::message::props::Properties;
use posthouse_model::name::strip_cr_lf;
use posthouse_queue::topology::ExchangeRecord;
use posthouse_vhosts::vhost::link_parameters::hash;

use super::endpoint::Endpoint;

/// A link that changes is restarted.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// The brokers to consume from, of which any will do.
    pub sources: Vec<Endpoint>,
    /// The brokers to publish to.
    pub destinations: Vec<Endpoint>,
    /// The queue that is consumed. In AMQP 1.0 its name is an address.
    pub queue: LinkQueue,
    /// What fills that queue.
    pub feed: Feed,
    /// Whether that queue is deleted when the link is removed.
    pub owns_queue: bool,
    /// The consumer's tag; empty for the server's choice.
    pub consumer_tag: String,
    /// The consumer's arguments.
    pub consumer_arguments: FieldTable,
    /// What is asked of a source of AMQP 1.0.
    pub interest: Interest,
    /// The messages that may be under way.
    pub prefetch: u16,
    /// Whether the source is acknowledged when a message is sent, not when it is confirmed.
    pub acks_early: bool,
    /// Whether messages move only while the destination queue, which is of this node, has a consumer that waits.
    pub is_on_demand: bool,
    /// Where messages go.
    pub target: Target,
    /// Whether they enter a queue of this broker with their own exchange and key, which its dead letters may need.
    pub keeps_routes: bool,
    /// How they are changed.
    pub stamp: Stamp,
    /// The longest pause between attempts; zero to make only one.
    pub reconnect_delay: Duration,
    /// After how many messages the parameter is deleted.
    pub limit: Limit,
    /// After how long it is deleted.
    pub lifetime: Option<Duration>,
}

/// Which messages of an address a link takes.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Interest {
    /// The name of a subscriber's durable subscription.
    pub subscription: Option<String>,
    /// A JMS selector.
    pub selector: Option<String>,
    /// Whether the messages of its own container are left out.
    pub no_local: bool,
}

/// A queue at one end of a link.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LinkQueue {
    /// Its name.
    pub name: String,
    /// How it is declared if it is missing; none if that is an error.
    pub declaration: Option<Declaration>,
}

/// The properties of a new queue.
#[derive(Clone, PartialEq, Debug)]
pub struct Declaration {
    /// Whether it survives a restart.
    pub durable: bool,
    /// Whether it ends with its last consumer.
    pub auto_delete: bool,
    /// Its arguments.
    pub arguments: FieldTable,
}

impl LinkQueue {
    /// A queue that is durable if the link declares it.
    pub(super) fn durable(name: String, arguments: FieldTable) -> Self {
        Self { name, declaration: Some(Declaration { durable: true, auto_delete: false, arguments }) }
    }
}

/// What fills the queue at the source.
#[derive(Clone, PartialEq, Debug, Default)]
pub enum Feed {
    /// Whatever its owner has bound to it.
    #[default]
    AsItIs,
    /// One binding.
    Binding {
        /// Its source.
        exchange: String,
        /// Its key.
        key: String,
    },
    /// Copies of the bindings of a federated exchange.
    Federated {
        /// The exchange downstream. The one upstream is declared like it if it is missing.
        downstream: ExchangeRecord,
        /// The name of the one upstream.
        upstream: String,
        /// What may come downstream.
        filter: HopFilter,
    },
}

/// Where messages are published.
#[derive(Clone, PartialEq, Debug)]
pub enum Target {
    /// To a queue, which must take each.
    Queue(LinkQueue),
    /// To an exchange with a key. Where one is not given, it is the message's own.
    Exchange(Option<String>, Option<String>),
    /// To an address of AMQP 1.0.
    Address(String),
}

impl Default for Target {
    fn default() -> Self {
        Self::Exchange(None, None)
    }
}

/// How messages are changed on their way.
#[derive(Clone, PartialEq, Debug, Default)]
pub enum Stamp {
    /// Not at all.
    #[default]
    None,
    /// As a shovel's keys say.
    Shovel {
        /// The table for `x-shovelled`, without the URIs.
        forward: Option<FieldTable>,
        /// Whether `x-shovelled-timestamp` is set.
        timestamp: bool,
        /// Properties that replace the message's.
        properties: Option<Box<Properties>>,
    },
    /// As the keys of a destination of AMQP 1.0 say.
    Sections(Box<Additions>),
    /// With a further table in `x-received-from`.
    Hop {
        /// Whether the property `user-id` stays.
        trusts_user_id: bool,
    },
}

/// What a shovel sets in the sections of a message of AMQP 1.0.
#[derive(Clone, PartialEq, Debug)]
pub struct Additions {
    /// Properties, by RabbitMQ's names.
    pub properties: FieldTable,
    /// Application properties.
    pub application_properties: FieldTable,
    /// Message annotations.
    pub annotations: FieldTable,
    /// Whether annotations name the shovel.
    pub forward: bool,
    /// Whether one has the time.
    pub timestamp: bool,
}

/// After how many messages a shovel is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Limit {
    /// It never is.
    #[default]
    Never,
    /// After as many as are ready at its start.
    QueueLength,
    /// After so many.
    Messages(u64),
}

impl Plan {
    /// The endpoints of both ends.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.sources.iter().chain(&self.destinations)
    }

    /// Whether its source speaks AMQP 1.0.
    pub fn reads_amqp10(&self) -> bool {
        self.sources.iter().any(|source| source.amqp10.is_some())
    }

    /// Whether either end does.
    pub fn speaks_amqp10(&self) -> bool {
        self.endpoints().any(|end| end.amqp10.is_some())
    }

    /// Whether its target is the address of an exchange.
    pub fn addresses_exchange(&self) -> bool {
        matches!(&self.target, Target::Address(address) if address.starts_with("/exchanges/"))
    }

    /// Whether its consumer begins at an offset of a stream.
    pub fn reads_stream(&self) -> bool {
        self.consumer_arguments.get(streams::OFFSET).is_some()
    }

    /// Whether it gives its messages further routing keys.
    pub fn adds_keys(&self) -> bool {
        let Stamp::Shovel { properties: Some(properties), .. } = &self.stamp else { return false };
        properties.headers.iter().any(|headers| ["CC", "BCC"].iter().any(|name| headers.get(name).is_some()))
    }

    /// Names a shovel's queues and exchanges as this broker reads them. A running link keeps the given names: its
    /// stored progress depends on them.
    #[must_use]
    pub fn without_line_ends(mut self) -> Self {
        let strip = |name: &mut String| *name = strip_cr_lf(name).into_owned();
        match &mut self.feed {
            Feed::Binding { exchange, .. } => strip(exchange),
            _ => strip(&mut self.queue.name),
        }
        if let Target::Queue(LinkQueue { name, .. }) | Target::Exchange(Some(name), _) = &mut self.target {
            strip(name);
        }
        self
    }

    /// Makes URIs without a host and a virtual host mean this one.
    #[must_use]
    pub fn placed_in(mut self, vhost: &str) -> Self {
        self.sources.iter_mut().chain(&mut self.destinations).for_each(|endpoint| endpoint.place_in(vhost));
        self
    }
}

/// Returns the name of a queue that a link makes. A long one ends with a hash, which leaves room for a suffix.
pub(super) fn queue_name(name: String) -> String {
    const BYTES_MAX: usize = 253;
    if name.len() <= BYTES_MAX {
        return name;
    }
    format!("{} {}", &name[..name.floor_char_boundary(BYTES_MAX - 17)], hash(&name))
}
