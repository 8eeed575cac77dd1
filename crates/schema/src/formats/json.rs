//! JSON Schema, drafts 4 to 2020-12. Bodies are validated in place, without a tree of values.

use std::collections::BTreeMap;
use std::error::Error;

use jsonschema::error::ValidationErrorKind;
use jsonschema::json::JsonText;
use jsonschema::{PatternOptions, ReferencingError, Retrieve, Uri, ValidationError, Validator};
use posthouse_model::text::files::UTF_8_MARK;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{BASE, json_depth, line_at};
use crate::definition::{Format, Mistake};
use crate::sources::Sources;
use crate::violation::Violation;

/// The parser refuses a body with so many levels.
const PARSER_LEVELS: usize = 128;

#[derive(Debug)]
pub(crate) struct JsonSchema {
    validator: Validator<JsonText>,
    levels_max: usize,
}

impl Retrieve for Sources {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        let found = self.find(uri.as_str().trim_start_matches(BASE), Format::Json)?;
        Ok(serde_json::from_str(&found.source)?)
    }
}

impl JsonSchema {
    pub(super) fn compile(source: &str, sources: &Sources) -> Result<Self, Mistake> {
        let tree: Value = serde_json::from_str(source)
            .map_err(|error| Mistake::new(Some(error.line()), format!("expected JSON: {error}")))?;
        let options = jsonschema::options_for::<JsonText>()
            .with_base_uri(BASE)
            .with_retriever(sources.clone())
            // Without backtracking, the time of a match is linear in the text.
            .with_pattern_options(PatternOptions::regex())
            .should_validate_formats(true);
        let validator = options.build(&tree).map_err(|error| mistake(source, &error))?;
        let levels_max = json_depth::levels_max(&tree, sources).map_err(|why| Mistake::new(None, why))?;
        Ok(Self { validator, levels_max })
    }

    pub(super) fn check(&self, body: &[u8]) -> Result<(), Violation> {
        if body.starts_with(UTF_8_MARK) {
            return Err(Violation::new("", "expected JSON, got a byte order mark"));
        }
        let document =
            JsonText::parse(body).map_err(|error| Violation::new("", format!("expected JSON: {error}")))?;
        if self.levels_max < PARSER_LEVELS && json_depth::is_deeper(body, self.levels_max) {
            return Err(Violation::new(
                "",
                format!("expected at most {} levels for this schema", self.levels_max),
            ));
        }
        if self.validator.is_valid(document.root()) {
            return Ok(());
        }
        self.validator.validate(document.root()).map_err(|error| {
            // These are reported for the object that has or lacks the field.
            let field = match error.kind() {
                ValidationErrorKind::Required { property } => property.as_str(),
                ValidationErrorKind::AdditionalProperties { unexpected } => {
                    unexpected.first().map(String::as_str)
                }
                _ => None,
            };
            let field = field.map(|name| format!("/{}", name.replace('~', "~0").replace('/', "~1")));
            Violation::new(&format!("{}{}", error.instance_path(), field.unwrap_or_default()), error.masked())
        })
    }
}

fn mistake(source: &str, error: &ValidationError<'_>) -> Mistake {
    // The library does not say where a reference stands.
    let line_of = |reference: &str| {
        let last = reference.rsplit('/').next().unwrap_or_default();
        let has_it = |at: &usize| source[*at..].split('"').nth(3).is_some_and(|value| value.contains(last));
        source.match_indices("\"$ref\"").map(|(at, _)| at).find(has_it).map(|at| line_at(source, at))
    };
    match error.kind() {
        ValidationErrorKind::Referencing(ReferencingError::Unretrievable { uri, source }) => {
            Mistake::new(line_of(uri), source)
        }
        ValidationErrorKind::Referencing(ReferencingError::PointerToNowhere { pointer }) => {
            Mistake::new(line_of(pointer), error)
        }
        ValidationErrorKind::Referencing(_) => Mistake::new(None, error),
        _ => {
            let offset = offset_of(source, error.instance_path().as_str());
            Mistake::new(offset.map(|offset| line_at(source, offset)), error)
        }
    }
}

/// Where the value that a JSON pointer names begins in a text.
fn offset_of(text: &str, pointer: &str) -> Option<usize> {
    let mut value: &RawValue = serde_json::from_str(text).ok()?;
    for step in pointer.split('/').skip(1) {
        value = match serde_json::from_str::<Vec<&RawValue>>(value.get()) {
            Ok(items) => items.get(step.parse::<usize>().ok()?).copied()?,
            Err(_) => {
                let mut fields: BTreeMap<String, &RawValue> = serde_json::from_str(value.get()).ok()?;
                fields.remove(&step.replace("~1", "/").replace("~0", "~"))?
            }
        };
    }
    Some(value.get().as_ptr().addr() - text.as_ptr().addr())
}
