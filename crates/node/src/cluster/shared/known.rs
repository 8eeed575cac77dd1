//! Declarations that change nothing. Replies wait for all earlier changes of definitions, so in a minority one client's
//! change would hold up every client that declares what it uses.

use std::sync::Weak;

use posthouse_queue::topology::BindingRecord;
use posthouse_storage::meta::MetaTable;

use super::tables::is_predeclared;
use crate::broker::Broker;
use crate::broker::condition::Minority;
use crate::definitions::records;

/// What a client has declared.
#[derive(Clone, Copy, Debug)]
pub enum Definition<'a> {
    /// The queue of this name.
    Queue(&'a str),
    /// The exchange of this name.
    Exchange(&'a str),
    /// A binding.
    Binding(&'a BindingRecord),
}

impl Broker {
    /// Whether this node is in a minority, and the cluster has agreed on a definition before.
    pub fn answers_alone_for(&self, vhost: &str, definition: Definition<'_>) -> bool {
        let in_minority = self.shared.get().filter(|_| self.minority() == Some(Minority::InCluster));
        let Some(definitions) = in_minority.and_then(Weak::upgrade) else { return false };
        let key = match definition {
            Definition::Exchange(name) if is_predeclared(name) => return true,
            Definition::Exchange(name) => (MetaTable::Exchanges, records::key(&[vhost, name])),
            Definition::Queue(name) => (MetaTable::Queues, records::key(&[vhost, name])),
            Definition::Binding(binding) => (MetaTable::Bindings, records::binding_key(vhost, binding)),
        };
        let tables = definitions.tables.lock();
        tables.get(&key).is_some() && !definitions.progress.lock().is_changing(&key)
    }
}
