//! Changes of Kafka's topics, consumer groups and ACLs, and the check of a permission.

use std::sync::Arc;

use posthouse_admin::losses::{Loss, named};
use posthouse_admin::topics::action::{ActionError, kafka_client};
use posthouse_admin::topics::changes::{self, Settings};
use posthouse_admin::topics::groups::{self, Reset};
use posthouse_admin::topics::verdicts::Question;
use posthouse_admin::topics::{acls, offsets};
use posthouse_admin::{self as admin, find_vhost, operator};
use posthouse_model::text::json::object_of;
use posthouse_node::broker::Broker;
use posthouse_node::session::client::Client;
use serde::Deserialize;
use serde_json::Value;

use super::{Cause, Failure, Outcome, Shared, dry_run, root, rows};
use crate::caller::Caller;

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    CreateTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        partitions: Option<i64>,
        replication_factor: Option<i64>,
        #[serde(default)]
        set: Settings,
    },
    ConfigureTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        set: Settings,
    },
    ExtendTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        partitions: i64,
    },
    TrimTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        before: String,
        partition: Option<i32>,
    },
    DeleteTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ResetGroup {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        to: String,
        topic: Option<String>,
        partition: Option<i32>,
        #[serde(default)]
        dry_run: bool,
    },
    DeleteGroup {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    AddAcl(NewAcls),
    DeleteAcl {
        #[serde(default = "root")]
        vhost: String,
        id: String,
    },
    CheckPermission {
        #[serde(default = "root")]
        vhost: String,
        user: String,
        operation: String,
        resource: String,
        name: String,
        address: Option<String>,
    },
}

/// ACLs that differ only in their operations.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAcls {
    #[serde(default = "root")]
    vhost: String,
    user: String,
    /// One or several, with commas between them.
    operation: String,
    resource: String,
    name: String,
    address: Option<String>,

    #[serde(default)]
    prefixed: bool,

    #[serde(default)]
    deny: bool,
}

impl From<ActionError> for Failure {
    fn from(error: ActionError) -> Self {
        let cause = matches!(error, ActionError::Missing(_)).then_some(Cause::NotFound);
        Self { cause, is_denial: matches!(error, ActionError::Denied(_)), ..Self::state(error.to_string()) }
    }
}

/// Runs the command.
pub(super) fn run(broker: &Arc<Broker>, caller: &Caller, command: Command) -> Result<Outcome, Failure> {
    let mut answer = Value::Null;
    match command {
        Command::CreateTopic { vhost, name, partitions, replication_factor, set } => {
            changes::create(
                &mut client(broker, caller, &vhost)?,
                &name,
                (partitions, replication_factor),
                &set,
            )?;
        }
        Command::ConfigureTopic { vhost, name, set } => {
            changes::configure(&mut client(broker, caller, &vhost)?, &name, &set, false)?;
        }
        Command::ExtendTopic { vhost, name, partitions } => {
            changes::extend(&mut client(broker, caller, &vhost)?, &name, partitions)?;
        }
        Command::TrimTopic { vhost, name, before, partition } => {
            answer = rows(offsets::trim(
                &mut client(broker, caller, &vhost)?,
                &name,
                (partition, &before),
                false,
            )?);
        }
        Command::DeleteTopic { vhost, name } => changes::delete(&mut client(broker, caller, &vhost)?, &name)?,
        Command::ResetGroup { vhost, name, to, topic, partition, dry_run } => {
            let plan = groups::reset(
                &mut client(broker, caller, &vhost)?,
                &name,
                &Reset { to, topic, partition, dry_run },
            )?;
            answer = rows(plan.partitions);
            if dry_run {
                let warnings =
                    ["dry run: nothing was changed".to_owned()].into_iter().chain(plan.obstacle).collect();
                return Ok(Outcome::Partial { value: answer, warnings });
            }
        }
        Command::DeleteGroup { vhost, name } => {
            drop(groups::delete(&mut client(broker, caller, &vhost)?, &name, false)?)
        }
        Command::AddAcl(wanted) => answer = wanted.add(broker, caller)?,
        Command::DeleteAcl { vhost, id } => {
            let mut client = acl_client(broker, caller, &vhost)?;
            admin::change(broker, &caller.name(), || acls::delete(&mut client, &id, false))?;
        }
        Command::CheckPermission { vhost, user, operation, resource, name, address } => {
            let host = address.as_deref();
            let question =
                Question { user: &user, permission: &operation, kind: &resource, name: &name, host };
            let verdict = question.answer(broker, &find_vhost(broker.vhosts(), &vhost)?)?;
            let mut row = rows(&verdict);
            let (id, acl) = verdict.acl.map(|row| (row.id, row.acl.to_string())).unzip();
            (row["acl_id"], row["acl"]) = (id.into(), acl.into());
            answer = vec![row].into();
        }
    }
    Ok(Outcome::Done(answer))
}

