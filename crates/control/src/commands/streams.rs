//! Streams and their tracking data.

use posthouse_admin::AdminError;
use posthouse_admin::losses::{self, Loss};
use posthouse_admin::queues::tracking::{self, Tracked};
use posthouse_node::broker::Broker;
use posthouse_topics::super_streams;
use serde::Deserialize;
use serde_json::Value;

use super::super_stream_options::SuperStreamOptions;
use super::{Failure, Shared, dry_run, root, rows};

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    /// Everything unless one of `offset` and `writer` is set.
    ListStreamTracking {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        all: bool,
        #[serde(default)]
        offset: bool,
        #[serde(default)]
        writer: bool,
    },
    ResetOffset {
        #[serde(default = "root")]
        vhost: String,
        stream: String,
        reference: String,
    },
    AddSuperStream {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(flatten)]
        options: SuperStreamOptions,
    },
    DeleteSuperStream {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
}

/// Runs the command.
pub(super) fn run(broker: &Broker, command: Command) -> Result<Value, AdminError> {
    match command {
        Command::ListStreamTracking { vhost, name, all, offset, writer } => {
            let which = match (offset, writer) {
                (true, false) if !all => Tracked::Offsets,
                (false, true) if !all => Tracked::Writers,
                _ => Tracked::All,
            };
            Ok(rows(tracking::stream_tracking(broker, &vhost, &name, which)?))
        }
        Command::ResetOffset { vhost, stream, reference } => {
            tracking::reset_offset(broker, &vhost, &stream, &reference)?;
            Ok(Value::Null)
        }
        Command::AddSuperStream { vhost, name, options } => {
            super_streams::add_super_stream(broker, &vhost, &options.of(&name)?)?;
            Ok(Value::Null)
        }
        Command::DeleteSuperStream { vhost, name } => {
            super_streams::delete_super_stream(broker, &vhost, &name)?;
            Ok(Value::Null)
        }
    }
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::ResetOffset { vhost, stream, reference } => {
            let offsets = tracking::stream_tracking(broker, &vhost, &stream, Tracked::Offsets)?;
            let Some(stored) = offsets.iter().find(|row| row.name == reference) else {
                return Err(AdminError::NoStoredOffset { reference, stream, vhost }.into());
            };
            let of =
                format!("'{reference}' at {} in stream '{stream}' in vhost '{vhost}'", stored.tracking_value);
            vec![Loss::new(1, "stored offsets", of)]
        }
        Command::DeleteSuperStream { vhost, name } => {
            losses::queues::delete_super_stream(broker, &vhost, &name)?
        }
        _ => return Err(dry_run::missing()),
    })
}
