//! Changes of users, their permissions and their limits.

use posthouse_admin::losses::{self, Loss};
use posthouse_admin::{self as admin, AdminError, listings};
use posthouse_auth::authorities::AuthError;
use posthouse_auth::password::PasswordHash;
use posthouse_model::limits::UserLimits;
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::Value;

use super::{Failure, Shared, dry_run, json_text, root};

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    AddUser {
        name: String,
        password: String,
        #[serde(default)]
        pre_hashed_password: bool,
    },
    DeleteUser {
        name: String,
    },
    ChangePassword {
        name: String,
        password: String,
    },
    ClearPassword {
        name: String,
    },
    SetUserTags {
        name: String,
        tags: Vec<String>,
    },
    SetPermissions {
        #[serde(default = "root")]
        vhost: String,
        user: String,
        configure: String,
        write: String,
        read: String,
    },
    SetPermissionsGlobally {
        user: String,
        configure: String,
        write: String,
        read: String,
    },
    ClearPermissions {
        #[serde(default = "root")]
        vhost: String,
        user: String,
    },
    SetTopicPermissions {
        #[serde(default = "root")]
        vhost: String,
        user: String,
        exchange: String,
        write: String,
        read: String,
    },
    ClearTopicPermissions {
        #[serde(default = "root")]
        vhost: String,
        user: String,
        #[serde(default)]
        exchanges: Vec<String>,
    },
    SetUserLimits {
        user: String,
        limits: String,
    },
    ClearUserLimits {
        user: String,
        limit: String,
    },
}

/// Runs the command.
pub(super) fn run(broker: &Broker, command: Command) -> Result<Value, AdminError> {
    match command {
        Command::AddUser { name, password, pre_hashed_password: true } => {
            let hash = PasswordHash::from_rabbitmq_text(&password).map_err(AuthError::from)?;
            admin::add_user_with(broker, &name, hash)?;
        }
        Command::AddUser { name, password, .. } => admin::add_user(broker, &name, password.as_bytes())?,
        Command::DeleteUser { name } => admin::delete_user(broker, &name)?,
        Command::ChangePassword { name, password } if password.is_empty() => {
            admin::clear_password(broker, &name)?
        }
        Command::ChangePassword { name, password } => {
            admin::change_password(broker, &name, password.as_bytes())?;
        }
        Command::ClearPassword { name } => admin::clear_password(broker, &name)?,
        Command::SetUserTags { name, tags } => admin::set_user_tags(broker, &name, tags)?,
        Command::SetPermissions { vhost, user, configure, write, read } => {
            admin::set_permissions(broker, &user, &vhost, [&configure, &write, &read])?;
        }
        Command::SetPermissionsGlobally { user, configure, write, read } => {
            for vhost in broker.vhosts().list() {
                admin::set_permissions(broker, &user, vhost.name(), [&configure, &write, &read])?;
            }
        }
        Command::ClearPermissions { vhost, user } => admin::clear_permissions(broker, &user, &vhost)?,
        Command::SetTopicPermissions { vhost, user, exchange, write, read } => {
            admin::set_topic_permissions(broker, &user, &vhost, &exchange, [&write, &read])?;
        }
        Command::ClearTopicPermissions { vhost, user, exchanges } if exchanges.is_empty() => {
            admin::clear_topic_permissions(broker, &user, &vhost, None)?;
        }
        Command::ClearTopicPermissions { vhost, user, exchanges } => {
            for exchange in exchanges {
                admin::clear_topic_permissions(broker, &user, &vhost, Some(&exchange))?;
            }
        }
        Command::SetUserLimits { user, limits } => {
            let limits = UserLimits::from_value(&json_text("limits", &limits)?)?;
            admin::set_user_limits(broker, &user, &limits)?;
        }
        Command::ClearUserLimits { user, limit } => admin::clear_user_limits(broker, &user, &limit)?,
    }
    Ok(Value::Null)
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::DeleteUser { name } => losses::definitions::delete_user(broker, &name)?,
        Command::ClearPassword { name } => {
            let missing = || AdminError::from(AuthError::NoSuchUser(name.clone()));
            let user = broker.authorities().user(&name).ok_or_else(missing)?;
            vec![Loss::new(user.password.is_some().into(), "passwords", format!("user '{name}'"))]
        }
        Command::ClearPermissions { vhost, user } => {
            admin::find_vhost(broker.vhosts(), &vhost)?;
            let exist =
                listings::user_permissions(broker.authorities(), &user)?.iter().any(|row| row.vhost == vhost);
            vec![Loss::new(exist.into(), "permissions", losses::named("user", &user, &vhost))]
        }
        Command::ClearTopicPermissions { vhost, user, exchanges } => {
            admin::find_vhost(broker.vhosts(), &vhost)?;
            let mut rows = listings::user_topic_permissions(broker.authorities(), &user)?;
            rows.retain(|row| {
                row.vhost == vhost && (exchanges.is_empty() || exchanges.contains(&row.exchange))
            });
            vec![Loss::new(rows.len() as u64, "topic permissions", losses::named("user", &user, &vhost))]
        }
        Command::ClearUserLimits { user, limit } => {
            let set = admin::user_limits(broker.authorities(), &user)?.to_value();
            losses::definitions::limits(&set, &limit, &format!("user '{user}'"))
        }
        _ => return Err(dry_run::missing()),
    })
}
