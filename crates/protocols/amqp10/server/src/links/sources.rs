//! Attaching a link on which the broker sends. Its steps, each of which may be left out or wait: end a subscription
//! whose topic or selector has changed, declare the queue, bind it, and consume. The members of a composite source take
//! them one after the other.

use posthouse_amqp10::address::{self, Address, Hint};
use posthouse_amqp10::composites::performatives::{Attach, SETTLED, UNSETTLED};
use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::composites::{Symbol, Symbols, Text};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::filters::{Filters, Rules};
use posthouse_amqp10::tables;
use posthouse_model::args::selection::{BROWSE, DISCARDS, OF_SUBSCRIPTION, SELECTOR, Selection};
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::Return;
use posthouse_model::text::destinations::Composite;
use posthouse_node::cluster::features::Feature;
use posthouse_node::log::TOPIC_MESSAGE_BYTES_MAX;
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::{Others, Subscription};
use posthouse_node::session::defining::Request;
use posthouse_node::session::made_by_use::topic_binding;
use posthouse_node::session::permissions::{Operation, ReadableQueue};
use posthouse_queue::topology::BindingRecord;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::queue::role::QueueRole;

use super::returns::Returns;
use super::subscriptions::{
    changes_selector, first_key, named_queue, private_queue, queue_name, stored_keys, temporary_topic,
};
use super::{Attaching, Lifetime, Link, Member, Outbound, Replies};
use crate::connection::Connection;
use crate::outgoing::Credit;
use crate::publish::CONTAINER_HEADER;
use crate::route::{TOPIC_EXCHANGE, lazy_queue, read_composite, read_member};

const OUTCOMES: [&str; 4] =
    ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];

/// The properties of a link that are arguments of its consumer.
const ARGUMENTS: [(&str, &str); 2] =
    [("rabbitmq:priority", "x-priority"), ("rabbitmq:consumer-timeout", "x-consumer-timeout")];

/// The most bytes that a conversion adds to a message's body, as far as a receiver's limit is concerned.
const OVERHEAD_BYTES: u64 = 1 << 20;

/// What a source is.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Kind {
    #[default]
    Queue,
    /// A queue that is made for the link, and whose address the client gets.
    Temporary,
    /// The same for direct replies, which needs no permissions.
    Replies,
    /// A subscription, whose queue has only this topic's messages.
    Subscription,
    Management,
}

/// How a source gets its consumer.
#[derive(Default)]
struct Plan {
    kind: Kind,
    /// Empty until the broker has chosen it.
    queue: String,
    declaration: Option<Request>,
    topic: Option<String>,
    is_exclusive: bool,
    arguments: FieldTable,
    /// The address to answer with, if it is not the client's.
    address: Option<String>,
    lifetime: Lifetime,
    /// How many deliveries may be unsettled; 0 leaves that to the credit.
    prefetch: u16,
    /// The plan of the next member of a composite source.
    next: Option<Box<Plan>>,
}

impl Plan {
    fn read(attach: &Attach<'_>, client: &Client, container: &str) -> Result<Self, Fault> {
        let Some(source) = &attach.source else { return Self::resume(attach, client, container) };
        let hint = Hint::of_capabilities(&source.capabilities);
        let made = (source.dynamic && hint == Hint::Topic).then(|| temporary_topic(client));
        let address = made.as_deref().or(source.address.filter(|_| !source.dynamic).map(|it| it.0));
        let read = |address| Self::of_member(attach, source, address, client, container);
        let composite = address.map(|address| read_composite(client, address, hint)).transpose()?;
        let Some(Composite { members, options }) = composite.flatten() else {
            let plan = read(address)?;
            return Ok(Self { address: made, ..plan });
        };
        let mut first = None;
        for member in members.iter().rev() {
            let mut plan = read(Some(member))?;
            if plan.kind == Kind::Subscription && !plan.queue.is_empty() && members.len() > 1 {
                return Err(Fault::unsupported(
                    "a composite destination cannot have a durable or shared subscription",
                ));
            }
            options.add_to(&mut plan.arguments);
            first = Some(Self { prefetch: options.prefetch.unwrap_or(0), next: first.map(Box::new), ..plan });
        }
        first.ok_or_else(|| Fault::invalid("expected a source with an address"))
    }

