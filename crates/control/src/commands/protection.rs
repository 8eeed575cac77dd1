//! Backups, standbys, scrubbing, tiering and encryption at rest.

use std::num::NonZeroUsize;

use posthouse_admin::backup::Order;
use posthouse_admin::{self as admin, AdminError};
use posthouse_model::name::Name;
use posthouse_node::broker::{demoted, restored};
use posthouse_node::lifecycle::encryption;
use posthouse_node::monitoring::events::OPERATOR;
use posthouse_node::repair::{comparing, scrub};
use posthouse_node::tiering::status as tiering;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Shared, rows};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    BeginBackup {
        to: Option<String>,
        keep: Option<NonZeroUsize>,
        #[serde(default)]
        partial: bool,
    },
    BackupStatus {},
    CancelBackup {},
    Scrub {
        #[serde(default)]
        replicas: bool,
    },
    ScrubStatus {},
    ResumeExternal {},
    StandbyStatus {},
    PromoteStandby {
        #[serde(default)]
        force: bool,
    },
    ForgetStandby {
        name: String,
    },
    CancelDemotion {
        #[serde(default)]
        force: bool,
    },
    RotateEncryptionKey {},
    EncryptionStatus {},
    TieringStatus {},
    ListTieringHolds {},
    ReleaseTieringHold {
        name: String,
    },
}

/// Runs the command.
pub(super) fn run(Shared { broker, facts, .. }: &Shared, command: Command) -> Result<Value, Failure> {
    Ok(match command {
        Command::BeginBackup { to, keep, partial } => {
            let to = to
                .map(|to| to.parse())
                .transpose()
                .map_err(|expected| Failure::usage(format!("expected {expected}")))?;
            json!({"id": facts.backups.begin(Order { to, keep, partial }).map_err(|error| Failure::state(error.0))?})
        }
        Command::BackupStatus {} => rows(facts.backups.list()),
        Command::CancelBackup {} => {
            json!({"id": facts.backups.cancel().ok_or_else(|| Failure::state("this node runs no backup"))?})
        }
        Command::Scrub { .. } if broker.wal().is_none() => {
            return Err(Failure::state("a broker without a data directory has nothing to scrub"));
        }
        Command::Scrub { replicas: true } => comparing::check(broker)
            .map(|()| json!({"state": "All replicas are equal."}))
            .map_err(Failure::state)?,
        Command::Scrub { .. } => {
            scrub::begin(broker).map(|()| json!({"state": "Scrubbing the stored data of all nodes ..."}))?
        }
        Command::ScrubStatus {} => rows(scrub::status(broker)),
        Command::ResumeExternal {} => {
            let resumed =
                admin::change(broker, &Name::truncated(OPERATOR), || restored::resume_external(broker));
            json!({"state": if resumed.map_err(AdminError::from)? { "resume" } else { "were not paused" }})
        }
        Command::StandbyStatus {} => rows(facts.backups.feeds().list()),
        Command::PromoteStandby { force } => {
            let command = if force { "promote_standby --force" } else { "promote_standby" };
            return Err(Failure::state(format!("{command}: expected a standby, got a broker")));
        }
        Command::ForgetStandby { name } if facts.backups.feeds().forget(broker, &name) => Value::Null,
        Command::ForgetStandby { name } => {
            return Err(Failure::state(format!("there is no standby '{name}'")));
        }
        Command::CancelDemotion { force } => {
            if !force {
                demoted::check_not_replaced(broker).map_err(|error| Failure::state(error.to_string()))?;
            }
            let changed =
                admin::change(broker, &Name::truncated(OPERATOR), || demoted::set_demoted(broker, None));
            let changed = changed.map_err(|error| Failure::state(error.to_string()))?;
            json!({"state": if changed { "serves clients again" } else { "was not demoted" }})
        }
        Command::RotateEncryptionKey {} => rows(facts.encryption.rotate(broker)?),
        Command::EncryptionStatus {} => rows(encryption::status(broker)),
        Command::TieringStatus {} => rows(tiering::list(broker)),
        Command::ListTieringHolds {} => {
            rows(tiering::list_holds(broker).map_err(|error| Failure::state(error.0))?)
        }
        Command::ReleaseTieringHold { name } => tiering::release_hold(broker, &name)
            .map(|()| Value::Null)
            .map_err(|error| Failure::state(error.0))?,
    })
}
