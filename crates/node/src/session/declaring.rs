//! Declares, binds, purges and deletes for clients of any protocol, with the permissions that each action needs.

use std::sync::Arc;

use posthouse_model::errors::{BrokerError, Permission, ResourceKind};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::strip_cr_lf;
use posthouse_queue::topology::super_streams::is_super_stream;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord};
use tokio::sync::oneshot;

use crate::actions::AdminError;
use crate::broker::declare::{Declared, DeleteIf, QueueDeclaration, generate_name};
use crate::cluster::queues::on_leader::Removed;
use crate::cluster::shared::claims::Claim;
use crate::monitoring::events;
use crate::monitoring::events::declarations::{PURGED, purge_fields};
use crate::publish::lazy::LazyPublishing;
use crate::queue::handle::QueueHandle;
use crate::session::client::Client;
use crate::session::reply::Reply;
use crate::vhost::subscription_topics::binding_in;

/// Stands for the random end of a generated name.
const SAMPLE: &str = "AAAAAAAAAAAAAAAAAAAAAA";

impl Client {
    /// The queue of that name, to read its messages.
    pub fn queue_to_read(&mut self, name: &str) -> Result<Arc<QueueHandle>, BrokerError> {
        self.check_access(Permission::Read, ResourceKind::Queue, name)?;
        self.vhost.queue(name, self.info.id)
    }

    /// The queue of that name, to consume from it. It may be on another node.
    pub fn queue_to_consume(&mut self, name: &str) -> Result<Arc<QueueHandle>, BrokerError> {
        self.check_access(Permission::Read, ResourceKind::Queue, name)?;
        self.vhost.queue_anywhere(name, self.info.id)
    }

    /// Declares a queue, or checks that the existing one is equivalent. Returns also whether it existed. In a cluster
    /// this blocks, so sessions take the steps themselves.
    pub fn declare_queue(&mut self, declaration: &QueueDeclaration) -> Result<(Declared, bool), AdminError> {
        loop {
            let (claim, declared) =
                Claim::wait(self, |client, claim| client.claim_queue(claim, declaration))?;
            if let Some(declared) = self.with_counts_of_leader(&claim, declared).wait() {
                return Ok((declared, claim.existed));
            }
        }
    }

    /// Replaces the counts of a declared queue with its leader's, if that answers. Yields `None` if the leader has just
    /// deleted the queue: the declaration must then begin again.
    pub fn with_counts_of_leader(&self, claim: &Claim, declared: Declared) -> Reply<Option<Declared>> {
        if !claim.existed || !self.broker.shares_definitions() {
            return Reply::ready(Some(declared));
        }
        let (broker, counts) = (self.broker.clone(), self.recount(&declared));
        Reply::new(async move {
            match counts.await {
                Ok((messages, consumers)) => Some(Declared { messages, consumers, ..declared }),
                Err(BrokerError::NotFound(_)) => {
                    let (done, caught_up) = oneshot::channel();
                    broker.catch_up_then(Box::new(move || _ = done.send(())));
                    let is_gone = caught_up.await.is_ok() && declared.queue.lock().deleted;
                    (!is_gone).then_some(declared)
                }
                // The queue can be published to without its leader.
                Err(_) => Some(declared),
            }
        })
    }

    /// Like [`Self::declare_queue`], with the counts that this node has: no other node is asked.
    pub fn declare_queue_here(&mut self, declaration: QueueDeclaration) -> Result<Declared, BrokerError> {
        self.check_queue_declaration(&declaration)?;
        self.broker.declare_queue(&self.vhost, declaration, self.info.id)
    }

    /// Refuses a queue that the user may not declare.
    pub(crate) fn check_queue_declaration(
        &mut self,
        declaration: &QueueDeclaration,
    ) -> Result<(), BrokerError> {
        let QueueDeclaration { name, arguments, .. } = declaration;
        // A generated name is checked by a sample: the real one is made when the queue is created.
        let mut sample = name.is_empty().then(|| generate_name(&self.vhost, arguments)).transpose()?;
        if let Some(sample) = sample.as_mut().filter(|_| self.is_asked_about()) {
            // A server's answer must hold for the next sample too.
            sample.replace_range(sample.len() - SAMPLE.len().., SAMPLE);
        }
        let name = sample.as_ref().unwrap_or(name);
        self.check_access(Permission::Configure, ResourceKind::Queue, name)?;
        binding_in(name, arguments).iter().try_for_each(|binding| self.check_source(binding))?;
        self.check_dead_letters(name, arguments)
    }

