//! Restores a broker's virtual hosts, users and queues from a data directory.

use std::collections::HashSet;
use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_auth::authorities::Authorities;
use posthouse_auth::users::{AuthChange, PermissionRecord, TopicPermissionRecord, User};
use posthouse_database::NOT_BUILT;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::ids::{QueueId, Seq, first_of_backlog};
use posthouse_model::limits::VhostLimits;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;
use posthouse_model::policy::{Policy, PolicyKind};
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::QueueRecord;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_queue::durable::{self, DurableQueue};
use posthouse_queue::topology::{DestinationName, TopologyChange};
use posthouse_storage::engine::{OWN_NOTES, Recovered, RecoveredQueue};
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::clock;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::definitions::records::{self, RecordError};
use posthouse_vhosts::queue::handle::{Machine, QueueDefinition, QueueHandle};
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::queue::segments::SegmentsOfQueue;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::queue::update::{Effects, update_current};
use posthouse_vhosts::queue::{expiry, paging, streams};
use posthouse_vhosts::random::Random;
use posthouse_vhosts::replication::groups::Groups;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::lanes;
use posthouse_vhosts::replication::nodes::NodeNumber;
use posthouse_vhosts::schedule::QUEUE_NAME;
use posthouse_vhosts::store::Store;
use posthouse_vhosts::vhost::all::VirtualHosts;
use posthouse_vhosts::vhost::policies::effective_settings;
use posthouse_vhosts::vhost::{Inner, VirtualHost};
use tracing::{error, info, warn};

use crate::broker::Broker;
use crate::broker::global_parameters::GlobalParameters;
use crate::cluster::converting::{Former, Remainders};
use crate::cluster::moving::successors;
use crate::cluster::replicated::roles;
use crate::cluster::shared::conversions::Conversion;
use crate::lifecycle::start::{StartError, UndefinedQueues, first_member, orphans, remainders};

/// Restores definitions, and queues with their messages. Nothing in the directory is changed before everything was read
/// and found to belong together. Messages that the queues' settings remove are logged by [`begin`].
pub(super) fn restore(
    broker: &Arc<Broker>,
    mut recovered: Recovered,
    undefined_queues: UndefinedQueues,
) -> Result<Vec<Arc<QueueHandle>>, StartError> {
    let meta = broker.store().meta();
    for (key, value) in meta.scan(MetaTable::Vhosts)? {
        let (name, metadata) = records::read_vhost(&key, &value)?;
        broker.vhosts().insert(Arc::new(broker.new_vhost(&name, DeclarationId::of(&value), metadata)));
    }
    restore_users(broker.store(), broker.authorities(), highest_publisher(&recovered))?;
    restore_parameters(broker.vhosts(), broker.store(), broker.authorities(), broker.parameters())?;
    let (queues, windows) = restore_queues(broker, &mut recovered, undefined_queues)?;
    for (key, value) in meta.scan(MetaTable::Exchanges)? {
        let (vhost, change) = records::read_exchange(&key, &value)?;
        restore_topology(broker.vhosts(), &vhost, &change);
        if let (Ok(vhost), TopologyChange::PutExchange(exchange)) = (broker.vhost(&vhost), &change) {
            vhost.set_exchange_id(&exchange.name, DeclarationId::of(&value));
        }
    }
    restore_windows(broker.vhosts(), broker.store(), windows);
    for (key, value) in meta.scan(MetaTable::Bindings)? {
        let (vhost, change) = records::read_binding(&key, &value)?;
        if let TopologyChange::PutBinding(binding) = &change
            && let DestinationName::Queue(queue) = &binding.destination
            && broker.is_deleted_later(&vhost, queue)
        {
            continue;
        }
        restore_topology(broker.vhosts(), &vhost, &change);
    }
    for vhost in broker.vhosts().list() {
        if vhost.look(|inner| !inner.policies.is_empty()) {
            vhost.change(Inner::apply_exchange_policies);
        }
    }
    match broker.store().storage() {
        Some(_) if recovered.new && broker.vhosts().list().is_empty() => {
            info!("starting with an empty data directory")
        }
        Some(_) => {
            let messages = |queue: &Arc<QueueHandle>| {
                let state = queue.lock();
                state.machine.ready() + state.machine.delayed()
            };
            let messages: u64 = queues.iter().map(messages).sum();
            info!(messages, replayed = recovered.replayed_records, clean = recovered.clean, "recovered");
        }
        None => {}
    }
    Ok(queues)
}