/// Returns the caller with all that ACLs allow a client of Kafka's protocol.
fn client(broker: &Arc<Broker>, caller: &Caller, vhost: &str) -> Result<Client, admin::AdminError> {
    let Some(user) = caller.identity() else { return caller.client(broker, vhost) };
    let access = broker.authorities().access_of(user, vhost)?;
    Ok(kafka_client(broker, &find_vhost(broker.vhosts(), vhost)?, (user, access), None))
}

/// An administrator manages access also in a virtual host where they have no permissions.
fn acl_client(broker: &Arc<Broker>, caller: &Caller, vhost: &str) -> Result<Client, admin::AdminError> {
    match caller.identity().is_some_and(|user| user.has_tag("administrator")) {
        true => operator(broker, vhost),
        false => client(broker, caller, vhost),
    }
}

impl NewAcls {
    fn add(&self, broker: &Arc<Broker>, caller: &Caller) -> Result<Value, Failure> {
        let parse = |operation: &str| {
            let fields = [
                ("principal", self.user.as_str()),
                ("operation", operation),
                ("resource", &self.resource),
                ("name", &self.name),
                ("host", self.address.as_deref().unwrap_or("*")),
                ("pattern", if self.prefixed { "prefixed" } else { "literal" }),
                ("permission", if self.deny { "deny" } else { "allow" }),
            ];
            acls::parse(object_of(fields.map(|(name, value)| (name.to_owned(), value.into()))))
        };
        let wanted = self.operation.split(',').map(parse).collect::<Result<_, _>>()?;
        let mut client = acl_client(broker, caller, &self.vhost)?;
        Ok(rows(admin::change(broker, &caller.name(), || acls::add(&mut client, wanted))?))
    }
}

/// Returns what the command would lose.
pub(super) fn losses(
    Shared { broker, .. }: &Shared,
    caller: &Caller,
    command: Command,
) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::ConfigureTopic { vhost, name, set } => {
            changes::configure(&mut client(broker, caller, &vhost)?, &name, &set, true)?
        }
        Command::TrimTopic { vhost, name, before, partition } => {
            let plan =
                offsets::trim(&mut client(broker, caller, &vhost)?, &name, (partition, &before), true)?;
            let of = |partition| format!("partition {partition} of {}", named("topic", &name, &vhost));
            plan.iter().map(|row| Loss::new(row.removed, "records", of(row.partition))).collect()
        }
        Command::DeleteTopic { vhost, name } => {
            changes::deletion_losses(&mut client(broker, caller, &vhost)?, &name)?
        }
        Command::DeleteGroup { vhost, name } => {
            groups::delete(&mut client(broker, caller, &vhost)?, &name, true)?
        }
        Command::DeleteAcl { vhost, id } => {
            vec![Loss::new(
                1,
                "ACLs",
                acls::delete(&mut acl_client(broker, caller, &vhost)?, &id, true)?.to_string(),
            )]
        }
        _ => return Err(dry_run::missing()),
    })
}
