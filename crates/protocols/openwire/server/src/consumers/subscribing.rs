//! `ConsumerInfo` and `RemoveSubscriptionInfo`: how consumers begin, and how durable subscriptions end.

use std::task::Poll;

use posthouse_jms::no_local;
use posthouse_jms::plan::{Failure, Parts, QueuePlan};
use posthouse_jms::queues::queue_name;
use posthouse_model::args::selection::{BROWSE, Selection};
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::field::FieldValue;
use posthouse_model::name::Name;
use posthouse_model::text::destinations::ConsumerOptions;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_node::session::consuming::{Others, Subscription};
use posthouse_node::session::permissions::ReadableQueue;
use posthouse_openwire::{ConsumerInfo, Destination, DestinationKind, RemoveSubscriptionInfo, exception};
use posthouse_vhosts::connection::reply::Reply;

use super::dispatched::Dispatched;
use super::{Browsing, Feed, Pull, Seen, Subscriber, listed};
use crate::answers::Caller;
use crate::connection::{Connection, Key, check_count};
use crate::destinations::{Member, as_named};
use crate::fault::Fault;

/// A consumer that is being added. The members of its destination get their queues one after the other.
struct Adding {
    caller: Caller,
    key: Key,
    is_durable: bool,
    /// The plans that are left, of which the last is under way.
    plans: Vec<(QueuePlan, Purpose)>,
    /// The topics after the first. They share its queue, so that their messages come in order and only once.
    further_topics: Vec<String>,
}

/// What a plan is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Queue,
    FirstTopic,
    FurtherTopic,
}

/// Returns a topic without the repetitions of a final `>`, which ActiveMQ ignores.
fn topic_of(member: &Member) -> &str {
    let mut topic = member.key();
    while let Some(shorter) = topic.strip_suffix(".>").filter(|it| *it == ">" || it.ends_with(".>")) {
        topic = shorter;
    }
    topic
}

impl Connection {
    pub(crate) fn add_consumer(&mut self, caller: Caller, info: &ConsumerInfo<'_>) -> Result<(), Fault> {
        let key = (info.consumer_id.session_id, info.consumer_id.value);
        check_count("consumers", self.deliveries.consumers() + self.watchers.len())?;
        // A client that fails over may repeat a consumer as state, and as a request.
        if self.subscribers.get(key).is_some() || self.watch(key, &info.destination) {
            self.answer(caller, Ok(()));
            return Ok(());
        }
        let members = Member::all_of(&info.destination, &self.client)?;
        self.check_consumer(info, &members)?;
        let (mut plans, mut further_topics) = (Vec::new(), Vec::new());
        for member in &members {
            if !member.kind.is_topic() {
                plans.push((self.plan(info, member)?, Purpose::Queue));
            } else if plans.iter().all(|(_, purpose)| *purpose == Purpose::Queue) {
                plans.push((self.plan(info, member)?, Purpose::FirstTopic));
            } else {
                further_topics.push(topic_of(member).to_owned());
            }
        }
        plans.reverse();
        let is_durable = info.subscription_name.is_some() && members[0].kind.is_topic();
        if is_durable && self.consuming.consumers().any(|it| *it.queue.definition.name == *plans[0].0.name) {
            return Err(Fault::new(exception::JMS, "the durable subscription has a consumer already"));
        }
        self.producers.has_no_local |= info.no_local;
        let subscriber = Subscriber {
            slots: Vec::new(),
            private: Vec::new(),
            prefetch: info.prefetch_size.max(0).cast_unsigned(),
            pull: Pull::None,
            browsing: if info.is_browser { Browsing::Running } else { Browsing::No },
            dispatched: Dispatched::default(),
        };
        self.subscribers.all.insert(key, subscriber);
        self.prepare_queue(Adding { caller, key, is_durable, plans, further_topics });
        Ok(())
    }