/// Logs the messages that restored queues have removed, removes expired ones, and sets the queues' timers.
pub(super) fn begin(services: &Services, queues: &[Arc<QueueHandle>]) {
    for queue in queues {
        update_current(services, queue, |state, effects| {
            paging::survey(services, queue, state);
            streams::warn_of_large_segments(queue, &mut state.machine);
            expiry::begin_lease(effects, queue, state);
        });
    }
}

/// The highest number of a user among the recovered messages.
fn highest_publisher(recovered: &Recovered) -> UserNumber {
    let mut highest = UserNumber::NONE;
    for chunk in recovered.queues.iter().flat_map(|queue| queue.state.chunks()) {
        chunk.shares.divide(0, |user, _| highest = highest.max(user));
    }
    highest
}

fn restore_users(store: &Store, authorities: &Authorities, highest: UserNumber) -> Result<(), StartError> {
    let meta = store.meta();
    for (_, value) in meta.scan(MetaTable::Users)? {
        authorities.restore(AuthChange::PutUser(User::decode(&value)?))?;
    }
    store.persist_auth(&authorities.number_users(highest));
    for (_, value) in meta.scan(MetaTable::Permissions)? {
        authorities.restore(AuthChange::PutPermissions(PermissionRecord::decode(&value)?))?;
    }
    for (_, value) in meta.scan(MetaTable::TopicPermissions)? {
        authorities.restore(AuthChange::PutTopicPermissions(TopicPermissionRecord::decode(&value)?))?;
    }
    Ok(())
}

/// Creates the queues with their messages, and discards messages that belong to none.
fn restore_queues(
    broker: &Arc<Broker>,
    recovered: &mut Recovered,
    undefined_queues: UndefinedQueues,
) -> Result<(Vec<Arc<QueueHandle>>, Vec<FoundWindow>), StartError> {
    let mut found = Found::default();
    for backlog in std::mem::take(&mut recovered.queues) {
        found.entry(backlog.id.without_backlog()).or_default().push(backlog);
    }
    if let Some((own, commits)) = found.remove(&OWN_NOTES).zip(broker.commits.get()) {
        commits.book.restore(own.iter().flat_map(|backlog| backlog.state.notes()));
    }
    let groups = broker.services().groups().filter(|groups| groups.are_shared());
    let assign = |groups| first_member::assign_groups(broker.store().meta(), groups, &broker.nodes());
    let was_standalone = groups.map_or(Ok(false), assign)?;
    if groups.is_some() {
        // They are set once.
        let _ = broker.remainders.set(Remainders::default());
        let _ = broker.queue_moves.set(Default::default());
        let _ = broker.deleted_queues.set(Default::default());
    }
    let conversions =
        broker.remainders.get().map(|_| Conversion::read_all(broker.store().meta())).transpose()?;
    let mut queues = Vec::new();
    for (key, value) in broker.store().meta().scan(MetaTable::Queues)? {
        let (id, definition, setup) = records::read_queue(&key, &value)?;
        let Ok(vhost) = broker.vhost(&definition.vhost) else { continue };
        let conversion = conversions.as_ref().and_then(|all| all.get(&key));
        if conversion.is_some_and(|conversion| remainders::was_deleted(conversion, &recovered.deleted)) {
            broker.delete_later(id, &definition);
            continue;
        }
        let (id, backlogs) = match recovered.deleted.contains(&id) {
            true if broker.nodes().home_of(id).is_some() => (id, Vec::new()),
            true if broker.is_in_cluster() => {
                broker.delete_later(id, &definition);
                continue;
            }
            true => (renew_id(broker.store(), id, &definition, &setup), Vec::new()),
            false => (id, found.remove(&id).unwrap_or_default()),
        };
        let backlogs = match !recovered.clean
            && !was_standalone
            && has_remote_consumers(broker, id, &definition, &setup)
        {
            true => after_crash(id, effective_settings(&setup, None).max_priority, backlogs),
            false => backlogs,
        };
        let former = conversion.map_or(Ok(None), |it| remainders::restore(broker, &vhost, it, &mut found))?;
        queues.extend(former.as_ref().map(|former| former.queue.clone()));
        queues.push(restore_queue(broker, &vhost, id, (definition, setup), backlogs, former)?);
    }
    restore_schedules(broker, &mut found, &recovered.deleted)?;
    let windows = find_windows(broker.store(), &mut found)?;
    // A standalone broker has missed no definitions.
    if let Some(groups) = groups.filter(|_| !was_standalone) {
        restore_groups(groups, &mut found);
        successors::restore(broker)?;
    }
    if let Some(storage) = broker.store().storage() {
        let orphans = found.into_values().flatten().collect();
        orphans::discard(storage, broker.services().groups(), orphans, recovered.clean, undefined_queues)?;
    }
    Ok((queues, windows))
}

