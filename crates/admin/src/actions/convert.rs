//! Converts a queue to another type while it is in use: classic to quorum or back.
//!
//! The queue keeps its identity, its messages with their numbers, and its consumers. Both types are the same machine,
//! so only its settings and the definition change. It also keeps its place, so in a cluster a queue of one node becomes
//! a quorum queue in another way (`features/upkeep/src/replicate.rs`). In steps:
//!
//! 1. A queue that becomes a quorum queue starts to log every message that arrives.
//! 2. Its transient messages are written to segments, and a checkpoint records them
//!    (`node/src/lifecycle/checkpoint.rs`).
//! 3. The new definition is committed. A crash before leaves the old type, one after it the new type; neither loses
//!    messages.
//! 4. The queue adopts the settings of its new type. The backlogs of its priorities differ from those that hold
//!    messages ([`posthouse_model::queue_settings::former_priorities`]), so that no message has to move.

use std::sync::Arc;

use posthouse_model::args::QueueArguments;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::durability::Durability;
use posthouse_node::actions::AdminError;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::queue_command::{QueueCommand, on_leader};
use posthouse_upkeep::replicate::replicate;
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::monitoring::events::declarations::queue_fields;
use posthouse_vhosts::queue::handle::{Machine, QueueHandle};
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::vhost::{VirtualHost, apply_policies};
use serde::{Deserialize, Serialize};

/// Limit of checkpoints until all messages are persisted: two are enough, unless the log needs some itself.
const CHECKPOINTS_MAX: u32 = 16;

/// Converts a queue and returns the type that it had. Blocks while its transient messages are written. Does nothing if
/// it already has the type.
///
/// # Errors
/// The virtual host or queue does not exist, the queue cannot have that type or is being converted, or the disk is
/// full. The queue is then unchanged, unless the error says otherwise.
pub fn convert(broker: &Broker, vhost: &str, name: &str, to: QueueKind) -> Result<QueueKind, AdminError> {
    if to == QueueKind::Quorum
        && let Some(from) = replicate(broker, vhost, name)?
    {
        return Ok(from);
    }
    kind_named(&on_leader(broker, vhost, name, &Convert { to: to.name().to_owned() })?)
}

/// Converts a queue in its place, and tells the name of the type that it had.
#[derive(Serialize, Deserialize)]
struct Convert {
    to: String,
}

impl QueueCommand for Convert {
    const NAME: &str = "convert";
    type Output = String;

    fn run(
        &self,
        broker: &Broker,
        vhost: &VirtualHost,
        queue: &Arc<QueueHandle>,
    ) -> Result<String, AdminError> {
        let to = kind_named(&self.to)?;
        let (from, setup) = begin(queue, to)?;
        if from != to {
            let converted = carry_out(broker, vhost, queue, (from, to), setup);
            if converted.is_err() {
                queue.set_persists_all(from != QueueKind::Classic);
            }
            queue.lock().converting = false;
            converted?;
        }
        Ok(from.name().to_owned())
    }
}

fn kind_named(name: &str) -> Result<QueueKind, AdminError> {
    QueueKind::from_name(name)
        .ok_or_else(|| AdminError::Invalid(format!("expected a queue type, got {name:?}")))
}

/// Checks that a queue can be converted, and marks it as converting. Returns its type and its new setup.
fn begin(queue: &QueueHandle, to: QueueKind) -> Result<(QueueKind, QueueSetup), AdminError> {
    let definition = &queue.definition;
    let resource = Resource::queue(&definition.vhost, &definition.name);
    let refused =
        |why: &str| Err(AdminError::NotConvertible(definition.name.to_string(), to.name(), why.into()));
    let mut state = queue.lock();
    let from = state.setup.kind();
    if state.deleted {
        return Err(BrokerError::no_queue(resource.vhost, resource.name).into());
    }
    if from == to {
        return Ok((from, state.setup.clone()));
    }
    if from == QueueKind::Stream || to == QueueKind::Stream {
        return refused("expected a classic or a quorum queue, and one of these as its new type");
    }
    if definition.is_in_database() {
        return refused("expected a queue that is in no database");
    }
    if to == QueueKind::Quorum && !definition.durable {
        return refused("expected a durable queue that is not exclusive");
    }
    if state.converting {
        return refused("it is being converted");
    }
    let arguments = state.setup.arguments_of(to);
    QueueArguments::parse(arguments.clone(), resource)?;
    let next = QueueSetup::declared(arguments);
    let (priorities, next_priorities) = (state.setup.settings().priorities(), next.settings().priorities());
    let is_empty = |backlog: u8| match &state.machine {
        Machine::Queue(machine) => machine.is_backlog_empty(backlog),
        Machine::Stream(_) => false,
    };
    let former_priorities = state.setup.former_priorities.converted(priorities, next_priorities, is_empty);
    let Some(former_priorities) = former_priorities else {
        if state.setup.former_priorities.is_empty() {
            return refused(
                "expected an x-max-priority of at most 127; declare a new queue of that type and move all messages \
                 there, with `posthouse ctl move_messages`",
            );
        }
        return refused(
            "messages from before earlier conversions take up the backlogs that it needs; consume these first, or \
             declare a new queue of that type and move all messages there, with `posthouse ctl move_messages`",
        );
    };
    state.converting = true;
    Ok((from, QueueSetup { former_priorities, paused: state.setup.paused, ..next }))
}

