//! The calls that send a schema, and deletions.

use posthouse_admin::actions::registry::first_id;
use posthouse_node::session::permissions::Operation;
use posthouse_schema::registry::records::{Content, Reference};
use posthouse_schema::registry::refused::Code;
use posthouse_schema::registry::registering::{Candidate, Wanted};
use posthouse_schema::registry::{Entry, subject_in};
use serde::Deserialize;
use serde_json::{Value, json};

use super::TYPES;
use super::caller::{Caller, Result, flag, number, subject};
use super::reading::shown_version;
use super::settings::is_unset;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Reply};

/// A request's body. Clients write an absent number as `null`, 0 or -1.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Sent {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<SentReference>>,
    id: Option<i32>,
    version: Option<i32>,
    guid: Option<String>,
}

#[derive(Deserialize)]
struct SentReference {
    name: String,
    subject: String,
    version: i32,
}

fn positive(number: i32) -> Option<u32> {
    number.try_into().ok().filter(|number| *number > 0)
}

impl Sent {
    /// Reads and compiles the schema of a user who sees the subject.
    fn read(call: &Call<'_>, caller: &mut Caller<'_>, subject: &str) -> Result<(Self, Candidate)> {
        caller.check_reading(subject)?;
        let (body, registry) = (Value::from(call.body()?), caller.registry());
        let of_contracts = ["metadata", "ruleSet", "schemaTagsToAdd", "schemaTagsToRemove"];
        if let Some(field) = of_contracts.into_iter().find(|field| !is_unset(&body[field])) {
            return Err(Code::InvalidRuleSet
                .because(format!("data contracts are not supported, got {field}"))
                .into());
        }
        let sent = Self::deserialize(body).map_err(|why| Code::InvalidSchema.because(why.to_string()))?;
        let name = sent.schema_type.as_deref().filter(|name| !name.is_empty()).unwrap_or("AVRO");
        let unknown =
            || Code::InvalidSchema.because(format!("expected AVRO, JSON or PROTOBUF, got '{name:.40}'"));
        let (_, format) = TYPES.into_iter().find(|(known, _)| *known == name).ok_or_else(unknown)?;
        let mut references = Vec::new();
        for SentReference { name, subject, version } in sent.references.iter().flatten() {
            let (subject, number) = (subject_in(subject)?, positive(*version));
            let Ok(Entry { number, id, .. }) = caller.version(&registry, (subject, number), number.is_some())
            else {
                caller.check_reading(subject)?;
                return Err(Code::InvalidSchema
                    .because(format!("there is no version {version} of '{subject}'"))
                    .into());
            };
            references.push(Reference {
                name: name.clone(),
                subject: subject.to_owned(),
                version: number,
                id,
            });
        }
        let normalizes = flag(call, "normalize") || registry.settings(subject).normalize == Some(true);
        let schema =
            registry.candidate(Content { format, source: sent.schema.clone(), references }, normalizes)?;
        Ok((sent, schema))
    }
}

pub(super) fn register(call: &Call<'_>) -> Answer {
    let (mut caller, subject) = (Caller::new(call)?, subject(call)?);
    let (sent, schema) = Sent::read(call, &mut caller, subject)?;
    let wanted = Wanted {
        id: sent.id.and_then(positive),
        version: sent.version.and_then(positive),
        guid: sent.guid.as_deref(),
        // Only a user who could switch the check off may skip it.
        is_forced: flag(call, "force") && caller.check_changing(subject, Operation::ConfigureTopic).is_ok(),
    };
    // Producers register their schemas at each start, which changes nothing.
    let known = caller.registry().known(subject, &schema, wanted);
    let check = |caller: &mut Caller<'_>| match wanted.id {
        Some(_) => caller.check_policymaker("choosing an id"),
        None => caller.check_changing(subject, |topic| Operation::Produce { topic, keys: &[], streams: &[] }),
    };
    let (id, number) = match known {
        Some(known) => known,
        None => caller.change(check, |it| it.register(subject, &schema, wanted, first_id(call.broker())))?,
    };
    let entry = Entry { subject, number, id, is_deleted: false };
    shown_version(&caller.registry(), entry, call.request.query("format")).map(Reply::Json)
}

pub(super) fn look_up(call: &Call<'_>) -> Answer {
    let (mut caller, subject) = (Caller::new(call)?, subject(call)?);
    let ((_, schema), registry) = (Sent::read(call, &mut caller, subject)?, caller.registry());
    let entry = registry.look_up(subject, &schema, flag(call, "deleted"))?;
    shown_version(&registry, entry, call.request.query("format")).map(Reply::Json)
}

pub(super) fn compare(call: &Call<'_>) -> Answer {
    let (mut caller, subject) = (Caller::new(call)?, subject(call)?);
    let ((_, schema), registry) = (Sent::read(call, &mut caller, subject)?, caller.registry());
    let only = match call.parts.get(2).map(|_| number(call)).transpose()? {
        None => None,
        Some(None) => registry.version(subject, None, false).ok(),
        Some(number) => {
            Some(registry.version(subject, number, false).map_err(|it| Code::NoVersion.because(it.message))?)
        }
    };
    let why = registry.incompatibility(subject, &schema, only)?;
    let mut answer = json!({"is_compatible": why.is_none()});
    if flag(call, "verbose") {
        answer["messages"] = why.into_iter().collect();
    }
    Ok(Reply::Json(answer))
}

pub(super) fn delete_subject(call: &Call<'_>) -> Answer {
    let (mut caller, subject) = (Caller::new(call)?, subject(call)?);
    let check = |caller: &mut Caller<'_>| check_deleting(caller, subject, true);
    Ok(Reply::Json(caller.change(check, |it| it.delete_subject(subject, flag(call, "permanent")))?.into()))
}

pub(super) fn delete_version(call: &Call<'_>) -> Answer {
    let (mut caller, subject, number) = (Caller::new(call)?, subject(call)?, number(call)?);
    let is_permanent = flag(call, "permanent");
    let check = |caller: &mut Caller<'_>| {
        let is_last = caller.registry().versions(subject, false).nth(1).is_none();
        check_deleting(caller, subject, is_last && !is_permanent)
    };
    Ok(Reply::Json(caller.change(check, |it| it.delete_version(subject, number, is_permanent))?.into()))
}

fn check_deleting(caller: &mut Caller<'_>, subject: &str, leaves_nothing: bool) -> Result {
    caller.check_changing(subject, Operation::DeleteTopic)?;
    caller.rule_for(subject).filter(|_| leaves_nothing).map_or(Ok(()), |rule| {
        Err(Code::Referenced
            .because(format!("the validation rule '{rule}' needs a version of '{subject}'"))
            .into())
    })
}
