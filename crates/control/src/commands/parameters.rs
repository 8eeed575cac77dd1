//! Changes of runtime parameters.

use posthouse_admin::losses::{self, Loss};
use posthouse_admin::{self as admin, AdminError};
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::Value;

use super::{Failure, Shared, dry_run, root};
use crate::caller::Caller;

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    SetParameter {
        #[serde(default = "root")]
        vhost: String,
        component: String,
        name: String,
        /// JSON text.
        value: String,
    },
    ClearParameter {
        #[serde(default = "root")]
        vhost: String,
        component: String,
        name: String,
    },
    SetGlobalParameter {
        name: String,
        /// JSON text.
        value: String,
    },
    ClearGlobalParameter {
        name: String,
    },
    SetClusterName {
        name: String,
    },
}

/// Runs the command.
pub(super) fn run(broker: &Broker, caller: &Caller, command: Command) -> Result<Value, AdminError> {
    match command {
        Command::SetParameter { vhost, component, name, value } => {
            admin::set_parameter(broker, &vhost, &component, &name, &decoded(&value)?)?;
            if let Some(user) = caller.identity() {
                admin::links::note_author(broker, &vhost, (&component, &name), user)?;
            }
        }
        Command::ClearParameter { vhost, component, name } => {
            admin::clear_parameter(broker, &vhost, &component, &name)?;
        }
        Command::SetGlobalParameter { name, value } => {
            admin::set_global_parameter(broker, &name, decoded(&value)?)?;
        }
        Command::ClearGlobalParameter { name } => admin::clear_global_parameter(broker, &name)?,
        Command::SetClusterName { name } => {
            admin::set_global_parameter(broker, Broker::CLUSTER_NAME, name.into())?;
        }
    }
    Ok(Value::Null)
}

fn decoded(text: &str) -> Result<Value, AdminError> {
    serde_json::from_str(text).map_err(|error| AdminError::NotJson(error.to_string()))
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::SetParameter { vhost, component, name, value } => {
            losses::definitions::set_parameter(broker, &vhost, &component, &name, &decoded(&value)?)?
        }
        Command::ClearParameter { vhost, component, name } => {
            losses::definitions::clear_parameter(broker, &vhost, &component, &name)?
        }
        Command::ClearGlobalParameter { name } => losses::definitions::clear_global_parameter(broker, &name)?,
        _ => return Err(dry_run::missing()),
    })
}
