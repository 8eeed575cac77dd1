//! Tells an operator whether a user may do something, and what decides that. The answer comes from the check that
//! the user's own request would get.

use std::sync::Arc;

use posthouse_auth::acls::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use posthouse_auth::acls::Right::{
    self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use posthouse_auth::acls::{CLUSTER, Effect};
use posthouse_model::errors::{BrokerError, Permission, ResourceKind};
use posthouse_model::name::Name;
use posthouse_node::broker::Broker;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::partitions::partition_name;
use serde::Serialize;
use serde_json::json;

use super::acls::{AclRow, parse_address};
use super::action::{ActionError, Result, kafka_client};

/// The types of objects that can be asked about.
pub const TYPES: &[&str] = &["queue", "exchange", "topic", "group", "transactional_id", "cluster"];

/// A right on one of Kafka's resources, with the operation that needs it.
type KafkaRight = (ResourceType, Right, fn(&str) -> Operation<'_>);

const KAFKA_RIGHTS: &[KafkaRight] = &[
    (Topic, Read, |partition| Operation::Consume(partition)),
    (Topic, Write, |name| Operation::WriteTopic(name)),
    (Topic, Create, |name| Operation::CreateTopic(name)),
    (Topic, Delete, |name| Operation::DeleteTopic(name)),
    (Topic, Alter, |name| Operation::GrowTopic(name)),
    (Topic, Describe, |name| Operation::DescribeTopic(name)),
    (Topic, DescribeConfigs, |name| Operation::DescribeTopicConfigs(name)),
    (Topic, AlterConfigs, |name| Operation::ConfigureTopic(name)),
    (Group, Read, |name| Operation::UseGroup(name)),
    (Group, Delete, |name| Operation::DeleteGroup(name)),
    (Group, Describe, |name| Operation::DescribeGroup(name)),
    (Group, DescribeConfigs, |name| Operation::DescribeGroupConfigs(name)),
    (Group, AlterConfigs, |name| Operation::ConfigureGroup(name)),
    (TransactionalId, Write, |name| Operation::Transact(name)),
    (TransactionalId, Describe, |name| Operation::DescribeTransaction(name)),
    (Cluster, Alter, |_| Operation::AlterCluster),
    (Cluster, Describe, |_| Operation::DescribeCluster),
    (Cluster, DescribeConfigs, |_| Operation::DescribeClusterConfigs),
];

/// What an operator asks about a stored user.
#[derive(Debug)]
pub struct Question<'a> {
    /// The user.
    pub user: &'a str,
    /// `configure`, `write` or `read` for a queue or an exchange, and otherwise one of Kafka's operations.
    pub permission: &'a str,
    /// One of [`TYPES`].
    pub kind: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The IP address of the user's client.
    pub host: Option<&'a str>,
}

/// The answer to a [`Question`].
#[derive(Debug, Serialize)]
pub struct Verdict {
    /// Whether the user may do it.
    pub allowed: bool,
    /// Why not.
    pub reason: Option<String>,
    /// `acl`, `pattern`, `tag`, or `vhost` if the user may not open the virtual host.
    pub decided_by: &'static str,
    /// The deciding ACL.
    pub acl: Option<AclRow>,
}

type Checked = std::result::Result<(), BrokerError>;

enum Wanted {
    Pattern(Permission, ResourceKind),
    Kafka(KafkaRight),
}

impl Question<'_> {
    /// Answers the question for a virtual host.
    pub fn answer(&self, broker: &Arc<Broker>, vhost: &Arc<VirtualHost>) -> Result<Verdict> {
        let (wanted, address) = (self.wanted()?, self.host.map(parse_address).transpose()?);
        let user = broker.authorities().identity(self.user);
        let user = user.ok_or_else(|| ActionError::Missing(format!("there is no user '{}'", self.user)))?;
        let mut access = match broker.authorities().access(self.user, vhost.name()) {
            Ok(access) => access,
            Err(refusal) => return Ok(Verdict::new(Err(refusal), None, "vhost")),
        };
        Ok(match wanted {
            Wanted::Kafka(right) => {
                by_kafka(&mut kafka_client(broker, vhost, (&user, access), address), right, self.name)
            }
            Wanted::Pattern(permission, kind) => {
                let by_pattern = access.check(permission, kind, self.name);
                let client = kafka_client(broker, vhost, (&user, access), address);
                match client.check_denials(permission, kind, self.name) {
                    Ok(()) => Verdict::new(by_pattern, None, "pattern"),
                    denied => Verdict::new(
                        by_pattern.and(denied),
                        denial(&client, permission, kind, self.name),
                        "acl",
                    ),
                }
            }
        })
    }

    fn wanted(&self) -> Result<Wanted> {
        let wrong = |what: &str, expected: &str, got: &str| {
            ActionError::Invalid(format!("expected {what} to be {expected}, got {got:?}"))
        };
        let kind = match self.kind {
            "queue" => ResourceKind::Queue,
            "exchange" => ResourceKind::Exchange,
            other if !TYPES.contains(&other) => return Err(wrong("type", &TYPES.join(" or "), other)),
            other => {
                let mut rights = KAFKA_RIGHTS.iter().filter(|(resource, ..)| json!(resource) == other);
                let names = json!(Vec::from_iter(rights.clone().map(|(_, right, _)| right)));
                let found =
                    rights.find(|(_, right, _)| json!(right) == self.permission).copied().map(Wanted::Kafka);
                return found.ok_or_else(|| wrong("permission", &format!("one of {names}"), self.permission));
            }
        };
        let permission = match self.permission {
            "configure" => Permission::Configure,
            "write" => Permission::Write,
            "read" => Permission::Read,
            other => return Err(wrong("permission", "configure, write or read", other)),
        };
        Ok(Wanted::Pattern(permission, kind))
    }
}

