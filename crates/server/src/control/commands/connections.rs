//! Closing connections, and deleting sessions of absent clients.

use posthouse_node::admin::mqtt::sessions::{self, Which};
use posthouse_node::admin::{self, AdminError};
use posthouse_node::broker::Broker;
use posthouse_node::clock::now_ms;
use serde::Deserialize;
use serde_json::{Value, json};

use super::reading::ChosenSessions;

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
            admin::close_connection(broker.connections(), &name, &reason)?
        }
        Command::CloseAllConnections { vhost, reason } => {
            let closed = admin::close_all_connections(
                broker.vhosts(),
                broker.connections(),
                vhost.as_deref(),
                &reason,
            )?;
            return Ok(json!({"connections": closed}));
        }
        Command::TraceMqttClient { client_id, seconds } => {
            broker.connections().trace_client(&client_id, now_ms() + u64::from(seconds) * 1_000);
        }
        Command::DeleteMqttSessions(chosen) => {
            let which = chosen.which();
            if which == Which::default() {
                let text = "expected --client, --absent-for, --min-messages or --min-bytes, got none of them";
                return Err(AdminError::Invalid(text.to_owned()));
            }
            return Ok(json!({"sessions": sessions::delete(broker, &chosen.vhost, &which)?}));
        }
    }
    Ok(Value::Null)
}
