//! The compiled schemas of one virtual host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use crate::definition::{Definition, Mistake};
use crate::formats::Validator;
use crate::sources::Sources;
use crate::violation::Violation;

/// A stored schema. One that does not compile is kept, because a schema that it refers to may be stored later.
#[derive(Debug)]
pub struct Schema {
    validator: Result<Validator, Mistake>,
    /// See [`Sources::take_asked`].
    depends_on: BTreeSet<String>,
}

impl Schema {
    /// Why it does not compile.
    pub fn mistake(&self) -> Option<&Mistake> {
        self.validator.as_ref().err()
    }

    /// Why no body can match it.
    pub fn defect(&self) -> Option<String> {
        match &self.validator {
            Ok(validator) => validator.lack().map(str::to_owned),
            Err(mistake) => Some(mistake.to_string()),
        }
    }

    /// Checks a body.
    ///
    /// # Errors
    /// It does not match, or the schema has a defect.
    pub fn check(&self, body: &[u8]) -> Result<(), Violation> {
        match &self.validator {
            Ok(validator) => validator.check(body),
            Err(mistake) => Err(Violation::new("", format!("the schema does not compile: {mistake}"))),
        }
    }

    /// The full name of its Protobuf message, and the encoded `FileDescriptorSet` that has it.
    pub fn descriptor(&self) -> Option<(&str, Vec<u8>)> {
        self.validator.as_ref().ok()?.descriptor()
    }
}

/// Schemas by name. A clone shares the compiled schemas, so a change can be tried on it.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    definitions: Arc<BTreeMap<String, Arc<Definition>>>,
    schemas: BTreeMap<String, Arc<Schema>>,
}

impl Catalog {
    /// The schema of that name.
    pub fn get(&self, name: &str) -> Option<&Arc<Schema>> {
        self.schemas.get(name)
    }

    /// Its definition, if the stored value is one.
    pub fn definition(&self, name: &str) -> Option<&Definition> {
        self.definitions.get(name).map(Arc::as_ref)
    }

    /// All schemas, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Schema)> {
        self.schemas.iter().map(|(name, schema)| (name.as_str(), &**schema))
    }

    /// Sets or removes a schema, and compiles it and those that refer to it.
    pub fn change(&mut self, name: &str, value: Option<&Value>) {
        let definitions = Arc::make_mut(&mut self.definitions);
        definitions.remove(name);
        self.schemas.remove(name);
        match value.map(Definition::from_value) {
            Some(Ok(definition)) => {
                definitions.insert(name.to_owned(), Arc::new(definition));
            }
            Some(Err(mistake)) => {
                let unreadable = Schema { validator: Err(mistake), depends_on: BTreeSet::new() };
                self.schemas.insert(name.to_owned(), Arc::new(unreadable));
            }
            None => {}
        }
        let dependents = self.schemas.iter().filter(|(_, schema)| schema.depends_on.contains(name));
        let outdated: Vec<String> =
            dependents.map(|(name, _)| name.clone()).chain([name.to_owned()]).collect();
        for name in outdated {
            let Some(definition) = self.definitions.get(&name) else { continue };
            let sources = Sources::new(self.definitions.clone());
            let validator = Validator::compile(definition, &sources);
            self.schemas.insert(name, Arc::new(Schema { validator, depends_on: sources.take_asked() }));
        }
    }

    /// Why schemas do not compile that were set since `before`, or that compiled then.
    pub fn new_mistakes<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = String> + 'a {
        self.iter().filter_map(|(name, schema)| {
            let mistake = schema.mistake()?;
            let failed_before = before.get(name).is_some_and(|former| former.mistake().is_some());
            let is_old = failed_before && self.definition(name) == before.definition(name);
            (!is_old).then(|| format!("schema '{name}': {mistake}"))
        })
    }
}
