//! Avro's schemas. The library parses them, and the result becomes a table of types for checks and comparisons.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use apache_avro::Schema;
use apache_avro::schema::Name;
use serde_json::{Map, Value, json};

use super::{NAME_BYTES_MAX, tree_of};
use crate::definition::{Format, Mistake};
use crate::sources::Sources;

pub(super) const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// Attributes that carry aliases and defaults past the library. It would copy a type for each alias, and refuse
/// defaults that Java's clients accept.
const ALIASES: &str = "known-as";
const DEFAULT: &str = "unchecked-default";

/// Types refer to each other by their places in `types`.
#[derive(Debug, Default)]
pub(crate) struct Avro {
    pub(super) types: Vec<Type>,
    pub(super) root: usize,
}

/// A logical type counts as the type that it annotates.
#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    Record(Named, Vec<Field>),
    Enum { named: Named, symbols: Vec<String>, has_default: bool },
    Fixed(Named, usize),
}

#[derive(Debug)]
pub(super) struct Named {
    pub(super) name: String,
    pub(super) aliases: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) named: Named,
    pub(super) holds: usize,
    pub(super) default: Option<Value>,
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Record(named, _) | Self::Enum { named, .. } | Self::Fixed(named, _) => {
                f.write_str(&named.name)
            }
            Self::Array(_) => f.write_str("an array"),
            Self::Map(_) => f.write_str("a map"),
            simple => f.write_str(&format!("{simple:?}").to_lowercase()),
        }
    }
}

impl Named {
    fn new(name: String, attributes: &BTreeMap<String, Value>) -> Self {
        let aliases = attributes.get(ALIASES).and_then(Value::as_array).into_iter().flatten();
        Self { name, aliases: aliases.filter_map(Value::as_str).map(str::to_owned).collect() }
    }
}

impl Avro {
    /// Compiles the last of the texts. Each may use the types of those before it, and those that `sources` has.
    pub(super) fn compile<'a>(
        texts: impl IntoIterator<Item = &'a str>,
        sources: Option<&Sources>,
    ) -> Result<Self, Mistake> {
        let (mut names, mut trees) = (Names::default(), Vec::new());
        for text in texts {
            names.load(text, sources, &mut trees)?;
        }
        // As the fields of one record, the texts are parsed in order and share their names.
        let fields =
            trees.iter().enumerate().map(|(at, tree)| json!({"name": format!("f{at}"), "type": bare(tree)}));
        let all = json!({"type": "record", "name": "PosthouseSchemas", "fields": fields.collect::<Value>()});
        super::avro_names::switch_off_library_checks();
        let all = Schema::parse(all).map_err(|error| Mistake::new(None, error))?;
        let (mut avro, mut places) = (Self::default(), BTreeMap::new());
        if let Schema::Record(all) = &all {
            for field in &all.fields {
                avro.root = avro.add(&field.schema, &mut places)?;
            }
        }
        avro.check_tolerated_names().map(|()| avro)
    }

    fn add(&mut self, schema: &Schema, places: &mut BTreeMap<String, usize>) -> Result<usize, Mistake> {
        let (place, name) = (self.types.len(), schema.name().map(|name: &Name| name.fullname(None)));
        if let Some(known) = name.as_ref().and_then(|name| places.get(name)) {
            return Ok(*known);
        }
        places.extend(name.clone().map(|name| (name, place)));
        self.types.push(Type::Null);
        let name = name.unwrap_or_default();
        self.types[place] = match schema {
            Schema::Null => Type::Null,
            Schema::Boolean => Type::Boolean,
            Schema::Int => Type::Int,
            Schema::Long => Type::Long,
            Schema::Float => Type::Float,
            Schema::Double => Type::Double,
            Schema::Bytes => Type::Bytes,
            Schema::String => Type::String,
            Schema::Array(array) => Type::Array(self.add(&array.items, places)?),
            Schema::Map(map) => Type::Map(self.add(&map.types, places)?),
            Schema::Union(union) => {
                Type::Union(union.variants().iter().map(|it| self.add(it, places)).collect::<Result<_, _>>()?)
            }
            Schema::Record(record) => {
                let fields = record.fields.iter().map(|field| {
                    Ok(Field {
                        named: Named::new(field.name.clone(), &field.custom_attributes),
                        holds: self.add(&field.schema, places)?,
                        default: field.custom_attributes.get(DEFAULT).cloned(),
                    })
                });
                Type::Record(Named::new(name, &record.attributes), fields.collect::<Result<_, Mistake>>()?)
            }
            Schema::Enum(it) => Type::Enum {
                named: Named::new(name, &it.attributes),
                symbols: it.symbols.clone(),
                has_default: it.default.is_some(),
            },
            Schema::Fixed(fixed) => Type::Fixed(Named::new(name, &fixed.attributes), fixed.size),
            _ => return Err(Mistake::new(None, format!("the type '{name}' is not defined"))),
        };
        Ok(place)
    }
}

/// A text that is the same for all spellings of a schema. Unlike Avro's canonical form, it keeps all attributes.
pub(super) fn normal_form(text: &str) -> Result<String, Mistake> {
    qualified([text]).map(|(tree, _)| tree.to_string())
}

