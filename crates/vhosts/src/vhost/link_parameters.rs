//! The parameters of shovels and federation, and the hidden ones that are stored and deleted with them.

use std::hash::Hasher;

use fnv::FnvHasher;
use serde_json::Value;

use crate::store::Store;
use crate::vhost::VirtualHost;

/// The component of a shovel.
pub const SHOVEL: &str = "shovel";

/// The component of a broker that exchanges and queues are federated from.
pub const UPSTREAM: &str = "federation-upstream";

/// The component of a list of such brokers.
pub const UPSTREAM_SET: &str = "federation-upstream-set";

/// The component of a virtual host's migration from RabbitMQ.
pub const MIGRATION: &str = "migration";

/// The global parameter in which the steps of a migration note RabbitMQ's delivery limits.
pub const MIGRATION_NOTES: &str = "posthouse-migration";

/// How the problem of a migration's link begins while it takes no messages, to spare a delivery limit.
pub const HALTED: &str = "halted";

/// The components that make links, and have a switch.
pub const COMPONENTS: [&str; 3] = [SHOVEL, UPSTREAM, MIGRATION];

/// The component of switches and of progress, which is neither listed nor exported.
pub const SWITCH: &str = "link-switch";

/// Whether the links of a parameter run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Switch {
    /// They do.
    On,
    /// An operator has paused them.
    Paused,
    /// A review has paused them. The value is the user who may have set them.
    Held,
    /// They have never run here: an earlier release or a migration has stored the parameter. What they name upstream
    /// may belong to another broker.
    Unused,
}

impl Switch {
    /// The name of the parameter that is the switch of this one.
    pub fn name_for(component: &str, name: &str) -> String {
        format!("{component} {name}")
    }

    /// Reads the value of the hidden parameter.
    pub fn of_value(value: Option<&Value>) -> Self {
        match value {
            None => Self::Unused,
            Some(Value::Bool(true)) => Self::On,
            Some(Value::String(_)) => Self::Held,
            Some(_) => Self::Paused,
        }
    }
}

/// The name of the parameter with the progress of this one.
pub fn progress_name(component: &str, name: &str) -> String {
    format!("progress {}", Switch::name_for(component, name))
}

/// How the names of the parameters with a migration's cuts begin. Each queue has its own, so that no node overwrites
/// the count of another.
pub fn cuts_prefix(component: &str, name: &str) -> String {
    format!("cuts {} ", hash(&Switch::name_for(component, name)))
}

/// The name of the parameter with the user who has set this one.
pub fn author_name(component: &str, name: &str) -> String {
    format!("author {}", hash(&Switch::name_for(component, name)))
}

/// Returns the component, the name and the value of each shovel, upstream and migration.
pub fn links(vhost: &VirtualHost) -> Vec<(&'static str, String, Value)> {
    let mut links = Vec::new();
    vhost.look(|inner| {
        for component in COMPONENTS {
            let from = inner.parameters.range((component.to_owned(), String::new())..);
            let own = from.take_while(|((other, _), _)| other == component);
            links.extend(own.map(|((_, name), value)| (component, name.clone(), value.clone())));
        }
    });
    links
}

/// Estimates the memory of a link's definition and of its hidden parameters.
pub fn definition_bytes(value: &Value) -> usize {
    1024 + value.to_string().len()
}

/// The name of the parameter with the approval of this shovel.
pub fn approval_name(shovel: &str) -> String {
    format!("approval {}", hash(shovel))
}

/// The value of the parameter that approves this definition of a shovel.
pub fn approval(definition: &Value) -> Value {
    hash(&definition.to_string()).into()
}

/// The value of a runtime parameter.
pub fn parameter(vhost: &VirtualHost, component: &str, name: &str) -> Option<Value> {
    vhost.look(|inner| inner.parameters.get(&(component.to_owned(), name.to_owned())).cloned())
}

/// Approves this definition of a shovel, or none.
pub fn approve(vhost: &VirtualHost, store: &Store, shovel: &str, definition: Option<&Value>) {
    vhost.store_parameter(store, (SWITCH, &approval_name(shovel)), definition.map(approval).as_ref(), false);
}

/// Approves a definition that is about to be stored. The same one again proves nothing: a start may load an export.
/// Returns whether it replaces one that is held.
pub(crate) fn approve_change(
    vhost: &VirtualHost,
    store: &Store,
    shovel: &str,
    definition: Option<&Value>,
) -> bool {
    if parameter(vhost, SHOVEL, shovel).as_ref() == definition {
        return false;
    }
    approve(vhost, store, shovel, definition);
    parameter(vhost, SWITCH, &Switch::name_for(SHOVEL, shovel)).is_some_and(|switch| switch.is_string())
}

/// Returns 16 digits that are the same on all nodes and in all releases (FNV-1a).
pub fn hash(text: &str) -> String {
    let mut hasher = FnvHasher::default();
    hasher.write(text.as_bytes());
    format!("{:016x}", hasher.finish())
}
