//! Closing connections, and deleting sessions of absent clients.

use posthouse_admin::losses::{self, Loss};
use posthouse_admin::mqtt::sessions::{self, Which};
use posthouse_admin::{self as admin, AdminError, ConnectionFilter};
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::{Value, json};

use super::reading::ChosenSessions;
use super::{Failure, Shared, dry_run};

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    CloseConnection {
        name: String,
        reason: String,
    },
    CloseAllConnections {
        #[serde(default)]
        vhost: Option<String>,
        reason: String,
    },
    CloseAllUserConnections {
        user: String,
        reason: String,
    },
    DeleteMqttSessions(ChosenSessions),
    TraceMqttClient {
        client_id: String,
        seconds: u32,
    },
}

/// Runs the command.
pub(super) fn run(broker: &Broker, command: Command) -> Result<Value, AdminError> {
    match command {
        Command::CloseConnection { name, reason } => {
            admin::close_connections(broker, ConnectionFilter::Named(name), &reason)?;
        }
        Command::CloseAllConnections { vhost, reason } => {
            let which = vhost.map_or(ConnectionFilter::All, ConnectionFilter::InVhost);
            let closed = admin::close_connections(broker, which, &reason)?;
            return Ok(json!({"connections": closed}));
        }
        Command::CloseAllUserConnections { user, reason } => {
            let closed = admin::close_connections(broker, ConnectionFilter::OfUser(user), &reason)?;
            return Ok(json!({"connections": closed}));
        }
        Command::TraceMqttClient { client_id, seconds } => {
            admin::trace_mqtt_client(broker, client_id, seconds)?;
        }
        Command::DeleteMqttSessions(chosen) => {
            let which = some_sessions(&chosen)?;
            return Ok(json!({"sessions": sessions::delete(broker, &chosen.vhost, &which)?}));
        }
    }
    Ok(Value::Null)
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::CloseConnection { name, .. } => {
            losses::clients::close(broker, ConnectionFilter::Named(name))?
        }
        Command::CloseAllConnections { vhost, .. } => {
            losses::clients::close(broker, vhost.map_or(ConnectionFilter::All, ConnectionFilter::InVhost))?
        }
        Command::CloseAllUserConnections { user, .. } => {
            losses::clients::close(broker, ConnectionFilter::OfUser(user))?
        }
        Command::DeleteMqttSessions(chosen) => {
            losses::clients::delete_mqtt_sessions(broker, &chosen.vhost, &some_sessions(&chosen)?)?
        }
        _ => return Err(dry_run::missing()),
    })
}

/// Refuses to select all sessions by default.
fn some_sessions(chosen: &ChosenSessions) -> Result<Which, AdminError> {
    let which = chosen.which();
    if which == Which::default() {
        let text = "expected --client, --absent-for, --min-messages or --min-bytes, got none of them";
        return Err(AdminError::Invalid(text.to_owned()));
    }
    Ok(which)
}
