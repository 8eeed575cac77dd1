//! Writes an Avro schema with the types of its references inlined, and without the attributes that Java's parser drops.
//! A serializer asks for a schema in that form, whichever text was registered.

use std::collections::BTreeMap;

use posthouse_model::support::sort::ColdSort;
use serde_json::{Map, Value};

use super::avro::{PRIMITIVES, qualified};
use super::tree_of;
use crate::definition::Mistake;
use crate::registry::framed::Texts;

/// Types within each other.
const LEVELS_MAX: usize = 128;

/// Attributes that are dropped from the types for which they mean nothing.
const RESERVED: [&str; 9] =
    ["aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "values"];

/// With `keeps_docs`, types without a name keep their `doc`.
pub(crate) fn resolved(texts: &Texts<'_>, keeps_docs: bool) -> Result<String, Mistake> {
    let (mut tree, unwritten) = qualified(texts.all())?;
    Inliner { unwritten, keeps_docs }.inline(&mut tree, 0).map(|()| tree.to_string())
}

struct Inliner {
    /// The definitions of the types that have not occurred yet, by full name.
    unwritten: BTreeMap<String, String>,
    keeps_docs: bool,
}

impl Inliner {
    fn inline(&mut self, schema: &mut Value, level: usize) -> Result<(), Mistake> {
        if level > LEVELS_MAX {
            return Err(Mistake::new(None, format!("expected at most {LEVELS_MAX} levels of inlined types")));
        }
        let name = schema.as_str().filter(|name| !PRIMITIVES.contains(name));
        if let Some(definition) = name.and_then(|name| self.unwritten.get(name)) {
            *schema = tree_of(definition)?;
        }
        let meaningful: &[&str] = match (&*schema, schema["type"].as_str()) {
            (_, Some("record" | "error")) => &["name", "aliases", "doc", "fields"],
            (_, Some("enum")) => &["name", "aliases", "doc", "symbols"],
            (_, Some("fixed")) => &["name", "aliases", "doc", "size"],
            (_, Some("array")) => &["items"],
            (_, Some("map")) => &["values"],
            (Value::Object(_), kind) if !kind.is_some_and(|kind| PRIMITIVES.contains(&kind)) => {
                *schema = schema["type"].take();
                return self.inline(schema, level + 1);
            }
            _ => &[],
        };
        let Value::Object(keys) = schema else {
            return schema.as_array_mut().into_iter().flatten().try_for_each(|it| self.inline(it, level + 1));
        };
        keys.retain(|key, _| {
            !RESERVED.contains(&&**key) || meaningful.contains(&&**key) || self.keeps_docs && key == "doc"
        });
        tidy(keys);
        if let Some(Value::String(name)) = keys.get("name").cloned() {
            if self.unwritten.remove(&name).is_none() {
                *schema = name.into();
                return Ok(());
            }
            // The type would otherwise get the namespace of the record around it.
            keys.extend((!name.contains('.')).then(|| ("namespace".to_owned(), "".into())));
        }
        for (key, value) in keys.iter_mut() {
            match (key.as_str(), value) {
                ("items" | "values", inner) => self.inline(inner, level + 1)?,
                ("fields", Value::Array(fields)) => {
                    fields
                        .iter_mut()
                        .filter_map(Value::as_object_mut)
                        .try_for_each(|it| self.field(it, level))?;
                }
                _ => {}
            }
        }
        if keys.len() == 1 {
            *schema = schema["type"].take();
        }
        Ok(())
    }

    fn field(&mut self, keys: &mut Map<String, Value>, level: usize) -> Result<(), Mistake> {
        if let Some(Value::String(order)) = keys.get_mut("order") {
            order.make_ascii_lowercase();
        }
        keys.retain(|key, value| key != "order" || value != "ascending");
        tidy(keys);
        keys.get_mut("type").map_or(Ok(()), |inner| self.inline(inner, level + 1))
    }
}

/// Makes a set of the aliases, and removes attributes that say nothing.
fn tidy(keys: &mut Map<String, Value>) {
    keys.retain(|key, value| match (key.as_str(), value) {
        ("aliases", Value::Array(aliases)) => {
            aliases.cold_sort_by(|a, b| a.as_str().cmp(&b.as_str()));
            aliases.dedup();
            !aliases.is_empty()
        }
        ("doc", Value::Null) => false,
        _ => true,
    });
}
