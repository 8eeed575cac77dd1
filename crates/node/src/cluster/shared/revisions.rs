//! Changes of a component's parameters that depend on all earlier ones, such as taking the next number.
//!
//! Each such change also replaces the component's *revision*, on condition that this is still the one that its node
//! had seen. It is decided before any node applies it. The revision is a parameter with a random id; its value has the
//! last id that each node has set, by which a node knows that it has won even if others have followed since.

use bytes::Bytes;
use posthouse_storage::meta::{MetaError, MetaOp, MetaTable};
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::definitions::{conditions, records};
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::validation::REVISION;
use serde_json::{Map, Value};

use super::progress::Stage;
use super::{Definitions, ops};

/// A state of a component in a virtual host.
#[derive(Default, PartialEq)]
pub struct Revision {
    id: DeclarationId,
    by_node: Map<String, Value>,
}

impl Definitions {
    /// The last revision that this node knows to be decided. The broker has it after a [catch-up](Self::catch_up).
    pub fn revision(&self, vhost: &str, component: &str) -> Revision {
        let key = (MetaTable::Parameters, records::key(&[vhost, REVISION, component]));
        let Some(value) = self.tables.lock().get(&key).cloned() else { return Revision::default() };
        let by_node =
            records::read_parameter(&key.1, &value).ok().and_then(|(_, it)| it.as_object().cloned());
        Revision { id: DeclarationId::of(&value), by_node: by_node.unwrap_or_default() }
    }

    /// Commits changes unless the revision is no longer `seen`. Returns whether it did; the nodes have then adopted
    /// them. A node makes one such call at a time.
    pub fn revise(
        &self,
        (vhost, component): (&VirtualHost, &str),
        mut seen: Revision,
        changes: &[MetaOp],
    ) -> Result<bool, MetaError> {
        let (name, node, id) = (vhost.name().as_str(), self.own.0.to_string(), DeclarationId::draw());
        let group = self.group.get().ok_or(MetaError::Undecided(0))?;
        seen.by_node.insert(node.clone(), id.0.into());
        let head = [
            conditions::if_same(MetaTable::Vhosts, &[name], vhost.look(|inner| inner.id.0)),
            conditions::if_same(MetaTable::Parameters, &[name, REVISION, component], seen.id.0),
            id.stamp(records::put_parameter(name, REVISION, component, &seen.by_node.into())),
        ];
        let change = Bytes::from(ops::encode(head.iter().chain(changes)));
        let mut progress = self.progress.lock();
        progress.propose_unapplied(change.len());
        // Under the lock, so that the order is that of the positions.
        group.propose(change);
        drop(progress);
        self.wait_for(Stage::Stored)?;
        let has_won = self.revision(name, component).by_node.get(&node) == Some(&id.0.into());
        if has_won {
            self.wait_for(Stage::Spread)?;
            self.wait_until_adopted();
        }
        Ok(has_won)
    }
}