/// Restores the replication groups' record of the messages accepted from each node, and keeps messages of queues whose
/// definitions this node may have missed.
fn restore_groups(groups: &Groups, found: &mut Found) {
    for (id, backlogs) in found.extract_if(|id, _| lanes::group_of(*id).is_some()) {
        if let Some(group) = lanes::group_of(id) {
            groups.lanes().restore(group, backlogs.iter().flat_map(|backlog| backlog.state.notes()));
        }
    }
    groups.joining.keep_undefined(found.drain().collect());
}

/// Handles a queue whose deletion is in the log but not in the definitions. It was not confirmed, so the queue stays,
/// without its messages. It gets another id, because the log's records of the former one are void, whatever follows.
fn renew_id(store: &Store, former: QueueId, definition: &QueueDefinition, setup: &QueueSetup) -> QueueId {
    let id = store.next_queue_id();
    warn!(
        %former, %id, queue = %definition.name, vhost = %definition.vhost,
        "queue is empty: its deletion was interrupted"
    );
    store.persist(vec![records::put_queue(id, definition, setup)]);
    id
}

/// Adds a queue whose definition came from other nodes, in the place of `former` if there is one.
///
/// # Errors
/// Its arguments are invalid in this version.
pub(crate) fn restore_empty(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    id: QueueId,
    defined: (QueueDefinition, QueueSetup),
    former: Option<Former>,
) -> Result<Arc<QueueHandle>, StartError> {
    let groups = broker.services().groups();
    let backlogs = groups.map(|groups| groups.joining.take_undefined(id)).unwrap_or_default();
    let queue = restore_queue(broker, vhost, id, defined, backlogs, former)?;
    begin(broker.services(), std::slice::from_ref(&queue));
    broker.shards.get().filter(|_| queue.is_proxy).inspect(|shards| shards.note_buffered(&queue));
    Ok(queue)
}

