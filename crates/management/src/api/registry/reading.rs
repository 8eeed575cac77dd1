//! Shows subjects, versions and schemas.

use std::sync::Arc;

use posthouse_schema::definition::Format;
use posthouse_schema::registry::records::{Content, Reference};
use posthouse_schema::registry::refused::{Code, Refused};
use posthouse_schema::registry::{Entry, PAYLOAD_BYTES_MAX, Registry, id_in};
use serde_json::{Value, json};

use super::TYPES;
use super::caller::{Caller, Result, flag, number, subject};
use crate::api::messages::publishing::payload;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};

/// Bytes of the schemas in one listing. Many subjects may share a large schema.
const LISTED_BYTES_MAX: usize = 32 << 20;

pub(super) fn subjects(call: &Call<'_>) -> Answer {
    let mut caller = Caller::new(call)?;
    let registry = caller.registry();
    let chosen = registry
        .subjects()
        .filter(|it| has_prefix(call, it) && is_listed(call, registry.version(it, None, false).is_err()));
    list(call, chosen.filter(|it| caller.sees(it)))
}

pub(super) fn versions(call: &Call<'_>) -> Answer {
    let (mut caller, subject) = (Caller::new(call)?, subject(call)?);
    caller.check_reading(subject)?;
    let registry = caller.registry();
    registry.version(subject, None, is_listed(call, true))?;
    list(
        call,
        registry.versions(subject, true).filter(|it| is_listed(call, it.is_deleted)).map(|it| it.number),
    )
}

pub(super) fn all_versions(call: &Call<'_>) -> Answer {
    let mut caller = Caller::new(call)?;
    let (registry, mut all) = (caller.registry(), Vec::new());
    for subject in registry.subjects().filter(|it| has_prefix(call, it) && caller.sees(it)) {
        let mut versions = registry.versions(subject, flag(call, "deleted"));
        if flag(call, "latestOnly") { all.extend(versions.next_back()) } else { all.extend(versions) }
    }
    let mut bytes = 0;
    let rows = page(call, all.into_iter())?.map(|entry| {
        let row = shown_version(&registry, entry, None)?;
        bytes += row.to_string().len();
        let too_large = || {
            Refusal::bad_request(format!("the list exceeds {LISTED_BYTES_MAX} bytes; use offset and limit"))
        };
        (bytes <= LISTED_BYTES_MAX).then_some(row).ok_or_else(too_large)
    });
    rows.collect::<Result<_>>().map(Reply::Json)
}

pub(super) fn version(call: &Call<'_>) -> Answer {
    let mut caller = Caller::new(call)?;
    let registry = caller.registry();
    // The latest version is never a deleted one.
    let number = number(call)?;
    let entry =
        caller.version(&registry, (subject(call)?, number), number.is_some() && flag(call, "deleted"))?;
    shown_version(&registry, entry, call.request.query("format")).map(Reply::Json)
}

pub(super) fn referrers(call: &Call<'_>) -> Answer {
    let mut caller = Caller::new(call)?;
    let registry = caller.registry();
    let entry = caller.version(&registry, (subject(call)?, number(call)?), true)?;
    list(call, registry.referrers(entry, false))
}

pub(super) fn by_id(call: &Call<'_>) -> Answer {
    let (registry, id) = find(call, |_| call.part(1).parse().ok())?;
    shown(&registry, id, call.request.query("format")).map(Reply::Json)
}

pub(super) fn by_guid(call: &Call<'_>) -> Answer {
    let (registry, id) = find(call, |registry| registry.ids_of(call.part(1)).next())?;
    shown(&registry, id, call.request.query("format")).map(Reply::Json)
}

pub(super) fn subjects_of_id(call: &Call<'_>) -> Answer {
    uses(call, |it| it.subject.into())
}

pub(super) fn versions_of_id(call: &Call<'_>) -> Answer {
    uses(call, |it| json!({"subject": it.subject, "version": it.number}))
}

fn uses(call: &Call<'_>, row: fn(Entry<'_>) -> Value) -> Answer {
    let (mut caller, (registry, id)) = (Caller::new(call)?, find(call, |_| call.part(1).parse().ok())?);
    let chosen =
        registry.uses(id).filter(|it| (!it.is_deleted || flag(call, "deleted")) && caller.sees(it.subject));
    let mut rows: Vec<_> = chosen.map(row).collect();
    rows.dedup();
    list(call, rows.into_iter())
}

