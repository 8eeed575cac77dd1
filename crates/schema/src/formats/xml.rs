//! XML Schema 1.0, in one document.

use std::borrow::Cow;

use posthouse_model::text::files;
use uppsala::{Document, Parser, XmlError, XsdValidator};

use super::xsd_names;
use crate::definition::Mistake;
use crate::violation::Violation;

/// The library finds every error, and counts the lines before each. This bounds the bytes that it scans for that.
const SCANNED_BYTES_MAX: usize = 16 << 20;

/// Bytes of the shortest element.
const ELEMENT_BYTES_MIN: usize = 4;

pub(crate) struct XmlSchema(XsdValidator);

impl std::fmt::Debug for XmlSchema {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("XmlSchema").finish_non_exhaustive()
    }
}

/// Without a DTD there are no entities to expand or to load.
fn parse(text: &str) -> Result<Document<'_>, XmlError> {
    Parser::new().with_forbid_dtd(true).parse(text)
}

impl XmlSchema {
    pub(super) fn compile(source: &str) -> Result<Self, Mistake> {
        let document = parse(source).map_err(|error| match error {
            XmlError::WellFormedness(error) => Mistake::new(Some(error.line), error.message),
            XmlError::Namespace(error) => Mistake::new(Some(error.line), error.message),
            XmlError::Parse(error) => Mistake::new(Some(error.line), error.message),
            other => Mistake::new(Some(source.lines().count().max(1)), other),
        })?;
        xsd_names::check(&document)?;
        XsdValidator::from_schema(&document).map(Self).map_err(|error| match error {
            XmlError::Validation(error) => Mistake::new(
                error.line.or_else(|| xsd_names::line_of_quoted(&document, &error.message)),
                error.message,
            ),
            other => Mistake::new(None, other),
        })
    }

    pub(super) fn check(&self, body: &[u8]) -> Result<(), Violation> {
        let text =
            decode(body).ok_or_else(|| Violation::new("", "expected XML in UTF-8, UTF-16 or ISO-8859-1"))?;
        let parse = || parse(&text).map_err(|error| Violation::new("", format!("expected XML: {error}")));
        let can_locate = |errors: usize| errors.saturating_mul(text.len()) <= SCANNED_BYTES_MAX;
        if !can_locate(text.len() / ELEMENT_BYTES_MIN) {
            // This form has no text to scan.
            let errors = self.0.validate(&parse()?.into_static());
            let Some(first) = errors.first() else { return Ok(()) };
            if !can_locate(errors.len()) {
                return Err(Violation::new("", &first.message));
            }
        }
        let document = parse()?;
        let Some(first) = self.0.validate(&document).into_iter().next() else { return Ok(()) };
        let field = first.line.zip(first.column).map(|(line, column)| {
            let lines_before: usize =
                text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
            path_at(&document, lines_before + column.saturating_sub(1))
        });
        Err(Violation::new(&field.unwrap_or_default(), first.message))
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

/// The names of the elements around a byte of the text.
fn path_at(document: &Document<'_>, offset: usize) -> String {
    let (mut path, mut node) = (String::new(), document.root());
    while let Some((child, (_, _, name))) = document
        .children_iter(node)
        .filter(|child| document.node_range(*child).is_some_and(|range| range.contains(&offset)))
        .find_map(|child| Some((child, document.element_qname_parts(child)?)))
    {
        (path, node) = (format!("{path}/{name}"), child);
    }
    path
}
