//! How a consumer gets its queue. The steps, each of which may be left out or wait: end a subscription whose topic or
//! selector has changed, declare the queue, bind it, and check that the user may read it.

use std::sync::Arc;
use std::task::Poll;

use posthouse_model::args::selection::{DISCARDS, SELECTOR};
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::Name;
use posthouse_model::text::destinations::binding_key;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::client::Client;
use posthouse_node::session::defining::{Defined, Defining, Request};
use posthouse_node::session::exclusive::ExclusiveQueues;
use posthouse_node::session::made_by_use::topic_binding;
use posthouse_node::session::permissions::{Operation, ReadableQueue};
use posthouse_queue::topology::BindingRecord;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::role::QueueRole;

use crate::TOPIC_EXCHANGE;
use crate::queues::{changes_selector, first_key, lazy_queue, named_queue, private_queue, stored_keys};

/// The queue of a new consumer, and what must happen before it can be read.
#[derive(Debug, Default)]
pub struct QueuePlan {
    /// The queue; empty until the broker has chosen it.
    pub name: String,
    /// The topic to which it is bound.
    pub topic: Option<String>,
    /// The arguments of the consumer.
    pub arguments: FieldTable,
    /// The queue, if it was made for this consumer alone. The session deletes it, also after a failure.
    pub private: Option<Arc<QueueHandle>>,
    /// Whether the queue has only the messages of the topic.
    is_subscription: bool,
    declaration: Option<Request>,
    stage: Stage,
}

/// The parts of a session that the steps act on.
#[derive(Debug)]
pub struct Parts<'a> {
    /// The client.
    pub client: &'a mut Client,
    /// Its publishing side.
    pub publishing: &'a mut LazyPublishing,
    /// Its exclusive queues.
    pub exclusive: &'a mut ExclusiveQueues,
    /// The positions that its further output waits for.
    pub gate: &'a mut Positions,
}

/// Why a consumer gets no queue.
#[derive(Debug)]
pub enum Failure {
    /// It is refused. The audit log has a denial.
    Refused(BrokerError),
    /// The server that decides on permissions has not answered. The connection must be closed.
    Unanswered(BrokerError),
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    CheckTopic,
    Renew,
    Deleting(Reply<Result<u64, BrokerError>>),
    Declare,
    Declaring(Defining),
    Bind,
    /// With the key that the queue was made for.
    Binding(Defining, Option<Name>),
    Open,
}

enum Progress {
    Waits,
    Next(Stage),
    Done(ReadableQueue),
}