    fn check_consumer(&self, info: &ConsumerInfo<'_>, members: &[Member]) -> Result<(), Fault> {
        let has_topic = members.iter().any(|member| member.kind.is_topic());
        let is_durable = has_topic && info.subscription_name.is_some();
        let unsupported = [
            (info.is_network_subscription, "networks of brokers"),
            (has_topic && info.is_retroactive, "retroactive consumers"),
            (has_topic && info.is_browser, "browsers of topics"),
            (is_durable && members.len() > 1, "durable subscriptions to composite destinations"),
        ];
        if let Some((_, features)) = unsupported.into_iter().find(|(is_asked, _)| *is_asked) {
            return Err(Fault::unsupported(features));
        }
        if is_durable && members[0].kind.is_temporary() {
            return Err(Fault::new(
                exception::INVALID_DESTINATION,
                "a temporary topic has no durable subscriptions",
            ));
        }
        let max = self.client.broker.settings().max_consumers_per_channel as usize;
        if self.subscribers.of_session(info.consumer_id.session_id).count() >= max {
            let text = format!(
                "expected at most {max} consumers in a session (amqp.max_consumers_per_channel), got more"
            );
            return Err(Fault::new(exception::RESOURCE_ALLOCATION, text));
        }
        members.iter().try_for_each(|member| member.check_exists(&self.client))
    }

    fn plan(&self, info: &ConsumerInfo<'_>, member: &Member) -> Result<QueuePlan, Fault> {
        let key = member.key();
        let mut plan = match (member.kind, &info.subscription_name) {
            (DestinationKind::Queue, _) => QueuePlan::lazy(key, self.client.unbound_virtual_topic(key)),
            (DestinationKind::TemporaryQueue, _) => QueuePlan::existing(key),
            (_, Some(name)) => QueuePlan::named(self.queue_of_subscription(name)?, true, topic_of(member)),
            (_, None) => QueuePlan::private(Some(topic_of(member))),
        };
        let selector = info.selector.as_deref().filter(|selector| !selector.trim().is_empty());
        let without_own = info.no_local.then(|| no_local::add_to(selector, &self.registration.client_id));
        without_own.as_deref().or(selector).inspect(|selector| plan.select(selector));
        if info.is_browser {
            plan.arguments.0.push((BROWSE.to_owned(), FieldValue::Bool(true)));
        } else if !member.kind.is_topic() {
            let priority = (info.priority != 0).then_some(info.priority.into());
            ConsumerOptions { is_exclusive: Some(info.is_exclusive), priority, prefetch: None }
                .add_to(&mut plan.arguments);
        }
        // Before anything is declared.
        Selection::parse(&plan.arguments, Resource::queue(self.client.vhost.name(), &plan.name))?;
        Ok(plan)
    }

    fn queue_of_subscription(&self, name: &str) -> Result<String, Fault> {
        let queue = queue_name(true, Some(&self.registration.client_id), name);
        if queue.len() > Name::MAX_BYTES || queue.contains(['\r', '\n']) {
            let text = format!(
                "expected a subscription whose queue has a name of one line and 255 bytes, got '{queue:.100}'"
            );
            return Err(Fault::new(exception::INVALID_DESTINATION, text));
        }
        Ok(queue)
    }

    fn prepare_queue(&mut self, mut adding: Adding) {
        let Some((plan, _)) = adding.plans.last_mut() else { return self.start(adding.caller, adding.key) };
        let Self { client, publishing, exclusive, gate, .. } = self;
        let progress = plan.advance(Parts { client, publishing, exclusive, gate });
        if let Some(subscriber) = self.subscribers.get(adding.key) {
            subscriber.private.extend(plan.private.take());
        }
        match progress {
            Poll::Pending => self.when_woken(|this| this.prepare_queue(adding)),
            Poll::Ready(Ok(queue)) => self.consume(adding, queue),
            Poll::Ready(Err(Failure::Refused(error))) => self.give_up(&adding, error),
            Poll::Ready(Err(Failure::Unanswered(error))) => self.fail(error.into()),
        }
    }