impl Verdict {
    fn new(checked: Checked, acl: Option<AclRow>, otherwise: &'static str) -> Self {
        let (allowed, decided_by) = (checked.is_ok(), if acl.is_some() { "acl" } else { otherwise });
        Self { allowed, reason: checked.err().map(|refusal| refusal.to_string()), decided_by, acl }
    }
}

fn by_kafka(client: &mut Client, (resource, right, operation): KafkaRight, name: &str) -> Verdict {
    let name = if resource == Cluster { CLUSTER } else { name };
    let objects = match (resource, right) {
        (Topic, Read) => posthouse_topics::partitions(&client.vhost, name).map_or_else(
            |_| vec![partition_name(name, 0)],
            |streams| streams.iter().map(|stream| stream.definition.name.to_string()).collect(),
        ),
        _ => vec![name.to_owned()],
    };
    let checked = objects.iter().try_for_each(|object| client.check(operation(object)));
    let acl = match checked {
        Ok(()) => deciding(client, Effect::Allow, right, resource, name).or_else(|| {
            let follows_from_cluster = matches!((resource, right), (Topic, Create | Delete));
            deciding(client, Effect::Allow, right, Cluster, CLUSTER).filter(|_| follows_from_cluster)
        }),
        // No denial applies to an administrator.
        Err(_) => deciding(client, Effect::Deny, right, resource, name)
            .filter(|_| objects.iter().any(|object| client.is_denied(operation(object)))),
    };
    Verdict::new(checked, acl, if resource == Cluster { "tag" } else { "pattern" })
}

/// Finds the ACL of a topic that denies a permission on its exchange or on one of its streams.
fn denial(client: &Client, permission: Permission, kind: ResourceKind, name: &str) -> Option<AclRow> {
    let topics = match kind {
        ResourceKind::Queue => client.vhost.topics_guarding(name),
        _ => vec![Name::truncated(name)],
    };
    let of_right =
        |right: &Right| topics.iter().find_map(|topic| deciding(client, Effect::Deny, *right, Topic, topic));
    Right::within(permission).iter().find_map(of_right)
}

fn deciding(
    client: &Client,
    effect: Effect,
    right: Right,
    resource: ResourceType,
    name: &str,
) -> Option<AclRow> {
    let acl =
        client.vhost.acls().look(|set| set.deciding(client.info.requester(), right, resource, name).cloned());
    acl.filter(|acl| acl.permission == effect).map(|acl| AclRow::of(&client.vhost, acl))
}
