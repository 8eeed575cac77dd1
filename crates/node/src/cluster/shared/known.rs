//! Declarations that change nothing. Positions are passed in order, so a reply that waited for the latest one would be
//! held up by any other client's change, in a minority for long.

use std::sync::Weak;

use posthouse_queue::topology::BindingRecord;
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::definitions::records;

use super::tables::is_predeclared;
use crate::broker::Broker;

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
    /// Returns the position in the metadata store that the reply to a declaration must wait for.
    pub fn position_of(&self, vhost: &str, definition: Definition<'_>) -> u64 {
        let Some(definitions) = self.shared.get().and_then(Weak::upgrade) else {
            return self.store().applied();
        };
        let key = match definition {
            Definition::Exchange(name) if is_predeclared(name) => return 0,
            Definition::Exchange(name) => (MetaTable::Exchanges, records::key(&[vhost, name])),
            Definition::Queue(name) => (MetaTable::Queues, records::key(&[vhost, name])),
            Definition::Binding(binding) => (MetaTable::Bindings, records::binding_key(vhost, binding)),
        };
        let tables = definitions.tables.lock();
        let progress = definitions.progress.lock();
        let is_decided = tables.get(&key).is_some() && !progress.is_changing(&key);
        if is_decided { progress.before_undecided() } else { self.store().applied() }
    }
}