pub(super) fn restore_queue(
    broker: &Arc<Broker>,
    vhost: &VirtualHost,
    id: QueueId,
    (definition, setup): (QueueDefinition, QueueSetup),
    mut backlogs: Vec<RecoveredQueue>,
    former: Option<Former>,
) -> Result<Arc<QueueHandle>, StartError> {
    let resource = Resource::queue(&definition.vhost, &definition.name);
    let kind = QueueKind::of(&setup.arguments, resource).map_err(unreadable)?;
    if kind == QueueKind::Stream {
        warn_of_arguments(&setup, &definition);
    }
    let groups = definition.group.and_then(|group| broker.services().groups_with(group));
    let groups = groups.filter(|groups| groups.are_shared());
    if groups.is_none() && definition.is_in_database() {
        return Err(StartError::Databases(format!("{resource} is in a database, and {NOT_BUILT}")));
    }
    let group = definition.group.zip(groups);
    groups.inspect(|groups| groups.placing.note_queue(&definition));
    // The queues of replication groups are on every node, if only as empty followers.
    let home = broker.nodes().home_of(id).filter(|_| group.is_none());
    let (kind, applied, settings) = match home {
        // A proxy for a queue on another node.
        Some(_) => (QueueKind::Classic, None, QueueSettings::default()),
        None => {
            let applied = vhost.change(|inner| inner.queue_policy(kind, &definition.name));
            let settings = effective_settings(&setup, applied.as_deref());
            (kind, applied, settings)
        }
    };
    let own = broker.nodes().own;
    if home.is_none() && group.is_none() && NodeNumber::of(id) != own && kind != QueueKind::Stream {
        backlogs = after_former_node(own, id, &settings, backlogs);
    }
    let follows = group.is_some_and(|(group, groups)| !groups.leads(group));
    let machine = if follows {
        let segments = broker.services().segments().map(|all| &**all);
        let mut segments = SegmentsOfQueue { segments, id, name: &definition.name };
        let states = backlogs.into_iter().map(|backlog| backlog.state).collect();
        durable::restore_following(kind, settings, states, &mut segments)
    } else {
        let (vhost, name) = (&definition.vhost, &*definition.name);
        let group = definition.group.filter(|_| home.is_none());
        Restoring { id, group, vhost, name, kind, settings }.machine(broker.services(), backlogs)
    };
    let queue = match home {
        Some(_) => broker.stand_in(id, definition, setup, machine),
        None => Arc::new(QueueHandle::new(id, definition, setup, machine, broker.memory().clone())),
    };
    queue.lock().policy = applied;
    vhost.change(|inner| {
        let leader =
            group.and_then(|(group, groups)| roles::assume(broker.services(), &queue, group, groups));
        if queue.is_shared_schedule() {
            broker.add_shared_schedule(inner, queue.clone());
        } else if !former.is_some_and(|former| broker.replace_queue(inner, former, &queue)) {
            inner.topology.add_queue(queue.definition.name.clone(), id, true);
        }
        broker.services().databases().inspect(|databases| databases.note_declared(&queue));
        inner.insert_queue(queue.clone());
        inner.moved.extend(queue.lock().setup.earlier_ids().map(|earlier| (earlier, id)));
        inner.elsewhere.extend(home.or(leader).map(|node| (id, node)));
    });
    Ok(queue)
}

/// An earlier build may have accepted an argument that it did not know. Without it the stream retains more.
fn warn_of_arguments(setup: &QueueSetup, QueueDefinition { vhost, name, .. }: &QueueDefinition) {
    if let Err(refused) = QueueSettings::check(&setup.arguments, Resource::queue(vhost, name)) {
        warn!(%vhost, queue = %name, problem = %refused, "ignoring invalid argument of a stream");
    }
}

/// A queue that this node has, as it is restored.
struct Restoring<'a> {
    id: QueueId,
    group: Option<GroupId>,
    vhost: &'a Name,
    name: &'a str,
    kind: QueueKind,
    settings: QueueSettings,
}

impl Restoring<'_> {
    /// Restores its machine from the recovered backlogs, and logs damage.
    fn machine(self, services: &Services, found: Vec<RecoveredQueue>) -> Machine {
        let Self { id, group, vhost, name, kind, settings } = self;
        let lost: u64 = found.iter().map(|backlog| backlog.lost).sum();
        if lost > 0 {
            error!(%vhost, queue = name, messages = lost, "messages lost to damage");
        }
        let states = found.into_iter().map(|backlog| backlog.state).collect();
        let mut segments = SegmentsOfQueue { segments: services.segments().map(|all| &**all), id, name };
        let restored = durable::restore(kind, settings, states, &mut segments, clock::now_ms());
        if restored.unknown_notes > 0 {
            error!(%vhost, queue = name, notes = restored.unknown_notes, "skipping queue state in an unknown format");
        }
        let mut effects = Effects::default();
        effects.noted((group, id), restored.corrections);
        effects.carry_out(services);
        restored.machine
    }
}

