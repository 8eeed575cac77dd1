//! Warns at the start of stored settings that acted differently in an earlier release.

use std::collections::BTreeSet;

use posthouse_model::errors::{Permission, ResourceKind};
use posthouse_model::exchange::ExchangeKind;
use posthouse_storage::meta::{MetaError, MetaOp, MetaTable};

use super::former_topics;
use crate::broker::Broker;
use crate::broker::declare::unique_name;
use crate::links::SHOVEL;
use crate::links::endpoint::Endpoint;
use crate::links::plan::{Plan, Target};
use crate::links::wanted::links_of;
use crate::queue::role::QueueRole;
use crate::vhost::skipped_policies;

/// How many objects of each kind are named.
const NAMED: usize = 5;

/// A change, and the objects that it concerns.
pub(crate) type Change = (&'static str, Vec<String>);

/// Names the queues that policies skip, and at the first start of this release the permissions that restrict more.
/// Names and guards the subscriptions whose topic is unknown.
///
/// # Errors
/// The metadata store cannot be read.
pub fn warn_of_stored_settings(broker: &Broker) -> Result<(), MetaError> {
    for vhost in broker.vhosts().list() {
        skipped_policies::log(&vhost, &vhost.skipped_by_policies());
        for queue in vhost.mark_unknown_topics(broker.store()) {
            tracing::warn!(
                vhost = %vhost.name(), %queue,
                "a subscription has lost its topic, so its users must be allowed to read all topics"
            );
        }
    }
    if let Some(pause) = broker.external_pause() {
        tracing::warn!("bridges, links, databases and backups are {pause}");
    }
    warn_once(broker, b"subscriptions_checked", || {
        let marked = (
            "a subscription is also guarded for the former topics of its messages",
            former_topics::mark(broker),
        );
        vec![limited_subscribers(broker), marked]
    })?;
    warn_once(broker, b"databases_checked", || vec![broker.queues_outside_their_databases()])?;
    warn_once(broker, b"validations_checked", || vec![wider_rules(broker)])?;
    warn_once(broker, b"shovels_checked", || vec![doubtful_shovels(broker)])?;
    warn_once(broker, b"permissions_checked", || stricter_permissions(broker))
}

/// Logs one warning of those changes that concern any object, unless this node's table `system` has the key `checked`.
/// Earlier releases ignore such keys.
pub(crate) fn warn_once(
    broker: &Broker,
    checked: &[u8],
    changes: impl FnOnce() -> Vec<Change>,
) -> Result<(), MetaError> {
    let (meta, table) = (broker.store().meta(), MetaTable::System);
    if meta.scan(table)?.iter().any(|(key, _)| key == checked) {
        return Ok(());
    }
    let changes: Vec<_> = changes().into_iter().filter_map(describe).collect();
    if !changes.is_empty() {
        tracing::warn!(
            "check these settings if they were made for an earlier release: {}",
            changes.join("; ")
        );
    }
    meta.store(vec![MetaOp::Put { table, key: checked.to_vec(), value: Vec::new() }]);
    Ok(())
}

/// The users who may not read everything in a virtual host that has subscriptions.
fn limited_subscribers(broker: &Broker) -> Change {
    let (mut vhosts, authorities) = (broker.vhosts().list(), broker.authorities());
    vhosts.retain(|vhost| vhost.queues().iter().any(|queue| queue.role.is_subscription()));
    let by_names = authorities.permissions().into_iter().map(|it| (it.user, it.vhost, it.read));
    let by_topics = authorities.topic_permissions().into_iter().map(|it| (it.user, it.vhost, it.read));
    let users: BTreeSet<_> = by_names
        .chain(by_topics)
        .filter(|(_, name, read)| read != ".*" && vhosts.iter().any(|vhost| vhost.name() == name))
        .map(|(user, vhost, _)| format!("'{user}' in '{vhost}'"))
        .collect();
    ("the queue of a JMS or STOMP subscription needs permission to read its topic", Vec::from_iter(users))
}

fn stricter_permissions(broker: &Broker) -> Vec<Change> {
    let (authorities, generated) = (broker.authorities(), unique_name("amq.gen-"));
    let named = |user: &str, vhost: &str| format!("'{user}' in '{vhost}'");
    let mut permissions = authorities.permissions();
    permissions.retain(|record| {
        let mut access = authorities.access(&record.user, &record.vhost);
        access
            .as_mut()
            .is_ok_and(|access| access.check(Permission::Configure, ResourceKind::Queue, &generated).is_err())
    });
    let mut topics = authorities.topic_permissions();
    let mut limited: Vec<_> = topics.iter().map(|record| named(&record.user, &record.vhost)).collect();
    limited.dedup();
    topics.retain(|record| {
        let kind = broker
            .vhost(&record.vhost)
            .map(|vhost| vhost.with_topology(|all| all.routes_as(&record.exchange)));
        kind == Ok(Some(ExchangeKind::MqttTopic))
    });
    vec![
        (
            "a queue with a generated name needs permission to configure amq.gen-*",
            permissions.iter().map(|record| named(&record.user, &record.vhost)).collect(),
        ),
        (
            "topic permissions also apply to new dead-letter exchanges, alternate exchanges and exchange bindings",
            limited,
        ),
        (
            "topic permissions also apply to exchanges of the type x-mqtt-topic",
            topics.iter().map(|record| named(&record.user, &record.vhost)).collect(),
        ),
    ]
}

fn wider_rules(broker: &Broker) -> Change {
    let mut rules = Vec::new();
    for vhost in broker.vhosts().list() {
        rules.extend(
            vhost.rules_of_super_streams().iter().map(|rule| format!("'{rule}' in '{}'", vhost.name())),
        );
    }
    ("validation rules of a super stream also apply to publishers that name a partition", rules)
}

/// A shovel has no stored author, so those of administrators are named too.
fn doubtful_shovels(broker: &Broker) -> Change {
    let mut shovels = Vec::new();
    for (id, link) in broker.vhosts().list().iter().flat_map(|vhost| links_of(broker, vhost)) {
        if id.component == SHOVEL && link.plan.is_ok_and(|plan| is_checked_more_strictly(broker, &plan)) {
            shovels.push(format!("'{}' in '{}'", id.name.escape_debug(), id.vhost));
        }
    }
    ("shovels that no administrator has set may exceed the permissions of their authors", shovels)
}

/// Whether an earlier release may have allowed this shovel to a user who is now refused.
fn is_checked_more_strictly(broker: &Broker, plan: &Plan) -> bool {
    let used = plan.clone().without_line_ends();
    let reads_more = used.queue != plan.queue
        || used.feed != plan.feed
        || QueueRole::of(&used.queue.name).is_subscription();
    let writes_more = |end: &Endpoint| match &plan.target {
        target if *target != used.target => true,
        Target::Queue(_) => plan.adds_keys(),
        // Only the fixed key was checked, and not those in `CC`. A missing exchange may become one for topics.
        Target::Exchange(Some(exchange), Some(_)) => {
            let vhost = broker.vhost(&end.uri.vhost).ok();
            let kind = vhost.and_then(|vhost| vhost.with_topology(|all| all.routes_as(exchange)));
            exchange.is_empty() || matches!(kind, None | Some(ExchangeKind::Topic | ExchangeKind::MqttTopic))
        }
        Target::Exchange(..) => false,
    };
    reads_more && plan.sources.iter().any(Endpoint::is_trusted)
        || plan.destinations.iter().any(|end| end.is_trusted() && writes_more(end))
}

fn describe((change, mut names): Change) -> Option<String> {
    names.sort();
    match names.len() {
        0 => None,
        1..=NAMED => Some(format!("{change} ({})", names.join(", "))),
        all => Some(format!("{change} ({} and {} more)", names[..NAMED].join(", "), all - NAMED)),
    }
}
