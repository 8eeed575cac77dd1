//! Distinguished names as text, by RFC 4514. Users are named by this text, so it must be RabbitMQ's to the letter.

use std::fmt::Write;

use x509_parser::asn1_rs::{Any, Oid, Tag, oid};
use x509_parser::x509::X509Name;

/// How the parts of a name are written that RFC 4514 leaves open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Spelling {
    /// `UID=`, and `\XX` for `~` and each byte that is not printable ASCII.
    RabbitMq,
    /// `UID` by its number, and all characters as they are. Stored users may be named in this way.
    Literal,
}

const UID: Oid<'static> = oid!(0.9.2342.19200300.100.1.1);

/// Short names of a subject's attributes, as RabbitMQ writes them.
const ATTRIBUTES: [(Oid<'static>, &str); 17] = [
    (oid!(2.5.4.3), "CN"),
    (oid!(2.5.4.4), "SN"),
    (oid!(2.5.4.5), "SERIALNUMBER"),
    (oid!(2.5.4.6), "C"),
    (oid!(2.5.4.7), "L"),
    (oid!(2.5.4.8), "ST"),
    (oid!(2.5.4.9), "STREET"),
    (oid!(2.5.4.10), "O"),
    (oid!(2.5.4.11), "OU"),
    (oid!(2.5.4.12), "TITLE"),
    (oid!(2.5.4.42), "GIVENNAME"),
    (oid!(2.5.4.43), "INITIALS"),
    (oid!(2.5.4.44), "GENERATIONQUALIFIER"),
    (oid!(2.5.4.65), "PSEUDONYM"),
    (oid!(0.9.2342.19200300.100.1.25), "DC"),
    (oid!(1.2.840.113549.1.9.1), "EMAILADDRESS"),
    (UID, "UID"),
];

/// The types of values that the library reads as text.
const TEXTS: [Tag; 10] = [
    Tag::GeneralString,
    Tag::GraphicString,
    Tag::Ia5String,
    Tag::NumericString,
    Tag::PrintableString,
    Tag::T61String,
    Tag::UniversalString,
    Tag::Utf8String,
    Tag::VideotexString,
    Tag::VisibleString,
];

/// Formats a name, the most specific part first.
pub(crate) fn distinguished(name: &X509Name<'_>, spelling: Spelling) -> String {
    let parts: Vec<String> = name
        .iter_rdn()
        .map(|part| {
            let attributes = part.iter().map(|attribute| {
                let kind = attribute.attr_type();
                let known = ATTRIBUTES.iter().find(|(known, _)| known == kind).map(|(_, name)| *name);
                let known = known.filter(|_| spelling == Spelling::RabbitMq || *kind != UID);
                let name = known.map_or_else(|| kind.to_id_string(), str::to_owned);
                format!("{name}={}", escaped(attribute.attr_value(), spelling))
            });
            attributes.collect::<Vec<_>>().join("+")
        })
        .collect();
    parts.into_iter().rev().collect::<Vec<_>>().join(",")
}

fn decode(value: &Any<'_>, spelling: Spelling) -> Option<String> {
    match (spelling, value.tag()) {
        // Latin-1, in practice.
        (Spelling::RabbitMq, Tag::T61String) => Some(value.data.iter().copied().map(char::from).collect()),
        (Spelling::RabbitMq, Tag::BmpString) => {
            let (units, rest) = value.data.as_chunks::<2>();
            let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(&units).ok().filter(|_| rest.is_empty())
        }
        // The library panics for values of other types.
        (_, tag) if TEXTS.contains(&tag) => value.as_any_str().ok(),
        _ => None,
    }
}

fn escaped(value: &Any<'_>, spelling: Spelling) -> String {
    let Some(text) = decode(value, spelling) else {
        return value.data.iter().fold("#".to_owned(), |mut hex, byte| {
            // Writing to a string cannot fail.
            let _ = write!(hex, "{byte:02x}");
            hex
        });
    };
    let last = text.chars().count().saturating_sub(1);
    let mut escaped = String::with_capacity(text.len());
    for (place, character) in text.chars().enumerate() {
        if spelling == Spelling::RabbitMq && !(' '..'~').contains(&character) {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(escaped, "\\{byte:02X}");
            }
            continue;
        }
        let is_special = matches!(character, ',' | '+' | '"' | '\\' | '<' | '>' | ';')
            || place == 0 && matches!(character, ' ' | '#')
            || place == last && character == ' ';
        if is_special {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