    fn of_member(
        attach: &Attach<'_>,
        source: &Source<'_>,
        address: Option<&str>,
        client: &Client,
        container: &str,
    ) -> Result<Self, Fault> {
        let hint = Hint::of_capabilities(&source.capabilities);
        let queue = |name: &str, declaration| Self { queue: name.to_owned(), declaration, ..Self::default() };
        let plan = match address.map(|address| read_member(client, address, hint)).transpose()? {
            None if !source.dynamic => return Err(Fault::invalid("expected a source with an address")),
            None if source.capabilities.has("rabbitmq:volatile-queue") => {
                Self { kind: Kind::Replies, ..Self::default() }
            }
            None => Self { kind: Kind::Temporary, ..queue("", Some(private_queue())) },
            Some(Address::Management) => Self { kind: Kind::Management, ..Self::default() },
            Some(Address::Queue(name)) => queue(&name, None),
            Some(Address::LazyQueue(name)) => Self {
                topic: client.unbound_virtual_topic(name).map(String::from),
                ..queue(name, Some(lazy_queue(name)))
            },
            Some(Address::TopicQueue { topic, queue: name }) => {
                Self { topic: Some(topic.to_owned()), ..queue(name, Some(lazy_queue(name))) }
            }
            Some(Address::Topic(topic)) => Self::subscribe(attach.name.0, source, topic, container)?,
            Some(Address::Exchange { .. }) => {
                return Err(Fault::invalid("expected a queue or a topic as the source, got an exchange"));
            }
        };
        plan.with_arguments(attach, source, client, container)
    }

    fn subscribe(link: &str, source: &Source<'_>, topic: &str, container: &str) -> Result<Self, Fault> {
        let (is_durable, is_shared) = (source.is_lasting(), source.capabilities.has("shared"));
        let plan = Self { kind: Kind::Subscription, topic: Some(topic.to_owned()), ..Self::default() };
        address::check_key(&address::binding_key(topic))?;
        if !is_durable && !is_shared {
            return Ok(Self { declaration: Some(private_queue()), ..plan });
        }
        // The links of one shared subscription differ after a bar.
        let name = link.split_once('|').filter(|_| is_shared).map_or(link, |(name, _)| name);
        let queue =
            queue_name(is_durable, Some(container).filter(|_| !source.capabilities.has("global")), name);
        address::check_name(&queue)?;
        let lifetime = if is_durable { Lifetime::UntilClosed(queue.clone()) } else { Lifetime::Independent };
        let declaration = Some(named_queue(queue.clone(), is_durable, topic));
        Ok(Self { queue, declaration, is_exclusive: !is_shared, lifetime, ..plan })
    }

    /// A link without a source asks for the durable subscription of its name. So JMS clients unsubscribe.
    fn resume(attach: &Attach<'_>, client: &Client, container: &str) -> Result<Self, Fault> {
        let (name, suffix) = attach.name.0.split_once('|').unwrap_or((attach.name.0, ""));
        let is_global = suffix.starts_with("global") || attach.desired_capabilities.has("global");
        let queue = queue_name(true, Some(container).filter(|_| !is_global), name);
        address::check_name(&queue)?;
        let address = stored_keys(client, &queue).first().map(|key| key.to_string());
        let lifetime = Lifetime::UntilClosed(queue.clone());
        Ok(Self { kind: Kind::Subscription, queue, address, lifetime, ..Self::default() })
    }

    /// The binding for a topic. Only a named subscription needs its selector there: others are never without consumer.
    fn binding(&self, topic: &str, client: &Client) -> BindingRecord {
        match self.kind == Kind::Subscription && QueueRole::of(&self.queue).is_subscription() {
            true => client.with_selector(topic_binding(&self.queue, topic), &self.arguments),
            false => topic_binding(&self.queue, topic),
        }
    }

    /// Whether it is for a subscription that exists with another topic or selector, or with no topic.
    fn changes_topic(&self, client: &Client) -> bool {
        let Some(topic) = self.topic.as_ref().filter(|_| self.kind == Kind::Subscription) else {
            return false;
        };
        let exists =
            QueueRole::of(&self.queue).is_subscription() && client.vhost.find_queue(&self.queue).is_some();
        let (key, stored) = (address::binding_key(topic), stored_keys(client, &self.queue));
        if stored.is_empty() {
            return exists
                && client
                    .check_same_topic(&topic_binding(&self.queue, topic), &FieldTable::default())
                    .is_err();
        }
        exists
            && (stored.iter().all(|stored| **stored != *key)
                || changes_selector(client, &self.binding(topic, client)))
    }