pub(super) fn decode(call: &Call<'_>) -> Answer {
    let body = Some(payload(&call.body()?)?).filter(|body| body.len() <= PAYLOAD_BYTES_MAX);
    let body = body.ok_or_else(|| Refusal::too_large(PAYLOAD_BYTES_MAX))?;
    let (id, rest) =
        id_in(&body).ok_or_else(|| Refusal::bad_request("expected a zero byte and a schema id"))?;
    let (registry, id) = find(call, |_| Some(id))?;
    let name = type_name(registry.schema(id)?.1.format);
    Ok(Reply::Json(json!({"id": id, "schemaType": name, "text": registry.show(id, rest)?})))
}

/// Finds a schema that the user may read. An id never changes its meaning, so only a miss needs the cluster.
fn find(call: &Call<'_>, id: impl Fn(&Registry) -> Option<u32>) -> Result<(Arc<Registry>, u32)> {
    let attempt = |mut caller: Caller<'_>| -> Result<_> {
        let registry = caller.registry();
        let id = id(&registry).filter(|id| registry.schema(*id).is_ok()).ok_or_else(Refused::no_schema)?;
        match caller.sees_id(&registry, id) {
            true => Ok((registry, id)),
            false => Err(Code::Denied
                .because(format!("schema {id} belongs to topics that the user may not use"))
                .into()),
        }
    };
    attempt(Caller::at_once(call)?).or_else(|_| attempt(Caller::new(call)?))
}

pub(super) fn only_text(reply: Reply) -> Reply {
    if let Reply::Json(shown) = reply {
        Reply::Text(shown["schema"].as_str().unwrap_or_default().to_owned())
    } else {
        reply
    }
}

pub(super) fn shown_version(registry: &Registry, entry: Entry<'_>, format: Option<&str>) -> Result<Value> {
    let mut shown = shown(registry, entry.id, format)?;
    shown["subject"] = entry.subject.into();
    shown["version"] = entry.number.into();
    shown["id"] = entry.id.into();
    Ok(shown)
}

fn shown(registry: &Registry, id: u32, format: Option<&str>) -> Result<Value> {
    let (guid, content) = registry.schema(id)?;
    let text = match (content.format, format.unwrap_or_default()) {
        (Format::Protobuf, "serialized") => registry.serialized(content)?,
        (Format::Avro, "resolved") if !content.references.is_empty() => registry.resolved(content)?,
        _ => content.source.clone(),
    };
    let mut shown = json!({"guid": guid, "schemaType": type_name(content.format), "schema": text});
    if !content.references.is_empty() {
        shown["references"] = shown_references(content);
    }
    Ok(shown)
}

pub(super) fn shown_references(content: &Content) -> Value {
    let row = |to: &Reference| json!({"name": to.name, "subject": to.subject, "version": to.version});
    content.references.iter().map(row).collect()
}

pub(super) fn type_name(format: Format) -> Option<&'static str> {
    TYPES.iter().find(|(_, known)| *known == format).map(|(name, _)| *name)
}

fn has_prefix(call: &Call<'_>, subject: &str) -> bool {
    let prefix = call.request.query("subjectPrefix").unwrap_or_default();
    subject.starts_with(prefix.trim_start_matches(":*:").trim_start_matches(":.:"))
}

fn is_listed(call: &Call<'_>, is_deleted: bool) -> bool {
    if flag(call, "deletedOnly") { is_deleted } else { !is_deleted || flag(call, "deleted") }
}

fn list(call: &Call<'_>, rows: impl Iterator<Item: Into<Value>>) -> Answer {
    Ok(Reply::Json(page(call, rows)?.collect()))
}

fn page<T>(call: &Call<'_>, rows: impl Iterator<Item = T>) -> Result<impl Iterator<Item = T>> {
    let count = |name| {
        let given = call.request.query(name).unwrap_or("-1");
        let invalid = |_| Refusal::bad_request(format!("expected {name} to be a number, got {given:?}"));
        given
            .parse::<i64>()
            .map(|count| usize::try_from(count).ok().filter(|count| *count > 0))
            .map_err(invalid)
    };
    Ok(rows.skip(count("offset")?.unwrap_or(0)).take(count("limit")?.unwrap_or(usize::MAX)))
}
