//! Turns the Protobuf files that Confluent's registry accepts into files that a compiler accepts.
//!
//! That registry finds types in all references and built-in files, whatever a file imports, and does not interpret
//! custom options. Neither changes how messages are encoded. Clients still get the text that was registered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use protox::file::{File, FileResolver, GoogleFileResolver};

use super::NAME_BYTES_MAX;
use super::protobuf_input::{self, LEVELS_MAX};
use crate::tokens::significant;

const WELL_KNOWN: &str =
    "any api descriptor duration empty field_mask source_context struct timestamp type wrappers";

/// The options that affect how messages are read. All others count as custom ones.
const NEEDED_OPTIONS: [&str; 6] =
    ["allow_alias", "default", "json_name", "map_entry", "message_set_wire_format", "packed"];

/// The files that a text may use.
#[derive(Clone, Default)]
pub(super) struct Known {
    files: BTreeSet<String>,
    /// The file of each outermost type and extension, by full name.
    declared: BTreeMap<String, std::sync::Arc<str>>,
}

impl Known {
    pub(super) fn built_in() -> Self {
        static BUILT_IN: LazyLock<Known> = LazyLock::new(|| {
            let google =
                |name| GoogleFileResolver::new().open_file(&format!("google/protobuf/{name}.proto")).ok();
            let other = |(name, _)| File::from_source(name, &protobuf_input::built_in(name)?).ok();
            let files = WELL_KNOWN.split(' ').map(google).chain(protobuf_input::built_in_files().map(other));
            let mut known = Known::default();
            files.flatten().for_each(|file| known.add(&file));
            known
        });
        BUILT_IN.clone()
    }

    fn add(&mut self, file: &File) {
        let (proto, path) = (file.file_descriptor_proto(), std::sync::Arc::<str>::from(file.name()));
        let types =
            proto.message_type.iter().map(|it| it.name()).chain(proto.enum_type.iter().map(|it| it.name()));
        for name in types.chain(proto.extension.iter().map(|it| it.name())) {
            self.declared.insert(full_name(proto.package(), name), path.clone());
        }
        self.files.insert(file.name().to_owned());
    }

    /// Removes the imports of unknown files, and adds those that are missing. Later texts may use this one by its name.
    /// Returns none if the text is malformed.
    pub(super) fn with_imports(&mut self, name: &str, text: &str) -> Option<String> {
        let (all, mut imported, mut kept) =
            (Vec::from_iter(significant(text)), BTreeSet::new(), String::new());
        let mut rest = &all[..];
        while let [first, after @ ..] = rest {
            if let ["import", path, ";", after @ ..] | ["import", "public" | "weak", path, ";", after @ ..] =
                rest
                && let Some(path) = path.strip_prefix(['"', '\'']).and_then(|it| it.strip_suffix(['"', '\'']))
                && !((self.files.contains(path) || protobuf_input::built_in(path).is_some())
                    && imported.insert(protobuf_input::current_path(path)))
            {
                rest = after;
                continue;
            }
            push(&mut kept, first);
            rest = after;
        }
        let file = parsed(name, &kept)?;
        self.add(&file);
        for word in BTreeSet::from_iter(all).into_iter().filter(|it| it.len() <= NAME_BYTES_MAX) {
            let names = [file.file_descriptor_proto().package(), ""].map(|package| full_name(package, word));
            let mut outer = names.iter().flat_map(|name| {
                std::iter::successors(Some(name.as_str()), |it| Some(it.rsplit_once('.')?.0)).take(LEVELS_MAX)
            });
            if let Some(path) = outer.find_map(|it| self.declared.get(it))
                && **path != *name
                && imported.insert(protobuf_input::current_path(path))
            {
                kept += &format!("import {path:?};");
            }
        }
        Some(kept)
    }
}

fn full_name(package: &str, name: &str) -> String {
    format!("{package}.{name}").trim_start_matches('.').to_owned()
}

/// Parses a text that keeps to the limits of a new file.
pub(super) fn parsed(name: &str, text: &str) -> Option<File> {
    protobuf_input::check_new(text, None).ok()?;
    protobuf_input::parse(name, text).ok()
}

/// Appends a token. The sign of an exponent stays within its number.
fn push(text: &mut String, token: &str) {
    if !matches!(token, "-" | "+") && !text.ends_with(['-', '+']) {
        text.push(' ');
    }
    text.push_str(token);
}

/// Returns the text without custom options, and those options by the places that had them.
pub(super) fn without_custom_options(text: &str) -> (String, BTreeMap<String, String>) {
    let all = Vec::from_iter(significant(text));
    let (mut rest, mut kept, mut scopes) = (&all[..], Vec::new(), Vec::new());
    let (mut options, mut field) = (BTreeMap::<_, String>::new(), "");
    while let [first, after @ ..] = rest {
        rest = after;
        let is_option = match *first {
            "option" => matches!(kept.last().copied(), None | Some(";" | "{" | "}")),
            "[" => {
                field = kept
                    .iter()
                    .rev()
                    .take(4)
                    .skip_while(|it| **it != "=")
                    .nth(1)
                    .copied()
                    .unwrap_or_default();
                true
            }
            other => other == ",",
        };
        if is_option && let Some((option, after)) = custom_option(rest) {
            let place = scopes.iter().chain((*first != "option").then_some(&field));
            let place =
                place.flat_map(|it: &&str| it.chars().chain(['.'])).take(2 * NAME_BYTES_MAX).collect();
            options.entry(place).or_default().extend(option.iter().copied().filter(|it| *it != ","));
            rest = after;
            kept.extend((*first == "[").then_some("["));
            rest = rest.strip_prefix(&[";"]).unwrap_or(rest);
            continue;
        }
        match (*first, kept.last().copied().unwrap_or_default()) {
            (",", "[") => {}
            ("]", "[") => _ = kept.pop(),
            (token, before) => {
                match token {
                    "{" => scopes.push(before),
                    "}" => _ = scopes.pop(),
                    _ => {}
                }
                kept.push(token);
            }
        }
    }
    let mut text = String::new();
    kept.iter().for_each(|token| push(&mut text, token));
    (text, options)
}

/// Splits off `(NAME) = VALUE` or `NAME = VALUE`, up to the token that ends the option.
fn custom_option<'a, 't>(tokens: &'a [&'t str]) -> Option<(&'a [&'t str], &'a [&'t str])> {
    let (["(", _, ")", path, ..] | [path, "=", ..]) = tokens else { return None };
    if path.matches('.').count() >= LEVELS_MAX || NEEDED_OPTIONS.contains(path) {
        return None;
    }
    let mut level = 0;
    let end = tokens.iter().position(|token| {
        let is_end = level == 0 && matches!(*token, ";" | "," | "]" | "}");
        level += i32::from(matches!(*token, "{" | "[" | "<")) - i32::from(matches!(*token, "}" | "]" | ">"));
        is_end
    });
    // An option without an end leaves a bracket behind, which the parser refuses.
    Some(end.map_or((tokens, &["("]), |end| tokens.split_at(end)))
}