    /// Reads the filters of a source. A subscription keeps the rules by which it was made, because another selector
    /// would delete its messages.
    fn filters(&self, source: &Source<'_>, client: &Client, container: &str) -> Result<Filters, Fault> {
        let read = |rules| {
            let mut filters = Filters::read(source.filter, rules)?;
            if filters.no_local {
                filters.exclude(CONTAINER_HEADER, container);
            }
            Ok::<_, Fault>(filters)
        };
        let (amqp, jms) = (read(Rules::Amqp)?, read(Rules::Jms)?);
        let topic = self.topic.as_ref().filter(|_| amqp.conditions != jms.conditions);
        let stored = topic.map(|topic| client.variants_of(&topic_binding(&self.queue, topic)));
        let is_stored = |filters: &Filters| {
            let selector = filters.selector().map(|text| FieldValue::string(&text));
            stored.iter().flatten().any(|binding| binding.arguments.get(OF_SUBSCRIPTION) == selector.as_ref())
        };
        let prefers_amqp = !client.broker.settings().defaults.filters_as_jms
            && client.broker.features().all_have(Feature::SqlFilters);
        Ok(if is_stored(&amqp) || prefers_amqp && !is_stored(&jms) { amqp } else { jms })
    }

    fn with_arguments(
        self,
        attach: &Attach<'_>,
        source: &Source<'_>,
        client: &Client,
        container: &str,
    ) -> Result<Self, Fault> {
        let (filters, is_subscription) =
            (self.filters(source, client, container)?, self.kind == Kind::Subscription);
        if filters.no_local && !is_subscription {
            return Err(Fault::unsupported("the no-local filter is supported for topics only"));
        }
        let (selector, mut arguments) = (filters.selector(), filters.arguments);
        let is_stream = client.vhost.find_queue(&self.queue).is_some_and(|queue| queue.is_stream);
        let mut add = |name: &str, value| arguments.0.push((name.to_owned(), value));
        if is_subscription && selector.is_some() {
            add(DISCARDS, FieldValue::Bool(true));
        } else if !is_subscription && !is_stream && source.is_copying() {
            add(BROWSE, FieldValue::Bool(true));
        }
        selector.into_iter().for_each(|selector| add(SELECTOR, FieldValue::string(&selector)));
        for (property, argument) in ARGUMENTS {
            if let Some(value) = attach.properties.get(property)? {
                add(argument, tables::read_value(value)?);
            }
        }
        // Before anything is declared.
        Selection::parse(&arguments, Resource::queue(client.vhost.name(), &self.queue))?;
        Ok(Self { arguments, ..self })
    }
}

impl Connection {
    pub(super) fn attach_source(&mut self, attaching: Attaching) {
        let plan = match Plan::read(&attaching.request(), &self.client, &self.terms.container) {
            Ok(plan) => plan,
            Err(fault) => return self.refuse(&attaching, &fault),
        };
        let source = attaching.request().source.unwrap_or_default();
        self.marks_messages |=
            Filters::read(source.filter, Rules::Amqp).is_ok_and(|filters| filters.no_local);
        self.attach_member(attaching, plan);
    }

    fn attach_member(&mut self, attaching: Attaching, mut plan: Plan) {
        match (plan.kind, plan.topic.as_deref().map(address::binding_key)) {
            (Kind::Management, _) => self.attach_replies(&attaching),
            (Kind::Replies, _) => {
                let queue = self.client.declare_reply_queue();
                plan.address = Some(address::of_queue(&queue.definition.name));
                plan.lifetime = Lifetime::OfLink((*queue).clone());
                self.consume(attaching, plan, queue);
            }
            (_, None) => self.declare_source(attaching, plan),
            (_, Some(key)) => {
                let check = move |client: &mut Client| {
                    client.check(Operation::Subscribe { exchange: TOPIC_EXCHANGE, key: &key })
                };
                let rehearsed = check.clone();
                self.when_rehearsed(
                    move |client| drop(rehearsed(client)),
                    move |this| match check(&mut this.client) {
                        Ok(()) => this.renew_subscription(attaching, plan),
                        Err(error) => this.deny(&attaching, "bind_queue", TOPIC_EXCHANGE, error),
                    },
                );
            }
        }
    }

    /// A named subscription whose topic or selector has changed begins afresh, unless it has consumers.
    fn renew_subscription(&mut self, attaching: Attaching, plan: Plan) {
        if !plan.changes_topic(&self.client) {
            return self.declare_source(attaching, plan);
        }
        // Without a former topic, the client has not asked to lose any messages.
        let if_empty = stored_keys(&self.client, &plan.queue).is_empty();
        self.unsubscribe(plan.queue.clone(), if_empty, |this, outcome| match outcome {
            Ok(_) => this.declare_source(attaching, plan),
            Err(error) => this.refuse(&attaching, &error.into()),
        });
    }

