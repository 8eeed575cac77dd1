//! Definitions in the form of the metadata store.
//!
//! Keys are JSON arrays of names, values JSON objects with a version. Field tables are stored as the base64 of their
//! AMQP encoding, which preserves every type.
//!
//! ```text
//! vhosts      ["/"]                                         {"v":2, "metadata":{"description":"", "tags":[]}}
//! queues      ["/", "orders"]                               {"v":1 to 5, "id":7, "auto_delete":false,
//!                                                            "arguments":"AAAAAA==", "former":[[0,31,4]], "base":32}
//! exchanges   ["/", "logs"]                                 {"v":1, "type":"fanout", "auto_delete":..,
//!                                                            "internal":.., "arguments":".."}
//! bindings    ["/", "logs", "queue", "orders", "key", ".."] {"v":1}
//! parameters  ["/", "policy", "ttl"]                        {"v":1, "value":{"pattern":"^a", ..}}
//! global_parameters  ["cluster_name"]                       {"v":1, "value":"a"}
//! system      next-queue-id                                 decimal text: no id at or above it was assigned
//! system      ["schedule", "/"]                             {"v":1, "id":9}: the queue of scheduled messages
//! system      ["seen", "/", "once"]                         {"v":1, "id":8}: the queue id of an exchange's
//!                                                           deduplication window in the log
//! ```
//!
//! Everything has version 1 except virtual hosts, which have version 2 (version 1 had no metadata), and queues with
//! several priorities, so that a broker that would mix these up does not read them: queues with priorities have
//! version 2, and those with backlogs of former types ([`posthouse_model::queue_settings::former_priorities`]) version
//! 4: `former` has for each type its first backlog, its highest priority and that of messages without one, and `base`
//! is the first backlog of the current type. In version 3 types have no first backlogs: the first type began at 0, and
//! the others each after the one before. Streams of a replication group have version 5: other brokers would make quorum
//! queues of them. Queues in a database have version 6: other brokers would take its group for a replication group.
//! A queue that has moved between groups has `"moved":{"origin":7, "former":9, "epoch_base":103}`, in any version.
//! A restored stream has its original id as `first_id`, in any version. Virtual hosts, exchanges and windows may have
//! the field `declaration` (`../declarations.rs`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldTable;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::former_priorities::FormerPriorities;
use posthouse_model::queue_settings::priorities::Priorities;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, TopologyChange};
use posthouse_storage::meta::{MetaOp, MetaTable};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::queue::handle::QueueDefinition;
use crate::queue::setup::{Lineage, PackedId, QueueSetup};
use crate::replication::ids::GroupId;
use crate::vhost::metadata::{InvalidMetadata, VhostMetadata};

/// The version written, and the newest read, of everything but virtual hosts and queues with priorities.
const VERSION: u32 = 1;
/// The version of queues with priorities.
const PRIORITIES_VERSION: u32 = 2;
/// The version of queues that have backlogs of former types, one after the other from 0 on; it is only read.
const FORMER_PRIORITIES_IN_A_ROW_VERSION: u32 = 3;
/// The version of queues that have backlogs of former types.
const FORMER_PRIORITIES_VERSION: u32 = 4;
/// The version of replicated streams.
const REPLICATED_STREAM_VERSION: u32 = 5;
/// The version of queues in a database.
const DATABASE_VERSION: u32 = 6;
/// Prefix of the keys of schedules.
const SCHEDULE: &str = "schedule";
/// Prefix of the keys of deduplication windows.
const WINDOW: &str = "seen";
/// The version of virtual hosts.
const VHOST_VERSION: u32 = 2;

/// A definition that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read a definition in table {table}: {problem}")]
pub struct RecordError {
    /// The table it is in.
    pub table: &'static str,
    /// The mistake.
    pub problem: String,
}

