//! Changes of virtual hosts, their metadata, limits and tracing.

use posthouse_admin::losses::{self, Loss};
use posthouse_admin::{self as admin, AdminError};
use posthouse_model::limits::VhostLimits;
use posthouse_model::text::json::object_of;
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Shared, dry_run, json_text, root};

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    SetVhostLimits {
        #[serde(default = "root")]
        vhost: String,
        limits: String,
    },
    ClearVhostLimits {
        #[serde(default = "root")]
        vhost: String,
    },
    SetVhostTags {
        name: String,
        tags: Vec<String>,
    },
    UpdateVhostMetadata(VhostNotes),
    EnableVhostDeletionProtection {
        name: String,
    },
    DisableVhostDeletionProtection {
        name: String,
    },
    AddVhost(VhostNotes),
    DeleteVhost {
        name: String,
    },
    TraceOn {
        #[serde(default = "root")]
        vhost: String,
    },
    TraceOff {
        #[serde(default = "root")]
        vhost: String,
    },
}

/// Runs the command.
pub(super) fn run(broker: &Broker, command: Command) -> Result<Value, AdminError> {
    match command {
        Command::SetVhostLimits { vhost, limits } => {
            let limits = VhostLimits::from_value(&json_text("limits", &limits)?)?;
            admin::set_vhost_limits(broker, &vhost, limits)?;
        }
        Command::ClearVhostLimits { vhost } => admin::clear_vhost_limits(broker, &vhost)?,
        Command::SetVhostTags { name, tags } => {
            admin::update_vhost_metadata(broker.vhosts(), broker.store(), &name, &json!({"tags": tags}))?;
        }
        Command::UpdateVhostMetadata(notes) => {
            admin::update_vhost_metadata(broker.vhosts(), broker.store(), &notes.name, &notes.metadata())?;
        }
        Command::EnableVhostDeletionProtection { name } => {
            let metadata = json!({"protected_from_deletion": true});
            admin::update_vhost_metadata(broker.vhosts(), broker.store(), &name, &metadata)?;
        }
        Command::DisableVhostDeletionProtection { name } => {
            let metadata = json!({"protected_from_deletion": false});
            admin::update_vhost_metadata(broker.vhosts(), broker.store(), &name, &metadata)?;
        }
        Command::AddVhost(notes) => match admin::add_vhost(broker, &notes.name, &notes.metadata()) {
            // Scripts repeat the command at each start. As in RabbitMQ, the metadata that it gives applies.
            Err(AdminError::VhostExists(_)) => {
                admin::update_vhost_metadata(
                    broker.vhosts(),
                    broker.store(),
                    &notes.name,
                    &notes.metadata(),
                )?;
            }
            added => added?,
        },
        Command::DeleteVhost { name } => admin::delete_vhost(broker, &name)?,
        Command::TraceOn { vhost } => admin::set_tracing(broker, &vhost, true)?,
        Command::TraceOff { vhost } => admin::set_tracing(broker, &vhost, false)?,
    }
    Ok(Value::Null)
}

/// A virtual host and its metadata.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct VhostNotes {
    name: String,
    description: Option<String>,
    /// With commas between them.
    tags: Option<String>,
    default_queue_type: Option<String>,
}

impl VhostNotes {
    /// The JSON form of the metadata that was given.
    fn metadata(&self) -> Value {
        let tags = self
            .tags
            .as_deref()
            .map(|tags| Value::from_iter(tags.split(',').map(str::trim).filter(|tag| !tag.is_empty())));
        let fields = [
            ("description", self.description.clone().map(Value::from)),
            ("tags", tags),
            ("default_queue_type", self.default_queue_type.clone().map(Value::from)),
        ];
        let given = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        Value::Object(object_of(given))
    }
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::DeleteVhost { name } => losses::definitions::delete_vhost(broker, &name)?,
        Command::ClearVhostLimits { vhost } => {
            let set = admin::find_vhost(broker.vhosts(), &vhost)?.limits().to_value();
            losses::definitions::limits(&set, "all", &format!("vhost '{vhost}'"))
        }
        _ => return Err(dry_run::missing()),
    })
}