    fn declare_source(&mut self, attaching: Attaching, mut plan: Plan) {
        let Some(declaration) = plan.declaration.take() else { return self.bind_source(attaching, plan) };
        self.define(declaration, |this, defined| match defined {
            Ok(defined) => {
                if let Some(declared) = defined.queue.filter(|_| plan.queue.is_empty()) {
                    plan.queue = declared.queue.definition.name.to_string();
                    plan.lifetime = Lifetime::OfLink(declared.queue);
                }
                if plan.kind == Kind::Temporary {
                    plan.address = Some(address::of_queue(&plan.queue));
                }
                this.bind_source(attaching, plan);
            }
            Err(error) => this.give_up(&attaching, plan, "declare_queue", error),
        });
    }

    fn bind_source(&mut self, attaching: Attaching, plan: Plan) {
        let Some(topic) = &plan.topic else { return self.find_source(attaching, plan) };
        let binding = plan.binding(topic, &self.client);
        let made_for = first_key(&self.client, &plan.queue);
        if plan.changes_topic(&self.client) {
            return self.refuse_topic(&attaching, &plan);
        }
        let request = Request::Binding { binding: binding.clone(), nowait: false };
        self.define(request, move |this, defined| match defined {
            // Another client has begun the subscription afresh meanwhile, and must not get this topic.
            Ok(_)
                if first_key(&this.client, &plan.queue)
                    .is_some_and(|key| key != binding.routing_key && Some(key) != made_for) =>
            {
                // Only the default exchange refuses that.
                let _ = this.client.vhost.unbind(this.client.broker.store(), binding);
                this.refuse_topic(&attaching, &plan);
            }
            Ok(_) => this.find_source(attaching, plan),
            Err(error) => this.give_up(&attaching, plan, "bind_queue", error),
        });
    }

    fn find_source(&mut self, attaching: Attaching, plan: Plan) {
        let name = plan.queue.clone();
        let checks = move |client: &mut Client| client.rehearse(Operation::Consume(&name));
        self.when_rehearsed(checks, |this| match this.client.queue_to_consume(&plan.queue) {
            Ok(queue) => this.consume(attaching, plan, queue),
            Err(error) => this.give_up(&attaching, plan, "consume", error),
        });
    }

    fn refuse_topic(&mut self, attaching: &Attaching, plan: &Plan) {
        let queue = Resource::queue(self.client.vhost.name(), &plan.queue).into();
        self.refuse(attaching, &BrokerError::SubscriptionInUse(queue).into());
    }

    fn give_up(&mut self, attaching: &Attaching, plan: Plan, action: &str, error: BrokerError) {
        self.freeing_names(|this| drop(this.end_lifetime(plan.lifetime)));
        self.deny(attaching, action, &plan.queue, error);
    }

    fn consume(&mut self, attaching: Attaching, plan: Plan, queue: ReadableQueue) {
        let (at, request, settings) = (attaching.at, attaching.request(), self.client.broker.settings());
        let Some(session) = self.sessions.get(at.channel) else { return };
        let (limit, largest) =
            (settings.max_consumers_per_channel, settings.max_message_bytes.max(TOPIC_MESSAGE_BYTES_MAX));
        if session.deliveries.consumers() >= limit as usize {
            self.end_lifetime(plan.lifetime);
            return self.refuse(&attaching, &Fault::limit(format!("a session may have {limit} consumers")));
        }
        let mut tag = request.name.0.to_owned();
        while session.deliveries.consumer(&tag).is_some() {
            tag = format!("{tag}|{}", at.handle);
        }
        let is_settled = request.snd_settle_mode == Some(SETTLED);
        let max_message_bytes = request.max_message_size.filter(|max| *max > 0).unwrap_or(u64::MAX);
        // Otherwise the link settles what it has sent: streams need that, and a message that is too large must stay.
        let no_ack = is_settled && !queue.is_stream && max_message_bytes > largest + OVERHEAD_BYTES;
        let others = if plan.is_exclusive { Others::Refused } else { Others::Allowed };
        let returns = Returns::of(request.source.and_then(|it| it.default_outcome).as_ref(), &queue);
        let is_single = !queue.is_stream && queue.lock().setup.settings().single_active_consumer;
        let (tag, arguments) = (tag.into(), plan.arguments.clone());
        let new = Subscription {
            queue,
            tag,
            is_tag_chosen: false,
            no_ack,
            others,
            prefetch: plan.prefetch,
            arguments,
        };
        let (slot, decision) = match self.consuming.subscribe_without_credit(
            &self.client,
            &mut session.deliveries,
            new,
            at.handle,
        ) {
            Ok(subscribed) => subscribed,
            Err(error) => return self.give_up(&attaching, plan, "consume", error),
        };
        // A link that resumes a subscription names no topic, and is told it.
        let topic = plan.topic.as_ref().or(plan.address.as_ref().filter(|_| plan.kind == Kind::Subscription));
        let topic_key = topic.map(|topic| Name::truncated(&address::binding_key(topic)));
        let member =
            Member { slot, topic_key, returns, at_end: Return::Failed, lifetime: plan.lifetime.clone() };
        if let Some(Link::Outbound(link)) = session.links.get(at.handle) {
            link.members.push(member);
            link.is_watching = false;
        } else {
            let link = Outbound {
                members: vec![member],
                credit: Credit::default(),
                is_settled,
                max_message_bytes,
                is_watching: is_single
                    && self.consuming.consumer(slot).is_some_and(|consumer| !consumer.browses),
                told_active: None,
            };
            self.add_link(at, Link::Outbound(Box::new(link)));
        }
        self.await_acceptance(attaching, plan, slot, decision.unwrap_or_else(|| Reply::ready(Ok(()))));
    }

