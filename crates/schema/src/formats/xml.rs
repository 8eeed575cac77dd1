//! XML Schema 1.0. Bodies are validated as they are read, up to the first error.
//!
//! The library's compiled schema cannot be shared between threads, and remembers every name that a body has. So each
//! thread compiles its own, and does so again when that has grown.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use posthouse_model::sync::Mutex;
use posthouse_model::text::files;
use xsd_schema::parser::location::SourceLocation;
use xsd_schema::validation::quick_xml_driver::{
    AttributeView, DoctypeView, DriveWithError, ElementStartView, ValidationEventHandler,
    drive_quick_xml_with,
};
use xsd_schema::validation::{
    SchemaValidator, ValidationError, ValidationFlags, ValidationSink, ValidationSubject, ValidationWarning,
};
use xsd_schema::xml::ParseLimits;
use xsd_schema::{EmbeddedLoader, SchemaError, SchemaLoader, SchemaResult, SchemaSet, SchemaSetBuilder};

use super::{BASE, xsd_patterns};
use crate::definition::{Definition, Format, Mistake};
use crate::sources::Sources;
use crate::violation::Violation;

/// The location of the schema that is compiled.
const OWN: &str = "stored:///.";

/// Levels of elements in a body.
const LEVELS_MAX: usize = 128;

/// Namespaces around one element. The library copies them for each.
const NAMESPACES_MAX: usize = 128;

/// Attributes of one element.
const ATTRIBUTES_MAX: usize = 1000;

/// A thread compiles a schema again once bodies have added so many bytes of names to it.
const NAMES_BYTES_MAX: usize = 1 << 20;

thread_local! {
    static COMPILED: RefCell<Vec<(Weak<Texts>, Compiled)>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug)]
pub(crate) struct XmlSchema(Arc<Texts>);

/// A schema, and the others that it includes or imports.
#[derive(Debug)]
struct Texts {
    own: String,
    by_location: Arc<Mutex<BTreeMap<String, Arc<Definition>>>>,
}

/// Finds the other schemas: at first among the stored ones, and later among those that it has found then.
#[derive(Debug)]
struct Loader {
    stored: Option<Sources>,
    found: Arc<Mutex<BTreeMap<String, Arc<Definition>>>>,
}

impl SchemaLoader for Loader {
    fn load(&self, location: &str) -> SchemaResult<String> {
        if EmbeddedLoader.can_load(location) {
            return EmbeddedLoader.load(location);
        }
        if let Some(stored) = &self.stored {
            let found = stored.find(location.trim_start_matches(BASE), Format::Xml);
            self.found.lock().insert(location.to_owned(), found.map_err(SchemaError::resolution)?);
        }
        let source = self.found.lock().get(location).map(|found| xsd_patterns::rewrite(&found.source));
        source.ok_or_else(|| SchemaError::resolution(format!("'{location}' is no stored schema")))
    }

    fn can_load(&self, _: &str) -> bool {
        true
    }
}

self_cell::self_cell!(
    struct Validator {
        owner: SchemaSet,
        #[not_covariant]
        dependent: SchemaValidator,
    }
);

struct Compiled {
    validator: Validator,
    /// Of its names before the first body.
    names_bytes: usize,
}

impl Texts {
    fn compile(&self, stored: Option<Sources>) -> Result<Compiled, Mistake> {
        let builder =
            SchemaSetBuilder::with_loader(Box::new(Loader { stored, found: self.by_location.clone() }));
        let compiled = builder.add_source(&self.own, OWN).and_then(SchemaSetBuilder::compile);
        let compiled = compiled.map_err(|error| mistake(&error, error.location()))?;
        // The standard would go on without such a document.
        if let Some(failure) = compiled.directive_failures().iter().find(|it| !it.namespace_supplied()) {
            return Err(mistake(failure.error(), failure.location()));
        }
        // It would also find a missing type only when a body needs that.
        let set = compiled.into_schema_set();
        let of_elements = set.arenas.elements.values().filter_map(|it| it.deferred_type_error.as_ref());
        let of_lists = set.arenas.simple_types.values().filter_map(|it| it.deferred_item_type_error.as_ref());
        if let Some(missing) = of_elements.chain(of_lists).next() {
            return Err(located(&missing.message, set.locate(missing.source.as_ref()).as_ref()));
        }
        let validator = Validator::new(set, |set| SchemaValidator::new(set, ValidationFlags::empty()));
        validator.with_dependent(|_, validator| match validator.content_model_failures().first() {
            Some((_, why)) => Err(Mistake::new(None, why)),
            None => Ok(()),
        })?;
        Ok(Compiled { names_bytes: validator.borrow_owner().name_table.heap_bytes(), validator })
    }
}

