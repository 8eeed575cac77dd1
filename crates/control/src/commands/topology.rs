//! Changes of exchanges and bindings.

use std::sync::Arc;

use posthouse_admin::losses::{self, Loss};
use posthouse_admin::{AdminError, topology};
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldTable;
use posthouse_model::name::Name;
use posthouse_node::broker::Broker;
use posthouse_node::session::permissions::Operation;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, sorted_arguments};
use posthouse_vhosts::definitions::arguments;
use serde::Deserialize;
use serde_json::Value;

use super::{Failure, Shared, dry_run, json_arguments, root};
use crate::caller::Caller;

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    DeclareExchange {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(rename = "type")]
        kind: String,
        /// JSON text.
        arguments: Option<String>,
        #[serde(default)]
        transient: bool,
        #[serde(default)]
        auto_delete: bool,
        #[serde(default)]
        internal: bool,
    },
    DeleteExchange {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        if_unused: bool,
    },
    DeclareBinding(Binding),
    DeleteBinding(Binding),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Binding {
    #[serde(default = "root")]
    vhost: String,
    source: String,
    destination: String,
    #[serde(default)]
    routing_key: String,
    /// JSON text.
    arguments: Option<String>,
    #[serde(default)]
    to_exchange: bool,
}

/// Runs the command.
pub(super) fn run(broker: &Arc<Broker>, caller: &Caller, command: Command) -> Result<Value, AdminError> {
    let operator = |vhost: &str| caller.client(broker, vhost);
    match command {
        Command::DeclareExchange { vhost, name, kind, arguments, transient, auto_delete, internal } => {
            let kind = ExchangeKind::parse(&kind)?;
            let (name, arguments) = (short(&name)?, table(arguments.as_deref())?);
            let exchange =
                ExchangeRecord { name, kind, durable: !transient, auto_delete, internal, arguments };
            topology::declare_exchange(&mut operator(&vhost)?, &exchange)?;
        }
        Command::DeleteExchange { vhost, name, if_unused } => {
            let mut operator = operator(&vhost)?;
            operator.look_up_exchange(&name)?;
            topology::delete_exchange(&mut operator, &name, if_unused)?;
        }
        Command::DeclareBinding(binding) => {
            topology::bind(&mut operator(&binding.vhost)?, &binding.record()?)?
        }
        Command::DeleteBinding(binding) => {
            topology::unbind(&mut operator(&binding.vhost)?, binding.record()?)?
        }
    }
    Ok(Value::Null)
}

impl Binding {
    fn record(&self) -> Result<BindingRecord, AdminError> {
        let destination = if self.to_exchange { DestinationName::Exchange } else { DestinationName::Queue };
        Ok(BindingRecord {
            source: short(&self.source)?,
            destination: destination(short(&self.destination)?),
            routing_key: short(&self.routing_key)?,
            arguments: sorted_arguments(table(self.arguments.as_deref())?),
        })
    }
}

fn short(text: &str) -> Result<Name, AdminError> {
    let too_long =
        |_| AdminError::Invalid(format!("expected a name or key of at most 255 bytes, got {}", text.len()));
    Name::new(text).map_err(too_long)
}

fn table(text: Option<&str>) -> Result<FieldTable, AdminError> {
    arguments::to_table(json_arguments(text)?).map_err(AdminError::Invalid)
}

/// Returns what the command would lose.
pub(super) fn losses(
    Shared { broker, .. }: &Shared,
    caller: &Caller,
    command: Command,
) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::DeleteExchange { vhost, name, if_unused } => {
            losses::routes::delete_exchange(broker, &vhost, &name, if_unused)?
        }
        Command::DeleteBinding(binding) => {
            let record = binding.record()?;
            caller
                .client(broker, &binding.vhost)?
                .check(Operation::Unbind(&record))
                .map_err(AdminError::from)?;
            losses::routes::unbind(broker, &binding.vhost, &record)?
        }
        _ => return Err(dry_run::missing()),
    })
}
