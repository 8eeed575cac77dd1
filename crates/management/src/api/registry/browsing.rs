//! Subjects with their versions and differences, for the console and `ctl`.

use std::sync::Arc;

use posthouse_admin::natural;
use posthouse_admin::subjects::topic_of;
use posthouse_model::support::sort::ColdSort;
use posthouse_schema::registry::refused::{Code, Refused};
use posthouse_schema::registry::{Entry, Registry};
use serde_json::{Value, json};

use super::caller::{Caller, Result};
use super::reading::{shown_references, type_name};
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::http::route::field::Field;
use crate::listing::{listed, shown};

pub(crate) const ROUTES: &[Route] = &[
    route("subjects", list).about("Lists the subjects of all schema registries").gives(List),
    route("subjects/:vhost", list).about("Lists the subjects of a virtual host").gives(List),
    route("subjects/:vhost/:subject", show).about("Shows a subject with its settings"),
    route("subjects/:vhost/:subject/versions", list_versions)
        .about("Lists a subject's versions, including soft-deleted ones")
        .gives(List),
    route("subjects/:vhost/:subject/versions/:version", show_version)
        .about("Shows a version with its indented text"),
    route("subjects/:vhost/:subject/differences", differences)
        .about("Compares two versions line by line")
        .query(&[
            Field::text("from", "The old version; the one before the new version unless given"),
            Field::text("to", "The new version; the latest unless given"),
        ]),
];

const fn route(path: &'static str, answer: fn(&Call<'_>) -> Answer) -> Route {
    Route::new(Get, path, Management, answer).gives(Object).own()
}

fn list(call: &Call<'_>) -> Answer {
    let mut rows = Vec::new();
    for vhost in call.vhosts()? {
        // A monitoring user sees virtual hosts without having access to them. The search lists all virtual hosts, and
        // must not wait for a majority.
        let mut caller = match (Caller::browsing(call, &vhost), call.parts.is_empty()) {
            (Ok(caller), true) => caller,
            (Err(_), true) => continue,
            (caller, false) => caller.and_then(|caller| caller.catch_up().map(|()| caller))?,
        };
        let registry = caller.registry();
        let mut names = Vec::from_iter(registry.subjects().filter(|name| caller.sees(name)));
        names.cold_sort_by(|a, b| natural::compare(a, b));
        rows.extend(names.iter().filter_map(|name| subject_row(&caller, &registry, vhost.name(), name).ok()));
    }
    listed(call.request, rows)
}

fn show(call: &Call<'_>) -> Answer {
    let (caller, registry) = open(call)?;
    shown(call.request, subject_row(&caller, &registry, call.part(0), call.part(1))?)
}

fn list_versions(call: &Call<'_>) -> Answer {
    let (_, registry) = open(call)?;
    find(&registry, call.part(1), None)?;
    let rows = registry.versions(call.part(1), true).map(|entry| version_row(&registry, entry));
    listed(call.request, rows.collect::<Result<Vec<_>>>()?)
}

fn show_version(call: &Call<'_>) -> Answer {
    let (_, registry) = open(call)?;
    let entry = find(&registry, call.part(1), Some(call.part(2)))?;
    let mut row = version_row(&registry, entry)?;
    row["schema"] = registry.schema(entry.id)?.1.indented().into();
    shown(call.request, row)
}

fn differences(call: &Call<'_>) -> Answer {
    let ((_, registry), subject) = (open(call)?, call.part(1));
    let to = find(&registry, subject, call.request.query("to"))?;
    let from = match call.request.query("from") {
        None => registry.versions(subject, true).rfind(|it| it.number < to.number),
        given => Some(find(&registry, subject, given)?),
    };
    let lines = registry.differences(from.map(|it| it.id), to.id).map_err(refusal)?;
    let [backward, forward] = from.map(|from| registry.reading_problems(from.id, to.id)).unwrap_or_default();
    let answer = json!({
        "from": from.map(|it| it.number), "to": to.number, "lines": lines,
        "backward_problem": backward, "forward_problem": forward,
    });
    shown(call.request, answer)
}

/// The current registry, for a user who may read the subject in the path.
fn open<'a>(call: &'a Call<'a>) -> Result<(Caller<'a>, Arc<Registry>)> {
    let mut caller = Caller::browsing(call, &call.vhost()?)?;
    caller.catch_up()?;
    caller
        .check_reading(call.part(1))
        .map_err(|denial| Refusal::not_allowed(denial.into_parts().1.unwrap_or_default()["reason"].take()))?;
    let registry = caller.registry();
    Ok((caller, registry))
}

/// The latest version is a soft-deleted one only if all are.
fn find<'r>(registry: &'r Registry, subject: &'r str, version: Option<&str>) -> Result<Entry<'r>> {
    let invalid =
        |text| Refusal::bad_request(format!("expected the number of a version or latest, got {text:?}"));
    let number =
        version.filter(|it| *it != "latest").map(|it| it.parse().map_err(|_| invalid(it))).transpose()?;
    registry
        .version(subject, number, false)
        .or_else(|_| registry.version(subject, number, true))
        .map_err(refusal)
}

fn subject_row(caller: &Caller<'_>, registry: &Registry, vhost: &str, name: &str) -> Result<Value> {
    let (latest, settings) = (find(registry, name, None)?, registry.settings(name));
    Ok(json!({
        "vhost": vhost, "name": name, "topic": topic_of(name), "type": type_name(registry.schema(latest.id)?.1.format),
        "versions": registry.versions(name, false).count(), "latest_version": latest.number, "latest_id": latest.id,
        "compatibility": settings.compatibility.unwrap_or_default(), "mode": settings.mode.unwrap_or_default(),
        "deleted": latest.is_deleted, "rule": caller.rule_for(name),
    }))
}

fn version_row(registry: &Registry, entry: Entry<'_>) -> Result<Value> {
    let (_, content) = registry.schema(entry.id)?;
    Ok(json!({
        "version": entry.number, "id": entry.id, "type": type_name(content.format), "deleted": entry.is_deleted,
        "bytes": content.source.len(), "references": shown_references(content),
    }))
}

/// These routes refuse as the rest of the API does, without Confluent's codes.
fn refusal(Refused { code, message }: Refused) -> Refusal {
    match code {
        Code::NoSubject | Code::NoVersion => Refusal::missing(message),
        _ => Refusal::bad_request(message),
    }
}
