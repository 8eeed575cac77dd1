//! Confluent's schema registry API, for each virtual host.

pub(super) mod browsing;
pub(super) mod caller;
mod changing;
mod reading;
mod settings;

use posthouse_schema::definition::Format;
use posthouse_schema::registry::IS_BUILT;
use posthouse_schema::registry::refused::Refused;
use serde_json::json;

use crate::http::access::Needs::Login;
use crate::http::request::call::{Call, Request};
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::Document;
use crate::http::route::Verb::{Delete, Get, Put, Use};
use crate::http::route::field::Field;
use crate::http::route::{PLAIN, Route, Verb};

/// The first part of the routes' paths.
pub(crate) const PATH: &str = "registry";

const TYPES: [(&str, Format); 3] =
    [("JSON", Format::Json), ("PROTOBUF", Format::Protobuf), ("AVRO", Format::Avro)];

const DELETED: Field = Field::flag("deleted", "Include what is soft-deleted");
const DELETED_ONLY: Field = Field::flag("deletedOnly", "Only what is soft-deleted");
const OFFSET: Field = Field::number("offset", "Rows to skip");
const LIMIT: Field = Field::number("limit", "The most rows; all if it is negative");
const PREFIX: Field = Field::text("subjectPrefix", "Only subjects that begin like this");
const FORMAT: Field = Field::text(
    "format",
    "serialized gives Protobuf as a descriptor in Base64; resolved inlines Avro's references",
);
const NORMALIZE: Field =
    Field::flag("normalize", "Ignore the order of keys, imports, references and Protobuf's fields");
const PERMANENT: Field = Field::flag("permanent", "Remove what was soft-deleted before");
const VERBOSE: Field = Field::flag("verbose", "Say why it is incompatible");
const INHERITED: Field =
    Field::flag("defaultToGlobal", "Show the registry's setting if the subject has none");
const FORCE: Field = Field::flag("force", "Begin an import although there are versions");

const REGISTRATION: &[Field] = &[
    Field::text("schema", "Its text").example(r#""\"string\"""#),
    Field::one_of("schemaType", &["AVRO", "JSON", "PROTOBUF"], "AVRO unless given"),
    Field::list("references", "The name, subject and version of each schema that it uses"),
    Field::number("id", "Its id, in the mode IMPORT"),
    Field::number("version", "Its version; the next unless given"),
    Field::text("guid", "Its GUID, in the mode IMPORT"),
];
const SCHEMA: &[Field] = REGISTRATION.split_at(3).0;
const CONFIG: &[Field] = &[
    Field::text("compatibility", settings::LEVELS).example("\"FULL\""),
    Field::flag("normalize", "Normalize all schemas"),
    Field::flag("validateNewSchemas", "Whether Avro's names and defaults must follow the specification"),
];
const MODE: &[Field] = &[Field::text("mode", settings::MODES).example("\"READWRITE\"")];

const fn route(verb: Verb, path: &'static str, answer: fn(&Call<'_>) -> Answer) -> Route {
    Route::new(verb, path, Login, answer).gives(Document).own()
}

pub(crate) const ROUTES: &[Route] = if IS_BUILT { ALL } else { &[] };