/// The last of the texts with full names, and the definitions of all named types.
pub(super) fn qualified<'a>(
    texts: impl IntoIterator<Item = &'a str>,
) -> Result<(Value, BTreeMap<String, String>), Mistake> {
    let (mut names, mut trees) = (Names::default(), Vec::new());
    texts.into_iter().try_for_each(|text| names.load(text, None, &mut trees))?;
    Ok((trees.pop().unwrap_or_default(), names.defined))
}

/// The full names that texts have defined and used so far.
#[derive(Default)]
struct Names {
    /// With the text of each definition.
    defined: BTreeMap<String, String>,
    used: BTreeSet<String>,
    looked_up: BTreeSet<String>,
}

impl Names {
    /// Adds a text to the trees, after the sources that are named like the types that it lacks.
    fn load(&mut self, text: &str, sources: Option<&Sources>, trees: &mut Vec<Value>) -> Result<(), Mistake> {
        let mut tree = tree_of(text)?;
        self.qualify(&mut tree, "")?;
        for name in std::mem::take(&mut self.used) {
            let find = |name: &str| sources?.find(name, Format::Avro).ok();
            if !self.defined.contains_key(&name)
                && self.looked_up.insert(name.clone())
                && let Some(found) = find(&name).or_else(|| find(&format!("{name}.avsc")))
            {
                self.load(&found, sources, trees)
                    .map_err(|why| Mistake::new(None, format!("'{name}': {why}")))?;
            }
        }
        trees.push(tree);
        Ok(())
    }

    /// Gives all types their full names, and writes `{"type": T}` as `T`. What is malformed is left to the library.
    fn qualify(&mut self, schema: &mut Value, space: &str) -> Result<(), Mistake> {
        match schema {
            Value::String(name) if !PRIMITIVES.contains(&name.as_str()) => {
                let full = full_name(name, space)?;
                // Java falls back on the type without a namespace.
                if self.defined.contains_key(&full) || !self.defined.contains_key(name) {
                    *name = full;
                }
                self.used.insert(name.clone());
            }
            Value::Array(branches) => branches.iter_mut().try_for_each(|it| self.qualify(it, space))?,
            Value::Object(keys) => {
                let inner = match keys.get("type").and_then(Value::as_str) {
                    Some("record" | "error" | "enum" | "fixed") => return self.define(keys, space),
                    Some("array") => "items",
                    Some("map") => "values",
                    _ => "type",
                };
                let is_alone = keys.len() == 1;
                if let Some(inner) = keys.get_mut(inner) {
                    self.qualify(inner, space)?;
                    if is_alone {
                        *schema = inner.take();
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn define(&mut self, keys: &mut Map<String, Value>, space: &str) -> Result<(), Mistake> {
        let own = keys.remove("namespace");
        let Some(Value::String(name)) = keys.get_mut("name") else { return Ok(()) };
        *name = full_name(name, own.as_ref().and_then(Value::as_str).unwrap_or(space))?;
        let name = name.clone();
        let space = name.rsplit_once('.').map_or("", |(space, _)| space);
        let former = self.defined.insert(name.clone(), String::new());
        for alias in keys.get_mut("aliases").and_then(Value::as_array_mut).into_iter().flatten() {
            *alias = full_name(alias.as_str().unwrap_or_default(), space)?.into();
        }
        let fields = keys.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten();
        fields.filter_map(|field| field.get_mut("type")).try_for_each(|it| self.qualify(it, space))?;
        let text = json!(keys).to_string();
        if former.is_some_and(|former| former != text) {
            return Err(Mistake::new(None, format!("the type '{name}' has two different definitions")));
        }
        self.defined.insert(name, text);
        Ok(())
    }
}

fn full_name(name: &str, space: &str) -> Result<String, Mistake> {
    let full = if name.contains('.') { name.to_owned() } else { format!("{space}.{name}") };
    match full.strip_prefix('.').unwrap_or(&full) {
        full if full.len() <= NAME_BYTES_MAX => Ok(full.to_owned()),
        full => Err(Mistake::new(
            None,
            format!("expected names of at most {NAME_BYTES_MAX} bytes, got {}", full.len()),
        )),
    }
}

/// What the library gets of a type with full names.
fn bare(schema: &Value) -> Value {
    match schema {
        Value::String(name) if !name.contains('.') && !PRIMITIVES.contains(&name.as_str()) => {
            format!(".{name}").into()
        }
        Value::Array(branches) => branches.iter().map(bare).collect(),
        Value::Object(keys) => {
            let mut kept = Map::new();
            for (key, value) in keys {
                let value = match (key.as_str(), value.as_str()) {
                    ("type", Some("error")) => "record".into(),
                    ("type", Some("record" | "enum" | "fixed" | "array" | "map"))
                    | ("symbols" | "size" | "default", _) => value.clone(),
                    ("type" | "name" | "items" | "values", _) => bare(value),
                    ("fields", _) => {
                        value.as_array().map(|all| all.iter().map(bare_field).collect::<Value>()).into()
                    }
                    _ => continue,
                };
                kept.insert(key.clone(), value);
            }
            kept.extend(keys.get("aliases").map(|aliases| (ALIASES.to_owned(), aliases.clone())));
            kept.into()
        }
        other => other.clone(),
    }
}

fn bare_field(field: &Value) -> Value {
    let mut kept = json!({"name": field["name"]});
    kept["type"] = bare(&field["type"]);
    if let Some(aliases) = field.get("aliases") {
        kept[ALIASES] = aliases.clone();
    }
    if let Some(default) = field.get("default") {
        kept[DEFAULT] = default.clone();
    }
    kept
}
