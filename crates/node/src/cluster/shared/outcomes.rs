//! Tells whether a change that this node has applied at once still stands when the cluster has decided on it.

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_queue::topology::BindingRecord;
use posthouse_storage::meta::{MetaPos, MetaTable};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::definitions::records;

use super::progress::Stage;
use super::tables::is_predeclared;
use crate::broker::Broker;
use crate::session::client::Client;

impl Broker {
    /// Waits until this node's changes so far are decided, and it has undone those that have lost.
    pub fn until_settled(&self) -> Reply<()> {
        let Some(definitions) = self.shared_definitions() else { return Reply::ready(()) };
        let (notify, settled) = tokio::sync::oneshot::channel();
        let position = MetaPos(self.store().applied());
        definitions.when_adopted(Stage::Stored, position, Box::new(move || _ = notify.send(())));
        // Without an answer, the process is ending.
        Reply::new(async move { _ = settled.await })
    }
}

impl Client {
    /// Whether a binding that was just made stands. If not, another node has deleted one of its ends first, and binding
    /// again gives the right answer. With `nowait` only a binding from an auto-delete exchange is waited for, so that
    /// thousands of others can share one decision.
    pub fn verify_binding(&self, binding: &BindingRecord, nowait: bool) -> Reply<bool> {
        let definitions = self.broker.shared_definitions().filter(|_| !is_predeclared(&binding.source));
        let is_lasting = || {
            self.vhost.with_topology(|topology| {
                topology.exchange(&binding.source).is_some_and(|it| !it.auto_delete)
            })
        };
        let is_open = definitions.filter(|_| !(nowait && is_lasting())).is_some_and(|definitions| {
            let key = (MetaTable::Bindings, records::binding_key(self.vhost.name(), binding));
            self.broker.is_changing(&key) || definitions.tables.lock().get(&key).is_none()
        });
        if !is_open {
            return Reply::ready(true);
        }
        let (vhost, binding) = (self.vhost.clone(), binding.clone());
        self.broker
            .until_settled()
            .map(move |()| vhost.with_topology(|topology| topology.has_binding(&binding)))
    }

    /// Fails if an exchange that was just deleted with `if_unused` stays, because another node has bound it first.
    pub fn verify_exchange_deletion(&self, name: &str, if_unused: bool) -> Reply<Result<(), BrokerError>> {
        if !if_unused || !self.broker.shares_definitions() {
            return Reply::ready(Ok(()));
        }
        let (vhost, name) = (self.vhost.clone(), name.to_owned());
        self.broker.until_settled().map(move |()| {
            match vhost.with_topology(|topology| topology.is_bound(&name)) {
                true => Err(BrokerError::InUse(Resource::exchange(vhost.name(), &name).into())),
                false => Ok(()),
            }
        })
    }
}
