//! Rewrites the patterns of an XML Schema. The library hands them to the crate `regex` nearly as they are, between `^`
//! and `$`. That would misread alternatives, these two characters, and the subtraction of classes.

use quick_xml::escape::{escape, unescape};
use quick_xml::events::Event;

/// Returns the schema with patterns that the library reads as they are meant. What is malformed stays as it is.
pub(super) fn rewrite(source: &str) -> String {
    let (mut reader, mut rewritten, mut copied) = (quick_xml::Reader::from_str(source), String::new(), 0);
    while let Some(event) = reader.read_event().ok().filter(|event| *event != Event::Eof) {
        let (Event::Start(element) | Event::Empty(element)) = &event else { continue };
        let value = element.try_get_attribute("value").ok().flatten();
        let Some(value) = value.filter(|_| element.local_name().as_ref() == b"pattern") else { continue };
        // It is borrowed from the source.
        let start = value.value.as_ptr().addr().wrapping_sub(source.as_ptr().addr());
        let raw = source.get(start..).and_then(|rest| rest.get(..value.value.len()));
        let Some(Ok(pattern)) = raw.map(unescape) else { continue };
        let translated = translate(&pattern);
        if translated != pattern {
            rewritten.extend([&source[copied..start], &escape(&translated)]);
            copied = start + value.value.len();
        }
    }
    rewritten + &source[copied..]
}

fn translate(pattern: &str) -> String {
    let (mut characters, mut text) = (pattern.chars().peekable(), String::new());
    let has_subtraction = pattern.contains("-[");
    let (mut classes, mut is_negated) = (0_usize, false);
    while let Some(character) = characters.next() {
        let subtracts = character == '-' && classes > 0 && characters.peek() == Some(&'[');
        if (subtracts || character == ']') && std::mem::take(&mut is_negated) {
            text.push(']');
        }
        match (character, classes) {
            ('\\', _) => text.extend(std::iter::once('\\').chain(characters.next())),
            ('^', 0) => text += r"\^",
            ('$', 0) => text += "[$]",
            ('-', _) if subtracts => text += "--",
            ('[', _) => {
                // The crate would negate a class after the subtraction.
                is_negated = has_subtraction && characters.next_if_eq(&'^').is_some();
                text += if is_negated { r"[\s\S--[" } else { "[" };
                classes += 1;
            }
            (']', 1..) => (text, classes) = (text + "]", classes - 1),
            _ => text.push(character),
        }
    }
    if pattern.contains('|') { format!("({text})") } else { text }
}
