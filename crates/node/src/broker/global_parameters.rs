//! Runtime parameters: global ones, and those of virtual hosts that the broker does not use.

use std::collections::BTreeMap;

use posthouse_model::field::FieldValue;
use serde_json::Value;

use crate::broker::Broker;
use crate::definitions::records;
use crate::vhost::VirtualHost;

impl Broker {
    /// The global parameter with the cluster's name.
    pub const CLUSTER_NAME: &str = "cluster_name";

    /// Global parameters, by name.
    pub fn global_parameters(&self) -> BTreeMap<String, Value> {
        self.parameters.lock().clone()
    }

    /// Reads a global parameter; none when there is none of that name.
    pub fn with_global_parameter<T>(&self, name: &str, look: impl FnOnce(&Value) -> T) -> Option<T> {
        self.parameters.lock().get(name).map(look)
    }

    /// The cluster's name: this node's, unless one was set.
    pub fn cluster_name(&self) -> String {
        let set = self.with_global_parameter(Self::CLUSTER_NAME, |name| name.as_str().map(str::to_owned));
        set.flatten().unwrap_or_else(|| self.settings().node_name.clone())
    }

    /// Sets a global parameter.
    pub(crate) fn put_global_parameter(&self, name: &str, value: Value) {
        let mut parameters = self.parameters.lock();
        // Under the lock, so that changes are stored in the order in which they were made.
        self.persist(vec![records::put_global_parameter(name, &value)]);
        self.events.emit("parameter.set", |fields| {
            fields
                .text("component", "global")
                .text("name", name)
                .with("value", FieldValue::string(&value.to_string()))
        });
        parameters.insert(name.to_owned(), value);
    }

    /// Removes a global parameter; false when there is none of that name.
    pub(crate) fn remove_global_parameter(&self, name: &str) -> bool {
        let mut parameters = self.parameters.lock();
        let removed = parameters.remove(name).is_some();
        if removed {
            self.persist(vec![records::delete_global_parameter(name)]);
            self.events
                .emit("parameter.cleared", |fields| fields.text("component", "global").text("name", name));
        }
        removed
    }

    /// Restores a stored global parameter.
    pub(crate) fn restore_global_parameter(&self, name: String, value: Value) {
        self.parameters.lock().insert(name, value);
    }

    /// Sets a parameter of a virtual host that the broker does not use.
    pub(crate) fn put_parameter(&self, vhost: &VirtualHost, component: String, name: String, value: Value) {
        vhost.change(|inner| {
            self.persist(vec![records::put_parameter(vhost.name(), &component, &name, &value)]);
            inner.parameters.insert((component, name), value);
        });
    }
}