const ALL: &[Route] = &[
    route(Get, "registry/:vhost", |call| call.vhost().map(|_| Reply::Json(json!({}))))
        .about("Shows that the registry is there"),
    route(Get, "registry/:vhost/contexts", |call| call.vhost().map(|_| Reply::Json(json!(["."]))))
        .about("Lists the one context"),
    route(Get, "registry/:vhost/schemas/types", |call| {
        call.vhost().map(|_| Reply::Json(json!(TYPES.map(|it| it.0))))
    })
    .about("Lists the types of schemas"),
    route(Get, "registry/:vhost/schemas", reading::all_versions)
        .about("Lists the versions of all subjects")
        .query(&[PREFIX, DELETED, Field::flag("latestOnly", "One version per subject"), OFFSET, LIMIT]),
    route(Get, "registry/:vhost/schemas/ids/:schema", reading::by_id)
        .about("Shows the schema with an id")
        .query(&[FORMAT]),
    route(Get, "registry/:vhost/schemas/ids/:schema/schema", |call| {
        reading::by_id(call).map(reading::only_text)
    })
    .about("Shows the text of that schema")
    .query(&[FORMAT])
    .gives(PLAIN),
    route(Get, "registry/:vhost/schemas/ids/:schema/subjects", reading::subjects_of_id)
        .about("Lists the subjects that have a schema")
        .query(&[DELETED, OFFSET, LIMIT]),
    route(Get, "registry/:vhost/schemas/ids/:schema/versions", reading::versions_of_id)
        .about("Lists the versions that have a schema")
        .query(&[DELETED, OFFSET, LIMIT]),
    route(Get, "registry/:vhost/schemas/guids/:guid", reading::by_guid)
        .about("Shows the schema with a GUID")
        .query(&[FORMAT]),
    route(Use, "registry/:vhost/decode", reading::decode)
        .about("Shows a body that begins with the id of its schema")
        .body(&[
            Field::text("payload", "The body").required(),
            Field::one_of("payload_encoding", &["base64", "string"], "How the payload is written").required(),
        ]),
    route(Get, "registry/:vhost/subjects", reading::subjects).about("Lists subjects").query(&[
        PREFIX,
        DELETED,
        DELETED_ONLY,
        OFFSET,
        LIMIT,
    ]),
    route(Use, "registry/:vhost/subjects/:subject", changing::look_up)
        .about("Finds the version that has a schema")
        .query(&[NORMALIZE, DELETED, FORMAT])
        .body(SCHEMA),
    route(Delete, "registry/:vhost/subjects/:subject", changing::delete_subject)
        .about("Deletes a subject")
        .query(&[PERMANENT]),
    route(Get, "registry/:vhost/subjects/:subject/versions", reading::versions)
        .about("Lists the versions of a subject")
        .query(&[DELETED, DELETED_ONLY, OFFSET, LIMIT]),
    route(Use, "registry/:vhost/subjects/:subject/versions", changing::register)
        .about("Registers a schema, unless the subject has it")
        .query(&[NORMALIZE, FORMAT, Field::flag("force", "Skip the check of compatibility")])
        .body(REGISTRATION),
    route(Get, "registry/:vhost/subjects/:subject/versions/:version", reading::version)
        .about("Shows a version")
        .query(&[DELETED, FORMAT]),
    route(Delete, "registry/:vhost/subjects/:subject/versions/:version", changing::delete_version)
        .about("Deletes a version")
        .query(&[PERMANENT]),
    route(Get, "registry/:vhost/subjects/:subject/versions/:version/schema", |call| {
        reading::version(call).map(reading::only_text)
    })
    .about("Shows the text of a version")
    .query(&[DELETED, FORMAT])
    .gives(PLAIN),
    route(Get, "registry/:vhost/subjects/:subject/versions/:version/referencedby", reading::referrers)
        .about("Lists the ids of the schemas that refer to a version")
        .query(&[OFFSET, LIMIT]),
    route(Use, "registry/:vhost/compatibility/subjects/:subject/versions", changing::compare)
        .about("Tests whether a schema could be the next version")
        .query(&[NORMALIZE, VERBOSE])
        .body(SCHEMA),
    route(Use, "registry/:vhost/compatibility/subjects/:subject/versions/:version", changing::compare)
        .about("Tests a schema against one version")
        .query(&[NORMALIZE, VERBOSE])
        .body(SCHEMA),
    route(Get, "registry/:vhost/config", settings::config).about("Shows the default compatibility level"),
    route(Put, "registry/:vhost/config", settings::set_config)
        .about("Sets the default compatibility level")
        .body(CONFIG),
    route(Delete, "registry/:vhost/config", settings::clear_config)
        .about("Resets the default compatibility level"),
    route(Get, "registry/:vhost/config/:subject", settings::config)
        .about("Shows a subject's compatibility level")
        .query(&[INHERITED]),
    route(Put, "registry/:vhost/config/:subject", settings::set_config)
        .about("Sets a subject's compatibility level")
        .body(CONFIG),
    route(Delete, "registry/:vhost/config/:subject", settings::clear_config)
        .about("Resets a subject's compatibility level"),
    route(Get, "registry/:vhost/mode", settings::mode).about("Shows the default mode"),
    route(Put, "registry/:vhost/mode", settings::set_mode)
        .about("Sets the default mode")
        .query(&[FORCE])
        .body(MODE),
    route(Delete, "registry/:vhost/mode", settings::clear_mode).about("Resets the default mode"),
    route(Get, "registry/:vhost/mode/:subject", settings::mode)
        .about("Shows a subject's mode")
        .query(&[INHERITED]),
    route(Put, "registry/:vhost/mode/:subject", settings::set_mode)
        .about("Sets a subject's mode")
        .query(&[FORCE])
        .body(MODE),
    route(Delete, "registry/:vhost/mode/:subject", settings::clear_mode).about("Resets a subject's mode"),
];

/// Returns whether a request is for a registry. `/registry` stands for that of the virtual host `/`, because some
/// clients cannot have `%2F` in their URL.
pub(crate) fn resolve(request: &mut Request) -> bool {
    if IS_BUILT && request.path.first().is_some_and(|first| first == PATH) {
        request.path.splice(..1, ["api", PATH, "/"].map(str::to_owned));
    }
    matches!(&request.path[..], [api, second, ..] if api == "api" && second == PATH)
}

impl From<Refused> for Refusal {
    fn from(Refused { code, message }: Refused) -> Self {
        Self::from_parts(code as u16 / 100, Some(json!({"error_code": code as u16, "reason": message})))
    }
}
