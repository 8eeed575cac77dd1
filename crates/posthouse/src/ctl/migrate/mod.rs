//! `ctl migrate`: moves a running RabbitMQ to this broker. It only imports definitions, and sets one parameter in each
//! virtual host, from which the broker makes a link for each queue. So a command that is interrupted can be repeated.

mod exposure;
mod limits;
mod rabbitmq;
mod survey;

use std::collections::HashSet;
use std::time::{Duration, Instant};

use posthouse_link_plans::status::{LinkRow, LinkState};
use posthouse_link_plans::{Phase, refused};
use posthouse_vhosts::monitoring::events::OPERATOR;
use posthouse_vhosts::vhost::link_parameters::{MIGRATION, MIGRATION_NOTES};
use serde_json::{Value, json};

use super::client::{self, CtlError, Target};
use super::command_line::Request;
use crate::output::meter::counted;
use exposure::Exposure;
use limits::Limits;
use rabbitmq::RabbitMq;
use survey::{Survey, named};

/// The name of the parameter.
const NAME: &str = "rabbitmq";

/// The pause between two looks at the links.
const POLL: Duration = Duration::from_millis(500);

/// How long no message may move before the command gives up. The links go on.
const STALL_TIME: Duration = Duration::from_secs(60);

/// How long all queues must be empty. RabbitMQ's figures, and the links', are up to five seconds old.
const QUIET_TIME: Duration = Duration::from_secs(6);

fn rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Carries out a step, and returns its report.
pub(super) fn run(request: &Request, broker: &Target) -> Result<Value, CtlError> {
    let migration = Migration { old: RabbitMq::of(request)?, broker };
    let lines = match text(&request.args["step"]) {
        "plan" => migration.plan(),
        "start" => migration.start(),
        "status" => migration.status(),
        "finish" => migration.finish(),
        "abort" => migration.abort(),
        other => Err(CtlError::Usage(format!(
            "migrate: expected plan, start, status, finish or abort, got {other:?}"
        ))),
    };
    Ok(lines?.join("\n").into())
}

struct Migration<'a> {
    old: RabbitMq,
    broker: &'a Target,
}