fn carry_out(
    broker: &Broker,
    vhost: &VirtualHost,
    queue: &Arc<QueueHandle>,
    (from, to): (QueueKind, QueueKind),
    setup: QueueSetup,
) -> Result<(), AdminError> {
    // A replicated queue has no transient messages.
    if to == QueueKind::Quorum && queue.definition.group.is_none() {
        queue.set_persists_all(true);
        persist_all(broker, queue)?;
    }
    if queue.definition.durable {
        // Under the virtual host's lock, so that a deleted queue is not stored again.
        vhost.change(|_| {
            check_exists(queue)?;
            broker.store().persist(vec![records::put_queue(queue.id, &queue.definition, &setup)]);
            Ok::<_, AdminError>(())
        })?;
        broker.store().meta().flush()?;
    }
    adopt_setup(vhost, queue, setup)?;
    // Not under the virtual host's lock: messages that this removes are logged.
    apply_policies::apply_settings(broker.services(), queue);
    // Publishers must look up again what the queue persists, which priorities it has, and whether it rejects messages.
    vhost.change(|inner| inner.topology.forget_routes());
    queue.set_persists_all(to != QueueKind::Classic);
    broker.events().emit("queue.converted", |fields| queue_fields(fields, queue).text("from", from.name()));
    Ok(())
}

/// Writes transient messages to segments and waits for a checkpoint that records them.
fn persist_all(broker: &Broker, queue: &QueueHandle) -> Result<(), AdminError> {
    let Some(storage) = broker.store().storage() else { return Ok(()) };
    let wal = storage.messages.wal();
    let mut until = None;
    for _ in 0..CHECKPOINTS_MAX {
        if until.is_none() {
            let mut state = queue.lock();
            if queue.durability(&state) == Durability::Memory {
                return Ok(());
            }
            state.machine.queue().into_iter().for_each(|machine| machine.close_transient_tails());
            let (blocks, appended) = (state.machine.blocks(), wal.appended());
            drop(state);
            until = blocks.to_persist().next().is_none().then_some(appended);
        }
        let done = wal.sync().and_then(|()| storage.messages.checkpoint(broker, false));
        match (done, until) {
            // A checkpoint records segments up to the first message that is only in the log. So the transient messages
            // are safe once everything logged before `until` is in segments.
            (Ok(report), Some(until)) if report.lsn >= until => return Ok(()),
            (Ok(_), _) => {}
            (Err(problem), _) => {
                if !problem.is_transient() {
                    broker.fatal(&problem.to_string());
                }
                return Err(not_persisted(queue, &problem.to_string()));
            }
        }
    }
    Err(not_persisted(queue, "they are damaged, or the broker is stopping"))
}

fn not_persisted(queue: &QueueHandle, why: &str) -> AdminError {
    let why = format!("its transient messages cannot be made durable: {why}");
    AdminError::NotConvertible(queue.definition.name.to_string(), QueueKind::Quorum.name(), why)
}

/// Sets the queue's new setup, and the policy that applies to its new type.
fn adopt_setup(vhost: &VirtualHost, queue: &QueueHandle, setup: QueueSetup) -> Result<(), AdminError> {
    vhost.change(|inner| {
        check_exists(queue)?;
        let applied = inner.queue_policy(setup.kind(), &queue.definition.name);
        let mut state = queue.lock();
        state.policy = applied;
        queue.set_setup(&mut state, setup);
        Ok(())
    })
}

/// Fails if the queue was deleted meanwhile.
fn check_exists(queue: &QueueHandle) -> Result<(), AdminError> {
    let definition = &queue.definition;
    match queue.lock().deleted {
        true => Err(BrokerError::no_queue(&definition.vhost, &definition.name).into()),
        false => Ok(()),
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    Convert::serve(broker);
}

#[cfg(test)]
mod tests {
    use posthouse_model::policy::{Policy, PolicyKind};
    use posthouse_node::actions::set_policy::set_policy;
    use posthouse_node::broker::declare::QueueDeclaration;
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use serde_json::json;

    use crate::actions::convert::*;

    #[test]
    fn policy_set_during_a_conversion_stays_in_force() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let declaration = QueueDeclaration { name: "q".into(), durable: true, ..QueueDeclaration::default() };
        broker.declare_queue(&vhost, declaration, 1).unwrap();
        let queue = vhost.find_queue("q").unwrap();
        let set_length = |max_length: u64| {
            let value = json!({"pattern": "q", "definition": {"max-length": max_length}});
            set_policy(
                &broker,
                "/",
                PolicyKind::User,
                Policy::from_value("p", &value, PolicyKind::User).unwrap(),
            )
            .unwrap();
        };
        let length = || queue.lock().machine.settings().max_length;
        set_length(5);
        assert_eq!(length(), Some(5));
        let (_, setup) = begin(&queue, QueueKind::Quorum).unwrap();
        adopt_setup(&vhost, &queue, setup).unwrap();
        set_length(3);
        apply_policies::apply_settings(broker.services(), &queue);
        assert_eq!(length(), Some(3));
        assert_eq!(queue.lock().setup.kind(), QueueKind::Quorum);
    }
}
