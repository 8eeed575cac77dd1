//! Declarations of clients. In a cluster a new name is [claimed](crate::cluster::shared::claims), and the declaration
//! is checked against whatever has got it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::args::{is_understood, queue_arguments};
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::name::Name;
use posthouse_queue::topology::{DestinationName, ExchangeRecord, TopologyChange};
use posthouse_storage::meta::MetaOp;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::queue::handle::{QueueDefinition, QueueHandle};
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::vhost::Inner;
use posthouse_vhosts::vhost::activity::Counted;

use super::{
    Declared, NAME_PREFIX, QueueDeclaration, checked_name, is_reserved, new_machine, redeclare,
    with_default_type,
};
use crate::cluster::absence::doomed::are_doomed;
use crate::cluster::replicated::choosing::Candidate;
use crate::cluster::shared::Definitions;
use crate::cluster::shared::claims::Claim;
use crate::cluster::shared::occupancy::Occupancy;
use crate::session::client::Client;

/// How long a declaration waits for the deletion of an unreachable node's queue. Other nodes may still reach it.
const OBSTRUCTION_TIMEOUT: Duration = Duration::from_secs(15);

impl Client {
    /// Declares a queue, or checks that the existing one is equivalent. Returns `None` while its name is not settled:
    /// call again with the same claim when the session is woken.
    #[inline]
    pub fn claim_queue(
        &mut self,
        claim: &mut Claim,
        declaration: &QueueDeclaration,
    ) -> Result<Option<Declared>, BrokerError> {
        let name = &declaration.name;
        // Generated names have no rivals.
        let is_contestable =
            !name.is_empty() && !is_reserved(name, declaration.exclusive) && !QueueRole::of(name).is_local();
        let Some(definitions) =
            self.broker.shared_definitions().filter(|_| is_contestable && !claim.is_exhausted())
        else {
            claim.existed = self.vhost.find_queue(name).is_some();
            return self.declare_queue_here(declaration.clone()).map(Some);
        };
        if claim.is_pending() {
            return Ok(None);
        }
        let queue = match claim.take_queue() {
            Some(created) => Some(created),
            None => self.find_or_propose(&definitions, claim, declaration)?,
        };
        self.vhost.activity().count(Protocol::default(), Counted::QueueDeclared, u64::from(queue.is_some()));
        Ok(queue.map(Declared::of))
    }

    /// Returns the queue that has a name, if that is equivalent and stays. Proposes a queue if there is none.
    fn find_or_propose(
        &mut self,
        definitions: &Definitions,
        claim: &mut Claim,
        declaration: &QueueDeclaration,
    ) -> Result<Option<Arc<QueueHandle>>, BrokerError> {
        self.check(declaration.into())?;
        if self.awaits_deletion(claim, self.vhost.find_queue(&declaration.name).as_slice()) {
            return Ok(None);
        }
        self.broker.check_new_queue(&self.vhost, declaration)?;
        let mut declaration = declaration.clone();
        declaration.arguments.0.retain(|(name, _)| name != NAME_PREFIX);
        // Under the lock, so that concurrent claims count towards the queue limit.
        self.vhost.change(|inner| {
            inner.check_not_deleted(self.vhost.name())?;
            let found = redeclare(inner, &declaration, self.info.id)?;
            claim.existed = found.is_some();
            if found.is_none() {
                let (record, groups) = self.new_queue_record(inner, definitions, declaration)?;
                definitions.claim(claim, self, record, &groups);
            }
            Ok(found)
        })
    }

    /// Like [`Self::claim_queue`], for an exchange.
    #[inline]
    pub fn claim_exchange(
        &mut self,
        claim: &mut Claim,
        exchange: &ExchangeRecord,
    ) -> Result<Option<()>, BrokerError> {
        let Some(definitions) = self.broker.shared_definitions().filter(|_| !claim.is_exhausted()) else {
            claim.existed = self.vhost.has_exchange(&exchange.name);
            return self.declare_exchange(exchange.clone()).map(Some);
        };
        if claim.is_pending() {
            return Ok(None);
        }
        if claim.has_won() {
            self.broker.warn_of_exchange_arguments(&self.vhost, &exchange.name, &exchange.arguments);
            return Ok(Some(()));
        }
        self.check(exchange.into())?;
        if exchange.auto_delete && self.awaits_deletion(claim, &self.sustaining_queues(&exchange.name)) {
            return Ok(None);
        }
        self.vhost.check_not_deleted()?;
        claim.existed = self.vhost.with_topology(|topology| topology.check_declaration(exchange))?.is_none();
        if !claim.existed {
            self.broker.check_exchange_limit(&self.vhost, &exchange.name)?;
            let change = TopologyChange::PutExchange(exchange.clone());
            let record = records::topology_change(self.vhost.name(), &change);
            definitions.claim(claim, self, DeclarationId::draw().stamp(record), &[]);
        }
        Ok(claim.existed.then_some(()))
    }