    /// Refuses (403) a new queue with a dead-letter exchange unless the user may read the queue and write to that
    /// exchange.
    fn check_dead_letters(&mut self, name: &str, arguments: &FieldTable) -> Result<(), BrokerError> {
        let Some(FieldValue::LongStr(exchange)) = arguments.get("x-dead-letter-exchange") else {
            return Ok(());
        };
        if self.vhost.find_queue(name).is_some() {
            return Ok(());
        }
        self.check_access(Permission::Read, ResourceKind::Queue, name)?;
        let exchange = String::from_utf8_lossy(exchange);
        let exchange = strip_cr_lf(&exchange);
        self.check_access(Permission::Write, ResourceKind::Exchange, &exchange)?;
        // Otherwise the queue would publish to topics that the user may not.
        match arguments.get("x-dead-letter-routing-key") {
            Some(FieldValue::LongStr(key)) => {
                self.check_forwarding(&exchange, Some(&String::from_utf8_lossy(key)))
            }
            _ => self.check_forwarding(&exchange, None),
        }
    }

    /// Returns an existing queue and its counts, which counts as a declaration.
    pub fn look_up_queue(&mut self, name: &str) -> Result<Reply<Result<Declared, BrokerError>>, BrokerError> {
        self.check_any_access(ResourceKind::Queue, name)?;
        let declared = Declared::of(self.vhost.queue_anywhere(name, self.info.id)?);
        Ok(self.recount(&declared).map(|counts| match counts {
            Ok((messages, consumers)) => Ok(Declared { messages, consumers, ..declared }),
            // During an election the counts are those of this node's replica.
            Err(BrokerError::QueueLeaderless(_) | BrokerError::QueueAwaitsDatabase(_)) => Ok(declared),
            Err(error) => Err(error),
        }))
    }

    /// Removes the ready messages of a queue. Returns their number.
    pub fn purge_queue(&mut self, name: &str) -> Result<Removed, BrokerError> {
        let queue = self.queue_to_consume(name)?;
        let (user, sink) = (self.identity.user.clone(), self.broker.events().clone());
        Ok(self.broker.purge(&self.vhost, &queue, Some(self)).map(move |purged| {
            let (names, messages) = ((&*queue.definition.vhost, &*queue.definition.name), purged?);
            events::acting(&user, || sink.emit(PURGED, |fields| purge_fields(fields, names, messages)));
            Ok(messages)
        }))
    }

    /// Emits that the user removed messages of a queue.
    pub fn emit_purge(&self, queue: &str, messages: u64) {
        self.emit(PURGED, |fields| purge_fields(fields, (self.vhost.name(), queue), messages));
    }

    /// Deletes a queue. Returns the number of its ready and delayed messages. A missing queue is no error.
    pub fn delete_queue(&mut self, name: &str, when: DeleteIf) -> Result<Removed, BrokerError> {
        self.check_access(Permission::Configure, ResourceKind::Queue, name)?;
        let Some(queue) = self.vhost.find_queue(name) else { return Ok(Reply::ready(Ok(0))) };
        self.vhost.check_owner(&queue, self.info.id)?;
        Ok(self.broker.delete_on_leader(&self.vhost, &queue, when, Some(self)))
    }

    /// Deletes a queue unconditionally, on whichever node leads it: the leader learns of it from the definitions.
    pub fn discard_queue(&mut self, name: &str) -> Result<(), BrokerError> {
        self.check_access(Permission::Configure, ResourceKind::Queue, name)?;
        if let Some(queue) = self.vhost.find_queue(name) {
            self.vhost.check_owner(&queue, self.info.id)?;
            self.broker.remove_queue(&self.vhost, &queue, DeleteIf::default())?;
            self.audit("delete_queue", name);
        }
        Ok(())
    }

    /// Declares an exchange, or checks that the existing one is equivalent.
    pub fn declare_exchange(&mut self, exchange: ExchangeRecord) -> Result<(), BrokerError> {
        self.check_exchange_declaration(&exchange)?;
        self.broker.declare_exchange(&self.vhost, exchange)
    }

    /// Refuses an exchange that the user may not declare.
    pub(crate) fn check_exchange_declaration(
        &mut self,
        exchange: &ExchangeRecord,
    ) -> Result<(), BrokerError> {
        let name = &exchange.name;
        refuse_default_exchange(name)?;
        self.check_access(Permission::Configure, ResourceKind::Exchange, name)?;
        if let Some(FieldValue::LongStr(alternate)) = exchange.arguments.get("alternate-exchange") {
            self.check_access(Permission::Read, ResourceKind::Exchange, name)?;
            let alternate = String::from_utf8_lossy(alternate);
            let alternate = strip_cr_lf(&alternate);
            self.check_access(Permission::Write, ResourceKind::Exchange, &alternate)?;
            if self.vhost.with_topology(|topology| topology.exchange(name).is_none()) {
                self.check_forwarding(&alternate, None)?;
            }
        }
        Ok(())
    }

    /// Checks that an exchange exists.
    pub fn look_up_exchange(&mut self, name: &str) -> Result<(), BrokerError> {
        self.check_any_access(ResourceKind::Exchange, name)?;
        self.vhost.with_topology(|topology| topology.check_exchange(name))
    }