fn mistake(error: &SchemaError, at: Option<&SourceLocation>) -> Mistake {
    // The library's texts begin with the kind of error and its place.
    let text = error.to_string();
    located(text.split_once(": ").map_or(&text, |(_, reason)| reason), at)
}

fn located(reason: &str, at: Option<&SourceLocation>) -> Mistake {
    match at.map(|at| (at.base_uri.trim_start_matches(BASE), at.line)) {
        Some(("" | ".", line)) => Mistake::new(Some(line), reason),
        Some((other, line)) => Mistake::new(None, format!("line {line} of '{other}': {reason}")),
        None => Mistake::new(None, reason),
    }
}

impl XmlSchema {
    pub(super) fn compile(source: &str, sources: &Sources) -> Result<Self, Mistake> {
        let texts = Texts { own: xsd_patterns::rewrite(source), by_location: Arc::default() };
        texts.compile(Some(sources.clone()))?;
        Ok(Self(Arc::new(texts)))
    }

    pub(super) fn check(&self, body: &[u8]) -> Result<(), Violation> {
        let text =
            decode(body).ok_or_else(|| Violation::new("", "expected XML in UTF-8, UTF-16 or ISO-8859-1"))?;
        COMPILED.with_borrow_mut(|all| {
            all.retain(|(texts, _)| texts.strong_count() > 0);
            let compiled = match all.iter().position(|(texts, _)| texts.as_ptr() == Arc::as_ptr(&self.0)) {
                Some(at) => all.swap_remove(at).1,
                None => self.0.compile(None).map_err(|mistake| Violation::new("", mistake))?,
            };
            let checked = compiled.validator.with_dependent(|set, validator| validate(set, validator, &text));
            if compiled.validator.borrow_owner().name_table.heap_bytes()
                < compiled.names_bytes + NAMES_BYTES_MAX
            {
                all.push((Arc::downgrade(&self.0), compiled));
            }
            checked
        })
    }
}

fn validate(set: &SchemaSet, validator: &SchemaValidator<'_>, text: &str) -> Result<(), Violation> {
    let first = OnceCell::new();
    let mut run = validator.start_run(FirstError(&first));
    run.set_parse_limits(
        ParseLimits::none()
            .with_max_depth(LEVELS_MAX)
            .with_max_namespaces_in_scope(NAMESPACES_MAX)
            .with_max_attributes(ATTRIBUTES_MAX),
    );
    let ended = match drive_quick_xml_with(text.as_bytes(), &mut run, set, &mut FirstError(&first)) {
        Ok(_) => run.end_validation().map_err(|error| violation(&error)),
        Err(DriveWithError::Hook(violation)) => Err(violation),
        Err(error) => Err(Violation::new("", format!("expected XML: {error}"))),
    };
    FirstError(&first).stop().and(ended)
}

fn violation(error: &ValidationError) -> Violation {
    let element = error.element_path().unwrap_or_default();
    match error.subject() {
        Some(ValidationSubject::Attribute(name)) => {
            Violation::new(&format!("{element}/@{}", name.local_name()), &error.message)
        }
        _ => Violation::new(element, &error.message),
    }
}

/// Keeps the first error of a body, and ends the reading after it.
struct FirstError<'a>(&'a OnceCell<Violation>);

impl FirstError<'_> {
    fn stop(&self) -> Result<(), Violation> {
        self.0.get().cloned().map_or(Ok(()), Err)
    }
}

impl ValidationSink for FirstError<'_> {
    fn on_error(&mut self, error: ValidationError) {
        self.0.get_or_init(|| violation(&error));
    }

    fn on_warning(&mut self, _: ValidationWarning) {}
}

impl ValidationEventHandler for FirstError<'_> {
    type Error = Violation;

    fn before_element(&mut self, _: ElementStartView<'_>) -> Result<(), Violation> {
        self.stop()
    }

    fn before_attribute(&mut self, _: AttributeView<'_>) -> Result<(), Violation> {
        self.stop()
    }

    fn on_doctype(&mut self, _: DoctypeView<'_>) -> Result<(), Violation> {
        Err(Violation::new("", "expected XML without a DTD"))
    }
}

fn decode(body: &[u8]) -> Option<Cow<'_, str>> {
    let declaration = body.strip_prefix(b"<?xml").and_then(|rest| rest.split(|byte| *byte == b'>').next());
    match declaration.is_some_and(|text| text.windows(11).any(is_latin_1)) {
        true => Some(body.iter().copied().map(char::from).collect()),
        false => files::decode(body).ok(),
    }
}

/// Whether these bytes are the name of that encoding, and the quote after it.
fn is_latin_1(word: &[u8]) -> bool {
    matches!(word, [name @ .., b'"' | b'\''] if name.eq_ignore_ascii_case(b"ISO-8859-1"))
}
