//! Listings that are documents of the HTTP API, arranged as tables: topics, groups, ACLs, problems and the search.

use std::collections::HashMap;

use posthouse_admin::topics::action::ActionError;
use posthouse_admin::{find_vhost, natural};
use posthouse_model::support::sort::ColdSort;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Failure, Outcome, Shared, root};
use crate::caller::Caller;

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    ListTopics {
        #[serde(default = "root")]
        vhost: String,
    },
    DescribeTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ListTopicConfig {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        all: bool,
    },
    ListGroups {
        #[serde(default = "root")]
        vhost: String,
    },
    DescribeGroup {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ListGroupMembers {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ListAcls {
        #[serde(default = "root")]
        vhost: String,
    },
    ListSubjects {
        #[serde(default = "root")]
        vhost: String,
    },
    ListSubjectVersions {
        #[serde(default = "root")]
        vhost: String,
        name: String,
    },
    ShowSubject {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        version: Option<String>,
    },
    DiffSubject {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        from: Option<String>,
        to: Option<String>,
    },
    ListProblems {},
    Search {
        text: String,
        count: Option<u64>,
    },
}

type Viewer<'a> = (&'a Shared, &'a Caller);

const TOPICS: &str = "topics";
const SUBJECTS: &str = "subjects";
const GROUPS: &str = "consumer-groups";
const NATURAL: &[(&str, &str)] = &[("sort_natural", "true")];

/// Runs the command.
pub(super) fn run(shared: &Shared, caller: &Caller, command: Command) -> Result<Outcome, Failure> {
    let viewer = (shared, caller);
    Ok(Outcome::Done(match command {
        Command::ListTopics { vhost } => {
            without_partial_sums(read(viewer, &[TOPICS, &vhost], NATURAL)?, &["offsets", "bytes"])
        }
        Command::DescribeTopic { vhost, name } => return describe_topic(viewer, &vhost, &name),
        Command::ListTopicConfig { vhost, name, all } => {
            let topic = read(viewer, &[TOPICS, &vhost, &name], &[])?;
            // The document has no settings if an ACL hides them.
            let settings = topic["config"].as_object().filter(|settings| !settings.is_empty());
            let denied = || Failure::denied(format!("access to the settings of topic '{name}' refused"));
            let shown = settings
                .ok_or_else(denied)?
                .iter()
                .filter(|(_, it)| all || it["has_effect"] == true || it["origin"] != "default");
            shown.map(|(name, setting)| with(setting, "name", name.as_str().into())).collect()
        }
        Command::ListGroups { vhost } => {
            without_partial_sums(read(viewer, &[GROUPS, &vhost], NATURAL)?, &["lag"])
        }
        Command::DescribeGroup { vhost, name } => {
            partitions_of(&read(viewer, &[GROUPS, &vhost, &name], &[])?)
        }
        Command::ListGroupMembers { vhost, name } => {
            read(viewer, &[GROUPS, &vhost, &name], &[])?["members"].take()
        }
        Command::ListAcls { vhost } => read(viewer, &["acls", &vhost], &[])?,
        Command::ListSubjects { vhost } => read(viewer, &[SUBJECTS, &vhost], &[])?,
        Command::ListSubjectVersions { vhost, name } => {
            read(viewer, &[SUBJECTS, &vhost, &name, "versions"], &[])?
        }
        Command::ShowSubject { vhost, name, version } => {
            read(viewer, &[SUBJECTS, &vhost, &name, "versions", version.as_deref().unwrap_or("latest")], &[])?
        }
        Command::DiffSubject { vhost, name, from, to } => {
            let given = [("from", &from), ("to", &to)]
                .into_iter()
                .filter_map(|(key, it)| Some((key, it.as_deref()?)));
            read(viewer, &[SUBJECTS, &vhost, &name, "differences"], &Vec::from_iter(given))?
        }
        Command::ListProblems {} => {
            items(&read(viewer, &["problems"], &[])?).flat_map(problem_rows).collect()
        }
        Command::Search { text, count } => return search(viewer, &text, count),
    }))
}

/// Reads a document. The second part of its path is a virtual host, and the third a topic or a group.
fn read((shared, caller): Viewer<'_>, path: &[&str], query: &[(&str, &str)]) -> Result<Value, Failure> {
    if let Some(vhost) = path.get(1) {
        find_vhost(shared.broker.vhosts(), vhost)?;
    }
    let kind = if path[0] == GROUPS { "group" } else { "topic" };
    let document = shared.facts.parts.views.read(caller.identity(), path, query);
    Ok(document.map_err(|(status, reason)| match (status, path.get(2)) {
        (404, _) if path[0] == SUBJECTS => ActionError::Missing(reason),
        (404, Some(name)) => ActionError::Missing(format!("there is no {kind} '{name}'")),
        (401, _) => ActionError::Denied(reason),
        _ => ActionError::Invalid(reason),
    })?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn with(row: &Value, field: &str, value: Value) -> Value {
    let mut row = row.clone();
    row[field] = value;
    row
}

/// Removes the sums that lack a partition. A table would show a group whose leaders are down as having no lag.
fn without_partial_sums(mut list: Value, sums: &[&str]) -> Value {
    let rows = list.as_array_mut().into_iter().flatten();
    for row in rows.filter(|row| row["partitions_without_leader"].as_u64() > Some(0)) {
        sums.iter().for_each(|sum| row[*sum] = Value::Null);
    }
    list
}

fn with_warnings(value: Value, warnings: Vec<String>) -> Outcome {
    if warnings.is_empty() { Outcome::Done(value) } else { Outcome::Partial { value, warnings } }
}

/// Lists the partitions, each with the group that lags most. They are shown also while groups lack a coordinator.
fn describe_topic(viewer: Viewer<'_>, vhost: &str, name: &str) -> Result<Outcome, Failure> {
    let topic = read(viewer, &[TOPICS, vhost, name], &[])?;
    let (groups, warnings) = match read(viewer, &[TOPICS, vhost, name, "groups"], NATURAL) {
        Ok(groups) => (groups, Vec::new()),
        Err(failure) => (Value::Null, vec![failure.text]),
    };
    let mut by_lag = Vec::from_iter(items(&groups));
    by_lag.cold_sort_by_key(|group| group["lag"].as_u64());
    let slowest: HashMap<_, _> = by_lag.into_iter().map(|it| (it["partition"].as_u64(), it)).collect();
    let rows = items(&topic["partitions"]).map(|partition| {
        let group = slowest.get(&partition["partition"].as_u64()).copied().unwrap_or(&Value::Null);
        with(&with(partition, "lag", group["lag"].clone()), "slowest_group", group["name"].clone())
    });
    Ok(with_warnings(rows.collect(), warnings))
}

/// Lists a group's partitions, each with the client that reads it.
fn partitions_of(group: &Value) -> Value {
    let mut rows = Vec::from_iter(items(&group["partitions"]).cloned());
    for row in &mut rows {
        let member =
            items(&group["members"]).find(|member| member["id"] == row["member"]).unwrap_or(&Value::Null);
        (row["client_id"], row["host"]) = (member["client_id"].clone(), member["host"].clone());
    }
    rows.cold_sort_by(|a, b| natural::compare(text(&a["topic"]), text(&b["topic"])));
    rows.into()
}

/// Returns a row for each queue, exchange or group that a problem names, or else one row.
fn problem_rows(problem: &Value) -> Vec<Value> {
    const COLUMNS: [&str; 4] = ["problem", "node", "vhost", "name"];
    let row = |object: &Value| {
        let fields = object.as_object().into_iter().flatten();
        let details = fields.filter(|(name, value)| !COLUMNS.contains(&name.as_str()) && !value.is_null());
        let details = details.map(|(name, value)| match value {
            Value::String(text) if name == "reason" => text.clone(),
            Value::String(text) => format!("{name}={text}"),
            other => format!("{name}={other}"),
        });
        let row =
            COLUMNS.iter().map(|name| (*name, object.get(name).unwrap_or(&problem[name]).clone())).collect();
        with(&row, "details", Vec::from_iter(details).join(", ").into())
    };
    let named = ["queues", "exchanges", "groups"].into_iter().flat_map(|list| items(&problem[list]));
    let mut rows = Vec::from_iter(named.map(row));
    match problem["count"].as_u64().unwrap_or(0).saturating_sub(rows.len() as u64) {
        _ if rows.is_empty() => rows.push(row(problem)),
        0 => {}
        more => rows.push(row(&json!({"reason": format!("and {more} more")}))),
    }
    rows
}

fn search(viewer: Viewer<'_>, part: &str, count: Option<u64>) -> Result<Outcome, Failure> {
    let count = count.map(|count| count.to_string());
    let query =
        Vec::from_iter([("q", part)].into_iter().chain(count.as_deref().map(|count| ("count", count))));
    let mut found = read(viewer, &["search"], &query)?;
    let unavailable = items(&found["unavailable"]);
    let mut warnings =
        Vec::from_iter(unavailable.map(|kind| format!("the kind {kind} cannot be searched now")));
    for (kind, all) in found["counts"].as_object().into_iter().flatten() {
        let shown = items(&found["results"]).filter(|result| result["kind"] == *kind).count();
        if *all != shown {
            warnings
                .push(format!("{shown} of {all} results of the kind {kind} are shown; --count shows more"));
        }
    }
    Ok(with_warnings(found["results"].take(), warnings))
}