    /// Deletes an exchange; a missing one is no error.
    pub fn delete_exchange(&mut self, name: &str, if_unused: bool) -> Result<(), BrokerError> {
        refuse_default_exchange(name)?;
        self.check_access(Permission::Configure, ResourceKind::Exchange, name)?;
        // In the other cases it keeps its bindings.
        if !if_unused && !name.starts_with("amq.") {
            self.vhost.mark_topics_of(self.broker.store(), name);
        }
        self.vhost.delete_exchange(self.broker.store(), name, if_unused)
    }

    /// Binds a queue or an exchange, and replays the history of a recent history exchange to a new binding.
    pub fn bind(
        &mut self,
        publishing: &mut LazyPublishing,
        binding: BindingRecord,
    ) -> Result<(), BrokerError> {
        self.check_binding_to_be_made(&binding)?;
        if let DestinationName::Queue(name) = &binding.destination {
            self.vhost.queue_anywhere(name, self.info.id)?;
        }
        self.vhost.check_order_is_free(&binding)?;
        self.vhost.check_numbers_stay(&binding)?;
        // A restart removes such a binding.
        if self
            .vhost
            .with_topology(|topology| topology.exchange(&binding.source).is_some_and(|it| !it.durable))
        {
            self.vhost.mark_topic(self.broker.store(), &binding);
        }
        let to = binding.destination.clone();
        let kept = self.vhost.bind(self.broker.store(), binding)?;
        if !kept.is_empty() {
            publishing.get(self).publish_history(self, &kept, &to);
        }
        Ok(())
    }

    /// Removes a binding; a missing one is no error, even if its queue is another connection's.
    pub fn unbind(&mut self, binding: BindingRecord) -> Result<(), BrokerError> {
        self.check_binding(&binding)?;
        self.check_partitioning(&binding)?;
        if let DestinationName::Queue(name) = &binding.destination
            && self.vhost.with_topology(|topology| topology.has_binding(&binding))
            && let Some(queue) = self.vhost.find_queue(name)
        {
            self.vhost.check_owner(&queue, self.info.id)?;
            self.vhost.mark_topic(self.broker.store(), &binding);
        }
        self.vhost.unbind_in_place(self.broker.store(), binding)
    }

    /// Refuses a binding that the user may not make.
    pub(super) fn check_binding_to_be_made(&mut self, binding: &BindingRecord) -> Result<(), BrokerError> {
        self.check_binding(binding)?;
        // To repeat a binding changes nothing. It is checked all the same, because this also rehearses its removal.
        if let Err(error) = self.check_partitioning(binding)
            && !self.vhost.with_topology(|topology| topology.has_binding(binding))
        {
            return Err(error);
        }
        match &binding.destination {
            DestinationName::Exchange(name)
                if !self.vhost.with_topology(|topology| topology.has_binding(binding)) =>
            {
                self.check_forwarding(name, None)
            }
            _ => Ok(()),
        }
    }

    /// Refuses the binding of a partition to a user who may not configure the super stream.
    fn check_partitioning(&mut self, binding: &BindingRecord) -> Result<(), BrokerError> {
        // A missing exchange may be a super stream by the time of the change.
        let is_partition = binding.partition_order().is_some()
            && self
                .vhost
                .with_topology(|topology| topology.exchange(&binding.source).is_none_or(is_super_stream));
        match is_partition {
            true => self.check_access(Permission::Configure, ResourceKind::Exchange, &binding.source),
            false => Ok(()),
        }
    }

    /// Refuses a binding that the user may neither make nor remove.
    fn check_binding(&mut self, binding: &BindingRecord) -> Result<(), BrokerError> {
        let BindingRecord { source, destination, .. } = binding;
        refuse_default_exchange(source)?;
        let kind = match destination {
            DestinationName::Queue(_) => ResourceKind::Queue,
            DestinationName::Exchange(name) => {
                refuse_default_exchange(name)?;
                ResourceKind::Exchange
            }
        };
        self.check_access(Permission::Write, kind, destination.name())?;
        self.check_source(binding)
    }

    /// Refuses a user who may not read the messages that a binding selects.
    pub fn check_source(&mut self, binding: &BindingRecord) -> Result<(), BrokerError> {
        self.check_topic(&self.vhost.topic_of(binding))
    }

    /// Refuses to reveal an object for which the user has no permission at all.
    fn check_any_access(&mut self, kind: ResourceKind, name: &str) -> Result<(), BrokerError> {
        let mut others = [Permission::Read, Permission::Write].into_iter();
        match others.any(|permission| self.check_access(permission, kind, name).is_ok()) {
            true => Ok(()),
            false => self.check_access(Permission::Configure, kind, name),
        }
    }
}

/// Refuses (403) to change the default exchange.
fn refuse_default_exchange(name: &str) -> Result<(), BrokerError> {
    if name.is_empty() { Err(BrokerError::DefaultExchange) } else { Ok(()) }
}