/// Starts a queue's sequence numbers above those it had on the node that this one replaced, so that late
/// acknowledgements of the old messages remove no new ones.
fn after_former_node(
    own: NodeNumber,
    id: QueueId,
    settings: &QueueSettings,
    found: Vec<RecoveredQueue>,
) -> Vec<RecoveredQueue> {
    /// No queue gets so many messages on one node.
    const SHIFT: u32 = 40;
    if !found.is_empty() || own == NodeNumber::default() {
        return found;
    }
    let empty = |backlog| skip(empty_backlog(id, backlog), backlog, Seq::from(own.0) << SHIFT);
    (0..=settings.max_priority).map(empty).collect()
}

/// Whether a queue is on this node alone, and consumers on other nodes may hold its messages.
fn has_remote_consumers(
    broker: &Broker,
    id: QueueId,
    definition: &QueueDefinition,
    setup: &QueueSetup,
) -> bool {
    broker.is_in_cluster()
        && broker.nodes().home_of(id).is_none()
        && definition.group.is_none()
        && setup.kind() != QueueKind::Stream
        && !QueueRole::of(&definition.name).is_local()
}

/// Skips the sequence numbers of the transient and unsynced messages that a crash has lost, so that their late
/// acknowledgements remove no new ones. The distance is random, because the next crash may lose it too.
fn after_crash(id: QueueId, max_priority: u8, mut found: Vec<RecoveredQueue>) -> Vec<RecoveredQueue> {
    const DISTANCE_MIN: Seq = 1 << 32;
    let distance = DISTANCE_MIN + Random::seeded().next_number() % (4 * DISTANCE_MIN);
    let mut restore = |backlog| {
        let empty = empty_backlog(id, backlog);
        let place = found.iter().position(|other| other.id == empty.id);
        skip(place.map_or(empty, |place| found.remove(place)), backlog, distance)
    };
    let mut skipped: Vec<_> = (0..=max_priority).map(&mut restore).collect();
    skipped.append(&mut found);
    skipped
}

fn empty_backlog(id: QueueId, backlog: u8) -> RecoveredQueue {
    RecoveredQueue {
        id: id.with_backlog_of(first_of_backlog(backlog)),
        lost: 0,
        state: DurableQueue::default(),
    }
}

/// Leaves the next sequence numbers of a backlog unused.
fn skip(mut found: RecoveredQueue, backlog: u8, distance: Seq) -> RecoveredQueue {
    let last = found.state.next_seq().max(first_of_backlog(backlog)) + distance;
    found.state.apply(QueueRecord::Removed(vec![(last, last)].into()));
    found
}

/// Recovered messages of each queue, by backlog.
pub(super) type Found = HashMap<QueueId, Vec<RecoveredQueue>, foldhash::fast::RandomState>;

/// Restores the scheduled messages of virtual hosts.
fn restore_schedules(
    broker: &Broker,
    found: &mut Found,
    deleted: &HashSet<QueueId>,
) -> Result<(), StartError> {
    for (key, value) in broker.store().meta().scan(MetaTable::System)? {
        let Some((vhost, mut id)) = records::read_schedule(&key, &value)? else { continue };
        let Ok(vhost) = broker.vhost(&vhost) else { continue };
        let backlogs = match deleted.contains(&id) {
            true => {
                // As with other queues, above: the log's records of the former id are void.
                id = broker.store().next_queue_id();
                broker.store().persist(vec![records::put_schedule(vhost.name(), id)]);
                Vec::new()
            }
            false => found.remove(&id).unwrap_or_default(),
        };
        let queue = Restoring {
            id,
            group: None,
            vhost: vhost.name(),
            name: QUEUE_NAME,
            kind: QueueKind::Classic,
            settings: QueueSettings::default(),
        };
        let machine = queue.machine(broker.services(), backlogs);
        broker.restore_schedule(&vhost, id, machine);
    }
    Ok(())
}

