//! Applies policies to queues and exchanges.

use std::sync::Arc;

use posthouse_model::policy::Object;
use posthouse_model::queue_kind::QueueKind;

use crate::queue::handle::{QueueHandle, SHARED_SCHEDULE};
use crate::queue::role::QueueRole;
use crate::queue::services::Services;
use crate::queue::update::update;
use crate::queue::{expiry, paging};
use crate::replication::placement;
use crate::schedule::QUEUE_NAME;
use crate::vhost::policies::{AppliedPolicy, effective_settings};
use crate::vhost::{Inner, REPLY_QUEUE_PREFIX, VirtualHost};

/// Applies the policies anew to the queues and exchanges that a changed one matches, or has matched.
pub fn apply(services: &Services, vhost: &VirtualHost) {
    let changed = vhost.change(|inner| inner.apply_policies(services));
    // Not under the virtual host's lock: messages that this removes are logged.
    for queue in &changed {
        apply_settings(services, queue);
    }
    if !changed.is_empty() {
        vhost.change(|inner| inner.topology.forget_routes());
    }
}

/// Like [`apply`], for one queue of this node.
pub fn apply_to(services: &Services, vhost: &VirtualHost, queue: &Arc<QueueHandle>) {
    if vhost.change(|inner| inner.match_policies(services, queue)) {
        apply_settings(services, queue);
        vhost.change(|inner| inner.topology.forget_routes());
    }
}

/// Applies a queue's setup and policy to its messages. Both are read here and not earlier, so that the last of several
/// changes counts. When the queue begins or ceases to refuse messages, the virtual host must get a new epoch, which
/// sessions check.
pub fn apply_settings(services: &Services, queue: &Arc<QueueHandle>) {
    update(services, queue, |state, effects| {
        let settings = effective_settings(&state.setup, state.policy.as_deref());
        let lease_changes = state.machine.settings().expires_ms != settings.expires_ms;
        state.machine.set_settings(settings);
        paging::survey(services, queue, state);
        expiry::expire_now(services, queue, state);
        if lease_changes {
            expiry::begin_lease(effects, queue, state);
        }
    });
}

impl Inner {
    /// Applies policies to exchanges, and records those that apply to queues. Returns the queues whose settings change.
    fn apply_policies(&mut self, services: &Services) -> Vec<Arc<QueueHandle>> {
        let changes = self.policies.take_changes();
        self.apply_to_exchanges(|name| changes.concern(name));
        // Policies of a queue on another node are applied there. Any node may come to lead the queues of replication
        // groups.
        let is_here = |queue: &&Arc<QueueHandle>| {
            queue.definition.group.is_some() || !self.elsewhere.contains_key(&queue.id)
        };
        let queues = self.queues.values().filter(|queue| changes.concern(&queue.definition.name));
        let queues: Vec<_> = queues.filter(is_here).cloned().collect();
        queues.into_iter().filter(|queue| self.match_policies(services, queue)).collect()
    }

    /// Records the policies that apply to a queue. Returns whether its settings change.
    fn match_policies(&mut self, services: &Services, queue: &QueueHandle) -> bool {
        let mut state = queue.lock();
        let applied = self.queue_policy(state.setup.kind(), &queue.definition.name);
        let settings = effective_settings(&state.setup, applied.as_deref());
        if queue.definition.group.is_some()
            && effective_settings(&state.setup, state.policy.as_deref()).target_replicas
                != settings.target_replicas
        {
            placement::note_target(services, &queue.definition);
        }
        state.policy = applied;
        *state.machine.settings() != settings
    }

    /// Applies policies to every exchange.
    pub fn apply_exchange_policies(&mut self) {
        self.apply_to_exchanges(|_| true);
    }

    fn apply_to_exchanges(&mut self, is_meant: impl Fn(&str) -> bool) {
        let exchanges: Vec<_> =
            self.topology.exchange_names().filter(|name| is_meant(name)).cloned().collect();
        for exchange in &exchanges {
            self.apply_exchange_policy(exchange);
        }
    }

    /// The policies that apply to a queue.
    pub fn queue_policy(&mut self, kind: QueueKind, name: &str) -> Option<Arc<AppliedPolicy>> {
        takes_policies(name).then(|| self.policies.applied(Object::Queue(kind), name)).flatten()
    }

    /// Applies policies to an exchange.
    pub fn apply_exchange_policy(&mut self, name: &str) {
        let alternate = self.exchange_policy(name).and_then(|applied| applied.settings.alternate_exchange());
        self.topology.set_alternate_by_policy(name, alternate);
    }

    /// The policies that apply to an exchange; none for the default exchange.
    pub fn exchange_policy(&self, name: &str) -> Option<AppliedPolicy> {
        if name.is_empty() { None } else { self.policies.applied_now(Object::Exchange, name) }
    }
}

/// Whether policies apply to a queue: not to those behind `amq.rabbitmq.reply-to`, those of schedules, and internal
/// MQTT queues whose messages must not be lost, such as retained messages.
pub(super) fn takes_policies(name: &str) -> bool {
    let is_of_broker = [QUEUE_NAME, SHARED_SCHEDULE].contains(&name) || QueueRole::of(name).is_internal();
    !is_of_broker && !name.starts_with(REPLY_QUEUE_PREFIX)
}