impl QueuePlan {
    /// For a queue that must exist.
    pub fn existing(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// For a queue that is made on first use, and bound to a topic if one is given.
    pub fn lazy(name: &str, topic: Option<&str>) -> Self {
        Self { topic: topic.map(String::from), declaration: Some(lazy_queue(name)), ..Self::existing(name) }
    }

    /// For a further topic of a [private](Self::private) queue that exists.
    pub fn further_topic(name: &str, topic: &str) -> Self {
        Self { topic: Some(topic.to_owned()), ..Self::existing(name) }
    }

    /// For a queue that ends with its consumer. With a topic it is a subscription.
    pub fn private(topic: Option<&str>) -> Self {
        let declaration = Some(private_queue());
        Self {
            topic: topic.map(String::from),
            is_subscription: topic.is_some(),
            declaration,
            ..Self::default()
        }
    }

    /// For a durable or shared subscription, by the [name of its queue](crate::queues::queue_name).
    pub fn named(name: String, is_durable: bool, topic: &str) -> Self {
        let declaration = Some(named_queue(name.clone(), is_durable, topic));
        Self { name, declaration, ..Self::private(Some(topic)) }
    }

    /// Gives the consumer a selector. A subscription drops the messages that do not match.
    pub fn select(&mut self, selector: &str) {
        let discards = self.is_subscription.then(|| (DISCARDS.to_owned(), FieldValue::Bool(true)));
        self.arguments.0.extend(discards);
        self.arguments.0.push((SELECTOR.to_owned(), FieldValue::string(selector)));
    }

    /// Goes on as far as possible. While the result is pending, the session is woken to call this again.
    pub fn advance(&mut self, mut session: Parts<'_>) -> Poll<Result<ReadableQueue, Failure>> {
        loop {
            match self.step(&mut session)? {
                Progress::Waits => return Poll::Pending,
                Progress::Next(stage) => self.stage = stage,
                Progress::Done(queue) => return Poll::Ready(Ok(queue)),
            }
        }
    }

    /// Checks again once the queue has accepted the consumer. Until then, another client could begin it afresh.
    ///
    /// # Errors
    /// It is a subscription that has another topic or selector by now.
    pub fn check_accepted(&self, client: &Client) -> Result<(), BrokerError> {
        if self.changes_topic(client) { Err(self.in_use(client)) } else { Ok(()) }
    }

    /// Removes what a subscription has stored of earlier selectors, when its consumer starts.
    pub fn finish(&self, client: &Client) {
        if let Some(topic) = self.topic.as_ref().filter(|_| self.is_subscription) {
            client.drop_former_selectors(&self.binding(topic, client));
        }
    }

    fn step(&mut self, session: &mut Parts<'_>) -> Result<Progress, Failure> {
        match &mut self.stage {
            Stage::CheckTopic => self.check_topic(session),
            Stage::Renew => self.renew(session),
            Stage::Deleting(reply) => {
                let Some(deleted) = reply.check(session.client.waker()) else { return Ok(Progress::Waits) };
                session.gate.meta = session.gate.meta.max(session.client.broker.store().applied());
                deleted.map(|_| Progress::Next(Stage::Declare)).map_err(Failure::Refused)
            }
            Stage::Declare => match &self.declaration {
                Some(request) => session.begin(request.clone(), Stage::Declaring),
                None => Ok(Progress::Next(Stage::Bind)),
            },
            Stage::Declaring(defining) => {
                let Some(defined) = session.define(defining, ("declare_queue", &self.name))? else {
                    return Ok(Progress::Waits);
                };
                if let Some(declared) = defined.queue.filter(|_| self.name.is_empty()) {
                    self.name = declared.queue.definition.name.to_string();
                    self.private = Some(declared.queue);
                }
                Ok(Progress::Next(Stage::Bind))
            }
            Stage::Bind => self.bind(session),
            Stage::Binding(defining, made_for) => {
                let made_for = made_for.clone();
                match session.define(defining, ("bind_queue", &self.name))? {
                    Some(_) => {
                        self.check_bound(session.client, made_for).map(|()| Progress::Next(Stage::Open))
                    }
                    None => Ok(Progress::Waits),
                }
            }
            Stage::Open => {
                if !session.is_rehearsed(|client| client.rehearse(Operation::Consume(&self.name)))? {
                    return Ok(Progress::Waits);
                }
                let queue = session.client.queue_to_consume(&self.name);
                queue.map(Progress::Done).map_err(|error| session.deny(("consume", &self.name), error))
            }
        }
    }

    fn check_topic(&self, session: &mut Parts<'_>) -> Result<Progress, Failure> {
        let Some(key) = self.topic.as_deref().map(binding_key) else {
            return Ok(Progress::Next(Stage::Declare));
        };
        let operation = Operation::Subscribe { exchange: TOPIC_EXCHANGE, key: &key };
        if !session.is_rehearsed(|client| client.rehearse(operation))? {
            return Ok(Progress::Waits);
        }
        session
            .client
            .check(operation)
            .map_err(|error| session.deny(("bind_queue", TOPIC_EXCHANGE), error))?;
        Ok(Progress::Next(if self.changes_topic(session.client) { Stage::Renew } else { Stage::Declare }))
    }

    /// A named subscription whose topic or selector has changed begins afresh, unless it has consumers.
    fn renew(&self, session: &mut Parts<'_>) -> Result<Progress, Failure> {
        if !session.is_rehearsed(|client| client.rehearse(Operation::DeleteQueue(&self.name)))? {
            return Ok(Progress::Waits);
        }
        // Without a former topic, the client has not asked to lose any messages.
        let when = DeleteIf { unused: true, empty: stored_keys(session.client, &self.name).is_empty() };
        match session.client.delete_queue(&self.name, when) {
            Ok(reply) => Ok(Progress::Next(Stage::Deleting(reply))),
            Err(error) => Err(session.deny(("delete_queue", &self.name), error)),
        }
    }

    fn bind(&self, session: &mut Parts<'_>) -> Result<Progress, Failure> {
        let Some(topic) = &self.topic else { return Ok(Progress::Next(Stage::Open)) };
        let made_for = first_key(session.client, &self.name);
        self.check_accepted(session.client).map_err(Failure::Refused)?;
        let request = Request::Binding { binding: self.binding(topic, session.client), nowait: false };
        session.begin(request, |defining| Stage::Binding(defining, made_for))
    }

    /// Takes the binding back if another client has begun the subscription afresh, and must not get this topic.
    fn check_bound(&self, client: &Client, made_for: Option<Name>) -> Result<(), Failure> {
        let Some(binding) = self.topic.as_ref().map(|topic| self.binding(topic, client)) else {
            return Ok(());
        };
        if first_key(client, &self.name).is_none_or(|key| key == binding.routing_key || Some(key) == made_for)
        {
            return Ok(());
        }
        // Only the default exchange refuses that.
        let _ = client.vhost.unbind(client.broker.store(), binding);
        Err(Failure::Refused(self.in_use(client)))
    }

    /// The binding for a topic. Only a named subscription needs its selector there: others are never without consumer.
    fn binding(&self, topic: &str, client: &Client) -> BindingRecord {
        match self.is_subscription && QueueRole::of(&self.name).is_subscription() {
            true => client.with_selector(topic_binding(&self.name, topic), &self.arguments),
            false => topic_binding(&self.name, topic),
        }
    }

    /// Whether it is for a subscription that exists with another topic or selector, or with no topic.
    fn changes_topic(&self, client: &Client) -> bool {
        let Some(topic) = self.topic.as_ref().filter(|_| self.is_subscription) else { return false };
        if !QueueRole::of(&self.name).is_subscription() || client.vhost.find_queue(&self.name).is_none() {
            return false;
        }
        let stored = stored_keys(client, &self.name);
        if stored.is_empty() {
            return client
                .check_same_topic(&topic_binding(&self.name, topic), &FieldTable::default())
                .is_err();
        }
        let key = binding_key(topic);
        stored.iter().all(|stored| **stored != *key) || changes_selector(client, &self.binding(topic, client))
    }

    fn in_use(&self, client: &Client) -> BrokerError {
        BrokerError::SubscriptionInUse(Resource::queue(client.vhost.name(), &self.name).into())
    }
}

impl Parts<'_> {
    /// Whether these checks need not wait for a server.
    fn is_rehearsed(&mut self, checks: impl FnOnce(&mut Client)) -> Result<bool, Failure> {
        self.client.rehearse_frame(self.publishing, |client, _| checks(client)).map_err(Failure::Unanswered)
    }

    fn begin(
        &mut self,
        request: Request,
        stage: impl FnOnce(Defining) -> Stage,
    ) -> Result<Progress, Failure> {
        let is_ready = self.is_rehearsed(|client| request.rehearse(client))?;
        Ok(if is_ready { Progress::Next(stage(Defining::new(request))) } else { Progress::Waits })
    }

    fn define(&mut self, defining: &mut Defining, audited: (&str, &str)) -> Result<Option<Defined>, Failure> {
        let defined = defining.advance(self.client, self.publishing, self.exclusive);
        let defined = defined.map_err(|error| self.deny(audited, error))?;
        Ok(defined.inspect(|defined| self.gate.meta = self.gate.meta.max(defined.position)))
    }

    fn deny(&self, (action, object): (&str, &str), error: BrokerError) -> Failure {
        self.client.audit_denial(action, object, &error);
        Failure::Refused(error)
    }
}