/// The recovered part of an exchange's deduplication window.
struct FoundWindow {
    vhost: Name,
    exchange: Name,
    /// The id of its exchange. Earlier releases stored none.
    declaration: Option<DeclarationId>,
    id: QueueId,
    backlogs: Vec<RecoveredQueue>,
}

/// Takes deduplication windows out of the recovered state.
fn find_windows(store: &Store, found: &mut Found) -> Result<Vec<FoundWindow>, StartError> {
    let mut windows = Vec::new();
    for (key, value) in store.meta().scan(MetaTable::System)? {
        if let Some((vhost, exchange, id)) = records::read_window(&key, &value)? {
            windows.push(FoundWindow {
                vhost,
                exchange,
                declaration: DeclarationId::read(&value),
                id,
                backlogs: found.remove(&id).unwrap_or_default(),
            });
        }
    }
    Ok(windows)
}

/// Restores the deduplication windows of exchanges. A node of a cluster may have stopped before it had dropped that of
/// a deleted exchange.
fn restore_windows(vhosts: &VirtualHosts, store: &Store, windows: Vec<FoundWindow>) {
    let now_ms = clock::now_ms();
    for FoundWindow { vhost: name, exchange, declaration, id, backlogs } in windows {
        let vhost = vhosts.get(&name).ok();
        let vhost = vhost.filter(|vhost| declaration.is_none_or(|of| of == vhost.exchange_id(&exchange)));
        let limits = vhost.as_ref().and_then(|vhost| vhost.with_topology(|all| all.window_limits(&exchange)));
        let Some((vhost, limits)) = vhost.zip(limits) else {
            store.persist(vec![records::delete_window(&name, &exchange)]);
            continue;
        };
        vhost.windows().restore(&exchange, id, &backlogs, limits, now_ms);
        if declaration.is_none() {
            store
                .persist(vec![vhost.exchange_id(&exchange).stamp(records::put_window(&name, &exchange, id))]);
        }
    }
}

/// Restores limits and policies, before the queues that they are for.
fn restore_parameters(
    vhosts: &VirtualHosts,
    store: &Store,
    authorities: &Authorities,
    parameters: &GlobalParameters,
) -> Result<(), StartError> {
    for (key, value) in store.meta().scan(MetaTable::GlobalParameters)? {
        let (name, value) = records::read_global_parameter(&key, &value)?;
        parameters.restore(name, value);
    }
    let table = MetaTable::Parameters;
    for (key, value) in store.meta().scan(table)? {
        let ([vhost_name, component, name], value) = records::read_parameter(&key, &value)?;
        posthouse_vhosts::vhost::user_numbers::note_parameter(authorities, (&component, &name), &value);
        let bad = |problem: String| RecordError {
            table: table.name(),
            problem: format!("{component} '{name}' in vhost '{vhost_name}': {problem}"),
        };
        let Ok(vhost) = vhosts.get(&vhost_name) else { continue };
        if component == records::VHOST_LIMITS {
            let limits = VhostLimits::from_value(&value).map_err(|e| bad(e.to_string()))?;
            vhost.change(|inner| inner.limits = limits);
            continue;
        }
        let kind = PolicyKind::ALL.into_iter().find(|kind| kind.component() == component);
        let Some(kind) = kind else {
            vhost.change_parameter((&component, &name), Some(&value), || {});
            continue;
        };
        let policy = Policy::from_value(&name, &value, kind).map_err(|e| bad(e.to_string()))?;
        vhost.change(|inner| inner.policies.set(kind, policy)).map_err(|e| bad(e.to_string()))?;
    }
    Ok(())
}

fn restore_topology(vhosts: &VirtualHosts, vhost: &Name, change: &TopologyChange) {
    let Ok(vhost) = vhosts.get(vhost) else { return };
    if !vhost.change(|inner| inner.topology.restore(change)) {
        warn!(vhost = %vhost.name(), ?change, "skipping invalid stored definition");
    }
}

fn unreadable(refused: BrokerError) -> RecordError {
    RecordError { table: MetaTable::Queues.name(), problem: refused.to_string() }
}