#[derive(Serialize, Deserialize)]
struct Bare {
    v: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_zero(base: &u8) -> bool {
    *base == 0
}

#[derive(Serialize, Deserialize)]
struct QueueValue {
    v: u32,
    id: u64,
    auto_delete: bool,
    arguments: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<Vec<u8>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    base: u8,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<GroupId>,
    /// The queue exists only while its node runs; the other nodes of the cluster know it during that time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    transient: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    exclusive: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_id: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moved: Option<Box<Lineage>>,
}

#[derive(Serialize, Deserialize)]
struct ExchangeValue {
    v: u32,
    #[serde(rename = "type")]
    kind: String,
    auto_delete: bool,
    internal: bool,
    arguments: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    transient: bool,
}

#[derive(Serialize, Deserialize)]
struct VhostValue {
    v: u32,
    #[serde(default)]
    metadata: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct IdentityValue {
    v: u32,
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct ParameterValue {
    v: u32,
    value: Value,
}

/// Stores a virtual host.
pub fn put_vhost(name: &str, metadata: &VhostMetadata) -> MetaOp {
    let value = VhostValue { v: VHOST_VERSION, metadata: metadata.to_value() };
    put(MetaTable::Vhosts, &[name], &value)
}

/// Deletes a virtual host.
pub fn delete_vhost(name: &str) -> MetaOp {
    MetaOp::Delete { table: MetaTable::Vhosts, key: key(&[name]) }
}

/// Reads a virtual host's name and metadata.
pub fn read_vhost(raw_key: &[u8], value: &[u8]) -> Result<(Name, VhostMetadata), RecordError> {
    let table = MetaTable::Vhosts.name();
    let value: VhostValue = read_value_up_to(VHOST_VERSION, table, value)?;
    let [name] = read_key(table, raw_key)?;
    let mut metadata = VhostMetadata::default();
    let bad = |problem: InvalidMetadata| RecordError {
        table,
        problem: format!("virtual host '{name}': {problem}"),
    };
    metadata.update(&Value::Object(value.metadata)).map_err(bad)?;
    Ok((read_name(table, &name)?, metadata))
}

/// Placeholder owner of an exclusive queue on another node: it matches no local connection.
const ELSEWHERE: u64 = u64::MAX;

/// Stores a queue that is durable, or that other nodes must know.
pub fn put_queue(id: QueueId, definition: &QueueDefinition, setup: &QueueSetup) -> MetaOp {
    let value = QueueValue {
        v: match setup.settings() {
            _ if definition.is_in_database() => DATABASE_VERSION,
            _ if setup.kind() == QueueKind::Stream && definition.group.is_some() => REPLICATED_STREAM_VERSION,
            settings if !settings.former_priorities.is_empty() => FORMER_PRIORITIES_VERSION,
            settings if settings.max_priority > 0 => PRIORITIES_VERSION,
            _ => VERSION,
        },
        id: id.0,
        auto_delete: definition.auto_delete,
        arguments: write_table(&setup.arguments),
        former: setup
            .former_priorities
            .types()
            .iter()
            .map(|priorities| vec![priorities.base, priorities.max, priorities.default])
            .collect(),
        base: setup.former_priorities.base(),
        paused: setup.paused,
        group: definition.group,
        transient: !definition.durable,
        exclusive: definition.owner.is_some(),
        first_id: setup.first_id.get().map(|id| id.0),
        moved: setup.moved.clone(),
    };
    put(MetaTable::Queues, &[&definition.vhost, &definition.name], &value)
}

/// Deletes a queue.
pub fn delete_queue(vhost: &str, name: &str) -> MetaOp {
    MetaOp::Delete { table: MetaTable::Queues, key: key(&[vhost, name]) }
}

/// Reads a queue.
pub fn read_queue(
    raw_key: &[u8],
    value: &[u8],
) -> Result<(QueueId, QueueDefinition, QueueSetup), RecordError> {
    let table = MetaTable::Queues.name();
    let value: QueueValue = read_value_up_to(DATABASE_VERSION, table, value)?;
    let [vhost, name] = read_key(table, raw_key)?;
    let definition = QueueDefinition {
        vhost: read_name(table, &vhost)?,
        name: read_name(table, &name)?,
        durable: !value.transient,
        auto_delete: value.auto_delete,
        owner: value.exclusive.then_some(ELSEWHERE),
        group: value.group,
    };
    let bad = || RecordError {
        table,
        problem: format!(
            "expected former backlogs apart from each other, 255 at most, got {:?} and {}",
            value.former, value.base
        ),
    };
    let former_priorities = read_former_priorities(&value).ok_or_else(bad)?;
    let declared = QueueSetup::declared(read_table(table, &value.arguments)?);
    let setup = QueueSetup {
        former_priorities,
        paused: value.paused,
        first_id: PackedId::new(value.first_id.map(QueueId)),
        moved: value.moved.clone(),
        ..declared
    };
    let settings = setup.settings();
    if setup.former_priorities.base().checked_add(settings.max_priority).is_none() {
        return Err(bad());
    }
    Ok((QueueId(value.id), definition, setup))
}

/// Reads the backlogs of former types; none when they are invalid.
fn read_former_priorities(value: &QueueValue) -> Option<FormerPriorities> {
    let (mut types, mut next) = (Vec::new(), 0u8);
    for priorities in &value.former {
        let priorities = match priorities[..] {
            [max, default] if value.v <= FORMER_PRIORITIES_IN_A_ROW_VERSION => {
                Priorities { base: next, max, default }
            }
            [base, max, default] if value.v > FORMER_PRIORITIES_IN_A_ROW_VERSION => {
                Priorities { base, max, default }
            }
            _ => return None,
        };
        next = priorities.base.checked_add(priorities.max)?.checked_add(1)?;
        types.push(priorities);
    }
    let base = if value.v <= FORMER_PRIORITIES_IN_A_ROW_VERSION { next } else { value.base };
    FormerPriorities::of(&types, base)
}

/// Stores or deletes an exchange or a binding.
pub fn topology_change(vhost: &str, change: &TopologyChange) -> MetaOp {
    match change {
        TopologyChange::PutExchange(exchange) => {
            let value = ExchangeValue {
                v: VERSION,
                kind: exchange.kind.name().to_owned(),
                auto_delete: exchange.auto_delete,
                internal: exchange.internal,
                arguments: write_table(&exchange.arguments),
                transient: !exchange.durable,
            };
            put(MetaTable::Exchanges, &[vhost, &exchange.name], &value)
        }
        TopologyChange::DeleteExchange(name) => {
            MetaOp::Delete { table: MetaTable::Exchanges, key: key(&[vhost, name]) }
        }
        TopologyChange::PutBinding(binding) => {
            let value = serde_json::to_vec(&Bare { v: VERSION }).unwrap_or_default();
            MetaOp::Put { table: MetaTable::Bindings, key: binding_key(vhost, binding), value }
        }
        TopologyChange::DeleteBinding(binding) => {
            MetaOp::Delete { table: MetaTable::Bindings, key: binding_key(vhost, binding) }
        }
    }
}

/// Reads an exchange and its virtual host.
pub fn read_exchange(raw_key: &[u8], value: &[u8]) -> Result<(Name, TopologyChange), RecordError> {
    let table = MetaTable::Exchanges.name();
    let value: ExchangeValue = read_value(table, value)?;
    let [vhost, name] = read_key(table, raw_key)?;
    let kind = ExchangeKind::parse(&value.kind).map_err(|e| RecordError { table, problem: e.to_string() })?;
    let exchange = ExchangeRecord {
        name: read_name(table, &name)?,
        kind,
        durable: !value.transient,
        auto_delete: value.auto_delete,
        internal: value.internal,
        arguments: read_table(table, &value.arguments)?,
    };
    Ok((read_name(table, &vhost)?, TopologyChange::PutExchange(exchange)))
}

/// Reads a binding and its virtual host.
pub fn read_binding(raw_key: &[u8], value: &[u8]) -> Result<(Name, TopologyChange), RecordError> {
    let table = MetaTable::Bindings.name();
    let _: Bare = read_value(table, value)?;
    let [vhost, source, kind, destination, routing_key, arguments] = read_key(table, raw_key)?;
    let destination = read_name(table, &destination)?;
    let binding = BindingRecord {
        source: read_name(table, &source)?,
        destination: match kind.as_str() {
            "queue" => DestinationName::Queue(destination),
            "exchange" => DestinationName::Exchange(destination),
            other => {
                let problem = format!("expected a binding to a queue or an exchange, got {other:?}");
                return Err(RecordError { table, problem });
            }
        },
        routing_key: read_name(table, &routing_key)?,
        arguments: read_table(table, &arguments)?,
    };
    Ok((read_name(table, &vhost)?, TopologyChange::PutBinding(binding)))
}

/// The component and the name of the runtime parameter that holds a virtual host's limits.
pub const VHOST_LIMITS: &str = "vhost-limits";
/// See [`VHOST_LIMITS`].
pub const LIMITS: &str = "limits";

/// Stores a runtime parameter of a virtual host, such as a policy.
pub fn put_parameter(vhost: &str, component: &str, name: &str, value: &Value) -> MetaOp {
    let value = ParameterValue { v: VERSION, value: value.clone() };
    put(MetaTable::Parameters, &[vhost, component, name], &value)
}

/// Deletes a runtime parameter of a virtual host.
pub fn delete_parameter(vhost: &str, component: &str, name: &str) -> MetaOp {
    MetaOp::Delete { table: MetaTable::Parameters, key: key(&[vhost, component, name]) }
}

/// Reads a runtime parameter: virtual host, component, name and value.
pub fn read_parameter(raw_key: &[u8], value: &[u8]) -> Result<([String; 3], Value), RecordError> {
    let table = MetaTable::Parameters.name();
    let value: ParameterValue = read_value(table, value)?;
    Ok((read_key(table, raw_key)?, value.value))
}

/// Stores a global parameter.
pub fn put_global_parameter(name: &str, value: &Value) -> MetaOp {
    put(MetaTable::GlobalParameters, &[name], &ParameterValue { v: VERSION, value: value.clone() })
}

/// Deletes a global parameter.
pub fn delete_global_parameter(name: &str) -> MetaOp {
    MetaOp::Delete { table: MetaTable::GlobalParameters, key: key(&[name]) }
}

/// Reads a global parameter: name and value.
pub fn read_global_parameter(raw_key: &[u8], value: &[u8]) -> Result<(String, Value), RecordError> {
    let table = MetaTable::GlobalParameters.name();
    let value: ParameterValue = read_value(table, value)?;
    let [name] = read_key(table, raw_key)?;
    Ok((name, value.value))
}

/// Stores the lowest queue id that was not assigned.
pub fn put_next_queue_id(next: u64) -> MetaOp {
    MetaOp::Put {
        table: MetaTable::System,
        key: NEXT_QUEUE_ID.to_vec(),
        value: next.to_string().into_bytes(),
    }
}

/// Stores the id of the queue with a virtual host's scheduled messages.
pub fn put_schedule(vhost: &str, id: QueueId) -> MetaOp {
    put(MetaTable::System, &[SCHEDULE, vhost], &IdentityValue { v: VERSION, id: id.0 })
}

/// Deletes the id of a virtual host's schedule queue.
pub fn delete_schedule(vhost: &str) -> MetaOp {
    MetaOp::Delete { table: MetaTable::System, key: key(&[SCHEDULE, vhost]) }
}

/// Reads a schedule from an entry of the table `system`: the virtual host and the queue. `None` for other entries.
pub fn read_schedule(raw_key: &[u8], value: &[u8]) -> Result<Option<(Name, QueueId)>, RecordError> {
    let Ok([kind, vhost]) = read_key::<2>(MetaTable::System.name(), raw_key) else { return Ok(None) };
    if kind != SCHEDULE {
        return Ok(None);
    }
    let value: IdentityValue = read_value(MetaTable::System.name(), value)?;
    Ok(Some((Name::truncated(&vhost), QueueId(value.id))))
}

/// Stores the id that an exchange's deduplication window has in the log.
pub fn put_window(vhost: &str, exchange: &str, id: QueueId) -> MetaOp {
    put(MetaTable::System, &[WINDOW, vhost, exchange], &IdentityValue { v: VERSION, id: id.0 })
}

/// Deletes the id of an exchange's deduplication window.
pub fn delete_window(vhost: &str, exchange: &str) -> MetaOp {
    MetaOp::Delete { table: MetaTable::System, key: key(&[WINDOW, vhost, exchange]) }
}

/// Reads a deduplication window from an entry of the table `system`: virtual host, exchange and id. `None` for other
/// entries.
pub fn read_window(raw_key: &[u8], value: &[u8]) -> Result<Option<(Name, Name, QueueId)>, RecordError> {
    let Ok([kind, vhost, exchange]) = read_key::<3>(MetaTable::System.name(), raw_key) else {
        return Ok(None);
    };
    if kind != WINDOW {
        return Ok(None);
    }
    let value: IdentityValue = read_value(MetaTable::System.name(), value)?;
    Ok(Some((Name::truncated(&vhost), Name::truncated(&exchange), QueueId(value.id))))
}

/// The key of the lowest queue id that was not assigned.
pub const NEXT_QUEUE_ID: &[u8] = b"next-queue-id";

/// Reads the lowest queue id that was not assigned.
pub fn read_next_queue_id(value: &[u8]) -> Result<u64, RecordError> {
    let text = String::from_utf8_lossy(value);
    let problem = |_| format!("expected {} to be a decimal number, got {text:?}", "next-queue-id");
    text.parse().map_err(problem).map_err(|problem| RecordError { table: MetaTable::System.name(), problem })
}

/// The key of a binding.
pub fn binding_key(vhost: &str, binding: &BindingRecord) -> Vec<u8> {
    let kind = match binding.destination {
        DestinationName::Queue(_) => "queue",
        DestinationName::Exchange(_) => "exchange",
    };
    let arguments = write_table(&binding.arguments);
    key(&[vhost, &binding.source, kind, binding.destination.name(), &binding.routing_key, &arguments])
}

/// A record whose value is JSON.
pub fn put(table: MetaTable, names: &[&str], value: &impl Serialize) -> MetaOp {
    // Serialising a struct of numbers and texts cannot fail.
    MetaOp::Put { table, key: key(names), value: serde_json::to_vec(value).unwrap_or_default() }
}

/// A key of names.
pub fn key(names: &[&str]) -> Vec<u8> {
    serde_json::to_vec(names).unwrap_or_default()
}

fn read_key<const N: usize>(table: &'static str, raw: &[u8]) -> Result<[String; N], RecordError> {
    let names: Vec<String> =
        serde_json::from_slice(raw).map_err(|e| RecordError { table, problem: format!("bad key: {e}") })?;
    let got = names.len();
    let wrong = |_| RecordError { table, problem: format!("expected a key of {N} names, got {got}") };
    names.try_into().map_err(wrong)
}

fn read_value<T: for<'de> Deserialize<'de>>(table: &'static str, raw: &[u8]) -> Result<T, RecordError> {
    read_value_up_to(VERSION, table, raw)
}

fn read_value_up_to<T: for<'de> Deserialize<'de>>(
    newest: u32,
    table: &'static str,
    raw: &[u8],
) -> Result<T, RecordError> {
    let wrong = |e: serde_json::Error| RecordError { table, problem: format!("bad value: {e}") };
    let Bare { v } = serde_json::from_slice(raw).map_err(wrong)?;
    if v > newest {
        return Err(RecordError { table, problem: format!("expected version {newest} at most, got {v}") });
    }
    serde_json::from_slice(raw).map_err(wrong)
}

fn read_name(table: &'static str, text: &str) -> Result<Name, RecordError> {
    Name::new(text).map_err(|e| RecordError { table, problem: e.to_string() })
}

fn write_table(table: &FieldTable) -> String {
    let mut bytes = Vec::new();
    table.encode(&mut bytes);
    STANDARD.encode(bytes)
}

fn read_table(table: &'static str, text: &str) -> Result<FieldTable, RecordError> {
    let bytes = STANDARD.decode(text).map_err(|e| RecordError { table, problem: e.to_string() })?;
    let (fields, _) =
        FieldTable::decode(&bytes).map_err(|e| RecordError { table, problem: e.to_string() })?;
    Ok(fields)
}

#[cfg(test)]
mod tests;
