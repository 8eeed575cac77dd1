//! Changes of queues and what is in them.

use std::sync::Arc;

use posthouse_admin::actions::{convert, pause};
use posthouse_admin::losses::{self, Loss};
use posthouse_admin::{self as admin, AdminError};
use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::broker::Broker;
use posthouse_node::broker::declare::{DeleteIf, QueueDeclaration};
use posthouse_vhosts::definitions::arguments;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Shared, dry_run, json_arguments, root};
use crate::caller::Caller;

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[expect(clippy::enum_variant_names, reason = "the names are rabbitmqctl's")]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    DeclareQueue {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(rename = "type")]
        kind: Option<String>,
        /// JSON text.
        arguments: Option<String>,
        #[serde(default)]
        transient: bool,
        #[serde(default)]
        auto_delete: bool,
    },
    DeleteQueue {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        if_empty: bool,
        #[serde(default)]
        if_unused: bool,
    },
    PurgeQueue {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    PauseQueue {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ResumeQueue {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ConvertQueue {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        to: String,
    },
}

/// Runs the command.
pub(super) fn run(broker: &Arc<Broker>, caller: &Caller, command: Command) -> Result<Value, AdminError> {
    match command {
        Command::DeclareQueue { vhost, name, kind, arguments, transient, auto_delete } => {
            let mut fields = json_arguments(arguments.as_deref())?;
            fields.extend(kind.map(|kind| (QUEUE_TYPE.to_owned(), kind.into())));
            let arguments = arguments::to_table(fields).map_err(AdminError::Invalid)?;
            let durable = !transient;
            let declaration = QueueDeclaration { name, durable, exclusive: false, auto_delete, arguments };
            let name = admin::declare_queue(&mut caller.client(broker, &vhost)?, &declaration)?;
            Ok(json!({"queue": name}))
        }
        Command::DeleteQueue { vhost, name, if_empty, if_unused } => {
            let when = DeleteIf { unused: if_unused, empty: if_empty };
            Ok(json!({"messages": admin::delete_queue(broker, &vhost, &name, when)?}))
        }
        Command::PurgeQueue { vhost, name } => {
            Ok(json!({"messages": admin::purge_queue(broker, &vhost, &name)?}))
        }
        Command::PauseQueue { vhost, name } => {
            pause::set_paused(broker, &vhost, &name, true).map(|()| Value::Null)
        }
        Command::ResumeQueue { vhost, name } => {
            pause::set_paused(broker, &vhost, &name, false).map(|()| Value::Null)
        }
        Command::ConvertQueue { vhost, name, to } => {
            let kind = QueueKind::from_name(&to).ok_or_else(|| {
                AdminError::Invalid(format!("--to: expected classic or quorum, got {to:?}"))
            })?;
            Ok(json!({"from": convert::convert(broker, &vhost, &name, kind)?.name()}))
        }
    }
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::DeleteQueue { vhost, name, if_empty, if_unused } => {
            losses::queues::delete(broker, &vhost, &name, DeleteIf { unused: if_unused, empty: if_empty })?
        }
        Command::PurgeQueue { vhost, name } => losses::queues::purge(broker, &vhost, &name)?,
        _ => return Err(dry_run::missing()),
    })
}