    fn await_acceptance(
        &mut self,
        attaching: Attaching,
        mut plan: Plan,
        slot: u32,
        decision: Reply<Result<(), BrokerError>>,
    ) {
        self.after(decision, move |this, decision| {
            let Self { consuming, client, .. } = this;
            let has_ended = consuming.has_ended(client, slot) && !consuming.follow_conversion(client, slot);
            match decision {
                Ok(()) if has_ended => {
                    this.refuse(
                        &attaching,
                        &Fault::new(condition::RESOURCE_DELETED, "the queue was deleted"),
                    );
                }
                Err(error) if has_ended => this.deny(&attaching, "consume", &plan.queue, error),
                // Until it had this consumer, another client could begin it afresh.
                _ if plan.changes_topic(&this.client) => this.refuse_topic(&attaching, &plan),
                _ => match plan.next.take() {
                    Some(next) => this.attach_member(attaching, *next),
                    None => this.accept_source(&attaching, &plan, slot),
                },
            }
        });
    }

    fn accept_source(&mut self, attaching: &Attaching, plan: &Plan, slot: u32) {
        if let Some(topic) = plan.topic.as_ref().filter(|_| plan.kind == Kind::Subscription) {
            self.client.drop_former_selectors(&plan.binding(topic, &self.client));
        }
        let Some(Link::Outbound(link)) = self.sessions.link(attaching.at) else { return };
        let slots = Vec::from_iter(link.members.iter().map(|member| member.slot));
        slots.iter().for_each(|slot| self.consuming.start(&self.client, *slot));
        let Some(consumer) = self.consuming.consumer(slot) else { return };
        let (request, is_stream) = (attaching.request(), consumer.queue.is_stream);
        let asked = request.source.unwrap_or_else(|| Source {
            durable: Some(2),
            expiry_policy: Some(Symbol("never")),
            capabilities: Symbols(vec!["topic"]),
            ..Source::default()
        });
        let is_copying = is_stream || plan.kind == Kind::Subscription || asked.is_copying();
        let source = Source {
            address: plan.address.as_deref().map(Text).or(asked.address),
            distribution_mode: Some(Symbol(if is_copying { "copy" } else { "move" })),
            outcomes: Symbols(OUTCOMES.to_vec()),
            default_outcome: None,
            ..asked
        };
        let filters = ["AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0"].into_iter().filter(|_| is_stream);
        let answer = Attach {
            source: Some(source),
            snd_settle_mode: request.snd_settle_mode.filter(|mode| *mode == SETTLED).or(Some(UNSETTLED)),
            offered_capabilities: Symbols(filters.collect()),
            ..attaching.answer()
        };
        self.send(attaching.at.channel, &answer);
        // An earlier member may have lost its queue while the later ones were attached.
        slots.into_iter().filter(|earlier| *earlier != slot).for_each(|earlier| self.on_queue_gone(earlier));
    }

    fn attach_replies(&mut self, attaching: &Attaching) {
        let Attach { name, source, properties, .. } = attaching.request();
        let answer = Attach { source, properties, snd_settle_mode: Some(SETTLED), ..attaching.answer() };
        self.send(attaching.at.channel, &answer);
        let link = Replies { name: name.0.into(), credit: Credit::default(), waiting: Default::default() };
        self.add_link(attaching.at, Link::Replies(Box::new(link)));
    }
}