    fn consume(&mut self, mut adding: Adding, queue: ReadableQueue) {
        let (key @ (session, value), Some((plan, purpose))) = (adding.key, adding.plans.pop()) else {
            return;
        };
        match purpose {
            Purpose::Queue => {}
            Purpose::FirstTopic => {
                let further =
                    adding.further_topics.iter().map(|topic| QueuePlan::further_topic(&plan.name, topic));
                adding.plans.extend(further.map(|plan| (plan, Purpose::FurtherTopic)));
            }
            Purpose::FurtherTopic => return self.prepare_queue(adding),
        }
        let Some(subscriber) = self.subscribers.get(key) else { return };
        let feed = Feed {
            subscriber: key,
            queue: (purpose == Purpose::Queue).then(|| as_named(Destination::queue(plan.name.clone()))),
            stand_in: format!("ID:posthouse-{}", queue.id),
        };
        let member =
            if subscriber.slots.is_empty() { String::new() } else { format!("|{}", subscriber.slots.len()) };
        let new = Subscription {
            queue,
            tag: format!("{}:{session}:{value}{member}", self.registration.connection_id).into(),
            is_tag_chosen: false,
            no_ack: false,
            others: if adding.is_durable { Others::Refused } else { Others::Allowed },
            prefetch: listed(subscriber.prefetch),
            arguments: plan.arguments.clone(),
        };
        let (slot, decision) =
            match self.consuming.subscribe_without_credit(&self.client, &mut self.deliveries, new, feed) {
                Ok(subscribed) => subscribed,
                Err(error) => return self.give_up(&adding, error),
            };
        subscriber.slots.push(slot);
        let decision = decision.unwrap_or_else(|| Reply::ready(Ok(())));
        self.after(decision, move |this: &mut Self, decision: Result<(), BrokerError>| {
            let Self { consuming, client, .. } = this;
            // A consumer that has outlasted an error, such as an election, is served.
            let accepted =
                match consuming.has_ended(client, slot) && !consuming.follow_conversion(client, slot) {
                    true => decision.and(Err(BrokerError::no_queue(client.vhost.name(), &plan.name))),
                    false => plan.check_accepted(client),
                };
            match accepted.map(|()| plan.finish(client)) {
                Ok(()) => this.prepare_queue(adding),
                Err(error) => this.give_up(&adding, error),
            }
        });
    }

    fn start(&mut self, caller: Caller, key: Key) {
        let Some(subscriber) = self.subscribers.get(key) else { return };
        let (slots, is_browser) = (subscriber.slots.clone(), subscriber.browsing == Browsing::Running);
        self.answer(caller, Ok(()));
        for slot in slots {
            self.consuming.start(&self.client, slot);
            if is_browser {
                self.consuming.seek_end(&self.client, slot);
            }
            // An earlier member may have lost its queue while the later ones were added.
            self.on_queue_gone(slot);
        }
    }

    fn give_up(&mut self, &Adding { caller, key, .. }: &Adding, error: BrokerError) {
        self.freeing_names(|this| _ = this.remove_consumers(key..=key, Seen::Nothing));
        self.answer(caller, Err(error.into()));
    }

    /// Deletes a durable subscription of the connection's client id, unless it has a consumer.
    pub(crate) fn remove_subscription(
        &mut self,
        caller: Caller,
        info: &RemoveSubscriptionInfo<'_>,
    ) -> Result<(), Fault> {
        let queue = self.queue_of_subscription(&info.subscription_name)?;
        let missing = self.client.vhost.find_queue(&queue).is_none().then(|| {
            let (client_id, name) = (&self.registration.client_id, &info.subscription_name);
            let text = format!("the client id '{client_id}' has no durable subscription '{name}'");
            Fault::new(exception::INVALID_DESTINATION, text)
        });
        self.delete_queue(
            queue,
            DeleteIf { unused: true, empty: false },
            move |this: &mut Self, deleted: Result<(), Fault>| {
                this.answer(caller, deleted.and(missing.map_or(Ok(()), Err)));
            },
        );
        Ok(())
    }
}