impl Migration<'_> {
    fn ask(&self, command: &str, args: Value) -> Result<Value, CtlError> {
        client::ask(self.broker, command, args, &[])
    }

    /// Imports definitions, and returns lines for those that are left out.
    fn import(&self, definitions: &Value, is_trial: bool) -> Result<Vec<String>, CtlError> {
        let document = definitions.to_string();
        let args = json!({"bytes": document.len(), "holds_links": true, "is_trial": is_trial});
        let answer = client::ask(self.broker, "import_definitions", args, document.as_bytes())?;
        Ok(rows(&answer["left_out"]).iter().map(|line| format!("Left out: {}", text(line))).collect())
    }

    /// Returns RabbitMQ's definitions, if its user may use every queue.
    fn definitions(&self) -> Result<Value, CtlError> {
        let definitions = self.old.get("definitions")?;
        let has_all = |vhost: &Value| {
            let is_own = |row: &&Value| row["user"] == self.old.user && row["vhost"] == vhost["name"];
            let mut own = rows(&definitions["permissions"]).iter().filter(is_own);
            own.any(|row| {
                ["configure", "write", "read"]
                    .iter()
                    .all(|kind| matches!(text(&row[kind]), ".*" | "^.*" | "^.*$"))
            })
        };
        // The permissions of a user whom RabbitMQ does not store cannot be read.
        let is_stored = rows(&definitions["users"]).iter().any(|user| user["name"] == self.old.user);
        match rows(&definitions["vhosts"]).iter().find(|vhost| is_stored && !has_all(vhost)) {
            None => Ok(definitions),
            Some(vhost) => Err(CtlError::State(format!(
                "expected '{}' to have all permissions in each virtual host of RabbitMQ, but not so in {}",
                self.old.user, vhost["name"]
            ))),
        }
    }

    /// The virtual hosts that are being migrated, with their parameters.
    fn parameters(&self) -> Result<Vec<(String, Value)>, CtlError> {
        let mut definitions = self.ask("export_definitions", json!({}))?;
        let own = definitions["posthouse"]["parameters"].take();
        let own = rows(&own).iter().filter(|row| row["component"] == MIGRATION && row["name"] == NAME);
        Ok(own.map(|row| (text(&row["vhost"]).to_owned(), row["value"].clone())).collect())
    }

    fn started(&self) -> Result<Vec<(String, Value)>, CtlError> {
        let none = || CtlError::State("no migration is under way: use migrate start".to_owned());
        Some(self.parameters()?).filter(|all| !all.is_empty()).ok_or_else(none)
    }

    fn set_phase(&self, vhost: &str, uri: &Value, phase: Phase) -> Result<(), CtlError> {
        let value = json!({"uri": uri, "phase": phase}).to_string();
        self.ask(
            "set_parameter",
            json!({"vhost": vhost, "component": MIGRATION, "name": NAME, "value": value}),
        )
        .map(drop)
    }

    fn set_all(&self, definitions: &Value, phase: Phase) -> Result<(), CtlError> {
        let (uri_of, mut vhosts) =
            (self.old.uris()?, rows(&definitions["vhosts"]).iter().map(|vhost| text(&vhost["name"])));
        vhosts.try_for_each(|vhost| self.set_phase(vhost, &uri_of(vhost).into(), phase))
    }

    fn links(&self) -> Result<Vec<LinkRow>, CtlError> {
        let all = serde_json::from_value::<Vec<LinkRow>>(self.ask("list_links", json!({}))?);
        let mut links =
            all.map_err(|problem| CtlError::State(format!("the list of links cannot be read: {problem}")))?;
        links.retain(|row| row.link.component == MIGRATION);
        Ok(links)
    }

    fn stored_exposure(&self) -> Result<Exposure, CtlError> {
        Ok(Exposure::stored(&self.ask("export_definitions", json!({}))?))
    }

    /// Adds the present delivery limits and cuts to the stored ones.
    fn note_exposure(&self, survey: &Survey) -> Result<Exposure, CtlError> {
        let is_new = self.parameters()?.is_empty();
        let mut exposure = if is_new { Exposure::none() } else { self.stored_exposure()? };
        let (before, links) = (json!(exposure), if is_new { Vec::new() } else { self.links()? });
        exposure.note(&Limits::of(&self.old, survey)?, &links);
        let value = json!(exposure);
        if is_new || value != before {
            self.ask("set_global_parameter", json!({"name": MIGRATION_NOTES, "value": value.to_string()}))?;
        }
        Ok(exposure)
    }

    /// The way back must not depend on RabbitMQ's HTTP API, which is asked only if there may have been cuts.
    fn exposure_at_abort(&self) -> Result<Exposure, CtlError> {
        let stored = self.stored_exposure()?;
        match stored.is_complete && self.links()?.iter().all(|row| row.failed_deliveries == 0) {
            true => Ok(stored),
            false => self.note_exposure(&Survey::of(&self.old)?),
        }
    }

    fn plan(&self) -> Result<Vec<String>, CtlError> {
        let (definitions, survey) = (self.definitions()?, Survey::of(&self.old)?);
        self.old.uris().map(drop)?;
        let counts = ["vhosts", "users", "policies", "exchanges", "queues", "bindings"];
        let counts =
            counts.map(|section| format!("{} {section}", rows(&definitions[section]).len())).join(", ");
        let mut lines = vec![
            format!("{} has {counts}.", self.old.url),
            format!(
                "{} will move, with {} now.",
                counted(survey.moving().count(), "queue"),
                counted(survey.messages(), "message")
            ),
            format!("{} connections must move.", survey.clients.len()),
        ];
        lines.extend(self.import(&definitions, true)?);
        lines.extend(survey.warnings(&definitions));
        lines.extend(Limits::of(&self.old, &survey)?.warning());
        lines.push("Nothing was changed. Next: migrate start.".to_owned());
        Ok(lines)
    }

    fn start(&self) -> Result<Vec<String>, CtlError> {
        let definitions = self.definitions()?;
        self.old.uris().map(drop)?;
        let mut lines = self.import(&definitions, false)?;
        self.note_exposure(&Survey::of(&self.old)?)?;
        self.set_all(&definitions, Phase::Moving)?;
        let expected = Survey::of(&self.old)?.moving().count();
        self.wait(
            |links| Ok(links.len() >= expected && links.iter().all(|row| !row.is_broken())),
            Duration::ZERO,
        )?;
        lines.push("The definitions are imported, and each queue is linked to its namesake.".to_owned());
        lines.push("Move the consumers, then the publishers, and run migrate finish.".to_owned());
        Ok(lines)
    }

    fn status(&self) -> Result<Vec<String>, CtlError> {
        let (parameters, survey, links) = (self.started()?, Survey::of(&self.old)?, self.links()?);
        let mut lines = vec![
            format!("Phase: {}", text(&parameters[0].1["phase"])),
            format!("Messages at RabbitMQ: {}", survey.messages()),
            format!("Clients at RabbitMQ: {}", survey.clients.len()),
        ];
        for client in &survey.clients {
            let name = &client["client_properties"]["connection_name"];
            let name = if name.is_null() { &client["client_properties"]["product"] } else { name };
            lines.push(format!("  {} of {} in {}: {name}", client["name"], client["user"], client["vhost"]));
        }
        let broken: Vec<_> = links.iter().filter(|row| row.state != LinkState::Running).collect();
        lines.push(format!("Links: {}, of which {} do not run", links.len(), broken.len()));
        lines.extend(broken.into_iter().map(|row| format!("  {}", describe(row))));
        let exposure = self.note_exposure(&survey)?;
        lines.extend(exposure.exceeded().into_iter().chain(exposure.warnings()));
        Ok(lines)
    }

    fn finish(&self) -> Result<Vec<String>, CtlError> {
        self.started()?;
        let survey = Survey::of(&self.old)?;
        self.note_exposure(&survey)?;
        refuse_clients("RabbitMQ", &survey.clients)?;
        // Its last clients may have declared more. Users and policies may have been changed here meanwhile.
        let (all, own) = (self.definitions()?, self.ask("export_definitions", json!({}))?);
        let mut topology = json!({});
        for section in ["vhosts", "exchanges", "queues"] {
            let key = |row: &Value| (row["vhost"].to_string(), row["name"].to_string());
            let known: HashSet<_> = rows(&own[section]).iter().map(key).collect();
            topology[section] =
                rows(&all[section]).iter().filter(|row| !known.contains(&key(row))).cloned().collect();
        }
        // Only the new queues get bindings: others may have been removed here.
        let is_new = |row: &&Value| {
            rows(&topology["queues"]).iter().any(|queue| {
                (&queue["vhost"], &queue["name"]) == (&row["vhost"], &row["destination"])
                    && row["destination_type"] == "queue"
            })
        };
        topology["bindings"] = rows(&all["bindings"]).iter().filter(is_new).cloned().collect();
        let mut lines = self.import(&topology, false)?;
        self.set_all(&all, Phase::Finishing)?;
        let is_done = |links: &[LinkRow]| {
            let survey = Survey::of(&self.old)?;
            refuse_clients("RabbitMQ", &survey.clients)?;
            let is_linked = links.len() >= survey.moving().count();
            Ok(is_linked && survey.messages() == 0 && are_idle(links))
        };
        self.wait(is_done, QUIET_TIME)?;
        let survey = Survey::of(&self.old)?;
        let exposure = self.note_exposure(&survey)?;
        self.remove_links()?;
        lines.extend(survey.staying());
        lines.extend(exposure.warnings());
        if let Some(exceeded) = exposure.exceeded() {
            lines
                .insert(0, format!("the links are removed, but the migration may be incomplete. {exceeded}"));
            return Err(CtlError::State(lines.join(" ")));
        }
        lines.push(
            "RabbitMQ's queues are empty, and the links are removed. The migration is finished.".to_owned(),
        );
        Ok(lines)
    }

    fn abort(&self) -> Result<Vec<String>, CtlError> {
        let parameters = self.started()?;
        let clients = self.ask("list_connections", json!({}))?;
        let is_of_old = |client: &&Value| {
            parameters.iter().any(|(vhost, _)| client["vhost"] == **vhost) && client["user"] != OPERATOR
        };
        refuse_clients("Posthouse", &rows(&clients).iter().filter(is_of_old).cloned().collect::<Vec<_>>())?;
        parameters.iter().try_for_each(|(vhost, _)| self.refuse_keyed_dead_letters(vhost))?;
        let expected = self.links()?.len();
        parameters
            .iter()
            .try_for_each(|(vhost, value)| self.set_phase(vhost, &value["uri"], Phase::Aborting))?;
        self.wait(|links| Ok(links.len() >= expected && are_idle(links)), QUIET_TIME)?;
        let unknown = "The delivery limits cannot be read, so cuts of the links may have cost messages.";
        let (exceeded, warnings) = match self.exposure_at_abort() {
            Ok(exposure) => (exposure.exceeded(), exposure.warnings()),
            Err(_) => (Some(unknown.to_owned()), Vec::new()),
        };
        self.remove_links()?;
        let checked = parameters.iter().try_for_each(|(vhost, _)| self.check_none_refused(vhost));
        if let Some(exceeded) = exceeded {
            let first = match checked {
                Err(CtlError::State(refused)) => refused,
                _ => "the links are removed, but messages may be missing".to_owned(),
            };
            return Err(CtlError::State(format!("{first}. {exceeded}")));
        }
        checked?;
        let done = "The messages are back at RabbitMQ, and the links are removed. The definitions stay here.";
        Ok(warnings.into_iter().chain([done.to_owned()]).collect())
    }

    fn check_none_refused(&self, vhost: &str) -> Result<(), CtlError> {
        let (queues, prefix) =
            (self.ask("list_queues", json!({"vhost": vhost}))?, refused::name_for(MIGRATION, NAME));
        let has_refused =
            |queue: &&Value| queue["messages"] != 0 && text(&queue["name"]).starts_with(&prefix);
        rows(&queues).iter().find(has_refused).map_or(Ok(()), |queue| {
            Err(CtlError::State(format!(
                "the links are removed, but RabbitMQ has refused messages, such as those in {} in {vhost:?}",
                queue["name"]
            )))
        })
    }

    /// A message reaches RabbitMQ's queue with the queue's name as its key. As a dead letter it might then
    /// find no queue.
    fn refuse_keyed_dead_letters(&self, vhost: &str) -> Result<(), CtlError> {
        let queues = self.ask("list_queues", json!({"vhost": vhost}))?;
        let needs_keys = |queue: &&Value| {
            let has = |key: &str| {
                !queue["arguments"][format!("x-{key}")].is_null()
                    || !queue["effective_policy_definition"][key].is_null()
            };
            queue["messages"] != 0 && has("dead-letter-exchange") && !has("dead-letter-routing-key")
        };
        rows(&queues).iter().find(needs_keys).map_or(Ok(()), |queue| {
            Err(CtlError::State(format!(
                "{} in {vhost:?} routes dead letters by their own keys, which do not move back: empty it first",
                queue["name"]
            )))
        })
    }

    fn remove_links(&self) -> Result<(), CtlError> {
        let clear = |vhost| {
            self.ask("clear_parameter", json!({"vhost": vhost, "component": MIGRATION, "name": NAME}))
        };
        self.parameters()?.into_iter().try_for_each(|(vhost, _)| clear(vhost).map(drop))?;
        // It may be missing, and the next migration replaces one that stays.
        let _ = self.ask("clear_global_parameter", json!({"name": MIGRATION_NOTES}));
        Ok(())
    }

    /// Waits until `look` has said for the time `lasting` that the links are done.
    fn wait(
        &self,
        look: impl Fn(&[LinkRow]) -> Result<bool, CtlError>,
        lasting: Duration,
    ) -> Result<(), CtlError> {
        let (mut moved, mut done_since) = ((Instant::now(), 0), None);
        let patience = self.broker.timeout.unwrap_or(STALL_TIME).max(lasting + POLL);
        loop {
            let links = self.links()?;
            let (is_done, forwarded) = (look(&links)?, links.iter().map(|row| row.forwarded).sum::<u64>());
            if forwarded != moved.1 && !lasting.is_zero() {
                (moved, done_since) = ((Instant::now(), forwarded), None);
            }
            done_since = is_done.then(|| done_since.unwrap_or_else(Instant::now));
            if done_since.is_some_and(|since| since.elapsed() >= lasting) {
                return Ok(());
            }
            if !is_done && moved.0.elapsed() > patience {
                let stuck = links.iter().find(|row| row.state != LinkState::Running || row.lag != Some(0));
                let why = stuck.map_or_else(|| "a queue has no link; see list_links".to_owned(), describe);
                return Err(CtlError::State(format!(
                    "the migration does not go on, and its links stay: {why}"
                )));
            }
            std::thread::sleep(POLL);
        }
    }
}

fn are_idle(links: &[LinkRow]) -> bool {
    links.iter().all(|row| row.state == LinkState::Running && row.lag == Some(0))
}

fn describe(row: &LinkRow) -> String {
    format!(
        "{:?} in {:?}: {}",
        row.link.object,
        row.link.vhost,
        row.reason().unwrap_or("its messages do not move")
    )
}

fn refuse_clients(broker: &str, clients: &[Value]) -> Result<(), CtlError> {
    match clients {
        [] => Ok(()),
        _ => Err(CtlError::State(format!("{broker} still has clients: {}", named(clients)))),
    }
}
