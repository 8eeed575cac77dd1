//! Shovels and federation links.

use posthouse_admin::losses::{self, Loss};
use posthouse_admin::{self as admin, AdminError, links};
use posthouse_link_plans::status::LinkRow;
use posthouse_vhosts::vhost::link_parameters::SHOVEL;
use serde::Deserialize;
use serde_json::Value;

use super::{Failure, Shared, dry_run, root, rows};
use crate::caller::Caller;

/// A shovel or an upstream.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Named {
    #[serde(default = "root")]
    vhost: String,
    name: String,
    component: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Shovel {
    #[serde(default = "root")]
    vhost: String,
    name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    ListLinks {},
    ShovelStatus {},
    FederationStatus {
        #[serde(default)]
        only_down: bool,
    },
    PauseLink(Named),
    ResumeLink(Named),
    DeleteShovel(Shovel),
    RestartShovel(Shovel),
    RestartFederationLink {
        id: String,
    },
}

/// Runs the command.
pub(super) fn run(
    Shared { broker, facts, .. }: &Shared,
    caller: &Caller,
    command: Command,
) -> Result<Value, AdminError> {
    let list = |is_shown: &dyn Fn(&LinkRow) -> bool| {
        Ok(rows(links::list(broker, &facts.parts.links).into_iter().filter(is_shown).collect::<Vec<_>>()))
    };
    let operator = caller.name();
    let switch = |Named { vhost, name, component }, is_on| {
        admin::change(broker, &operator, || {
            links::switch(broker, &vhost, component.as_deref(), &name, is_on)?;
            let author = caller.identity().zip(component.as_deref()).filter(|_| is_on);
            author.map_or(Ok(()), |(user, component)| {
                links::note_author(broker, &vhost, (component, &name), user)
            })
        })
    };
    match command {
        Command::ListLinks {} => return list(&|_| true),
        Command::ShovelStatus {} => return list(&|row| row.link.kind == SHOVEL),
        Command::FederationStatus { only_down } => {
            return list(&|row| row.link.kind != SHOVEL && (!only_down || row.is_broken()));
        }
        Command::PauseLink(named) => switch(named, false)?,
        Command::ResumeLink(named) => switch(named, true)?,
        Command::DeleteShovel(Shovel { vhost, name }) => {
            admin::change(broker, &operator, || admin::clear_parameter(broker, &vhost, SHOVEL, &name))?;
        }
        Command::RestartShovel(Shovel { vhost, name }) => {
            links::restart(broker, &facts.parts.links, |row| {
                row.link.kind == SHOVEL && row.link.vhost == vhost && row.link.name == name
            })?;
        }
        Command::RestartFederationLink { id } => {
            links::restart(broker, &facts.parts.links, |row| row.id == id)?
        }
    }
    Ok(Value::Null)
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::DeleteShovel(Shovel { vhost, name }) => {
            losses::definitions::clear_parameter(broker, &vhost, SHOVEL, &name)?
        }
        _ => return Err(dry_run::missing()),
    })
}