    /// The queues without which an exchange has no binding, if all are transient and on other nodes; otherwise none.
    /// Each of thousands of subscribers may declare the exchange, so this stops at the first binding that stays.
    fn sustaining_queues(&self, exchange: &str) -> Vec<Arc<QueueHandle>> {
        self.vhost.look(|inner| {
            let queues = inner.topology.unsorted_bindings_from(exchange).map(|binding| {
                let DestinationName::Queue(name) = &binding.destination else { return None };
                let queue = inner.queues.get(&inner.topology.queue_id(name)?)?;
                (!queue.definition.durable && inner.elsewhere.contains_key(&queue.id)).then(|| queue.clone())
            });
            queues.collect::<Option<_>>().unwrap_or_default()
        })
    }

    /// Whether to wait until these queues are deleted, or one is known to stay. A client that fails over would
    /// otherwise be locked out of its own exclusive queue, or lose what it has just declared.
    fn awaits_deletion(&self, claim: &mut Claim, queues: &[Arc<QueueHandle>]) -> bool {
        let asked = claim.is_obstructed.take();
        let Some(absences) = self.broker.absences.get().filter(|_| !queues.is_empty()) else { return false };
        let mut reply = asked.unwrap_or_else(|| are_doomed(&self.broker, &self.vhost, queues));
        let Some(is_obstructed) = reply.check(self.waker()) else {
            claim.is_obstructed = Some(reply);
            return true;
        };
        let waits = is_obstructed
            && absences.has_majority()
            && claim.obstructed_since.get_or_insert_with(Instant::now).elapsed() < OBSTRUCTION_TIMEOUT;
        if waits {
            absences.wake_after_next_check(self.waker());
        }
        waits
    }

    /// Checks the declaration of a new queue, and returns its definition and the groups that it may get.
    fn new_queue_record(
        &self,
        inner: &mut Inner,
        definitions: &Definitions,
        declaration: QueueDeclaration,
    ) -> Result<(MetaOp, Vec<Candidate>), BrokerError> {
        let (vhost, name) = (self.vhost.name(), checked_name(&self.vhost, &declaration.name)?);
        inner.check_queues_limit(vhost, &name, 1 + claimed_queues(inner, definitions, vhost, &name))?;
        let default = self.broker.settings.defaults.queue_type_in(inner.metadata.default_queue_type);
        let declaration = with_default_type(default, declaration);
        let resource = Resource::queue(vhost, &name);
        new_machine(&declaration, resource)?;
        self.broker.check_database(&declaration, resource)?;
        self.broker.warn_if_untiered(&declaration.arguments, resource);
        let QueueDeclaration { durable, exclusive, auto_delete, arguments, .. } = declaration;
        let has_effect = |name: &str| is_understood(name, &arguments);
        self.broker.unknown_arguments.warn(resource, &arguments, has_effect, queue_arguments());
        let (durable, owner) = (durable && !exclusive, exclusive.then_some(self.info.id));
        let mut definition =
            QueueDefinition { vhost: vhost.clone(), name, durable, auto_delete, owner, group: None };
        let setup = QueueSetup::declared(arguments);
        let choice = self.broker.group_for(inner, &definition, &setup, &Occupancy::default());
        definition.group = choice.group;
        Ok((records::put_queue(self.broker.store().next_queue_id(), &definition, &setup), choice.candidates))
    }
}

/// Counts the queues besides `name` that this node is about to create, if the virtual host limits their number.
pub(super) fn claimed_queues(inner: &Inner, definitions: &Definitions, vhost: &Name, name: &str) -> usize {
    let claimed = inner.limits.max_queues.map(|_| definitions.claims.queues_in(vhost)).unwrap_or_default();
    claimed.iter().filter(|other| ***other != *name && inner.topology.queue_id(other).is_none()).count()
}
