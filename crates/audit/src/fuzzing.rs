//! Entry points for `crates/fuzz`.

use std::hint::black_box;

use crate::details;
use crate::event::Event;
use crate::keys::{PublicKey, SigningKey};
use crate::record::{self, Head, Record};
use crate::search::Query;
use crate::verify::Verifier;

/// Reads the input as a file of the log, a key, a head, a query and the arguments of a request.
///
/// # Panics
/// If a forged line passes, or a record that was made of the input does not.
pub fn file(input: &[u8]) {
    let Ok(key) = SigningKey::from_seed(&[7; 32]) else { return };
    let (keys, text) = ([key.public()], String::from_utf8_lossy(input));
    let head = text.parse::<Head>().ok();
    let verify = |mut file: &[u8], head| {
        let mut verifier = Verifier::new(&keys, head);
        assert!(verifier.read("file", &mut file, true).is_ok());
        verifier.finish()
    };
    assert!(!verify(input, head.as_ref()).findings.is_empty());
    black_box((record::number_of(input), SigningKey::parse(input).is_ok(), PublicKey::parse(input).is_ok()));
    black_box(serde_json::from_slice(input).ok().map(Query::checked));

    let mut event = Event::new("http", &text, &text, "action").on(&text, &text);
    let arguments: serde_json::Map<_, _> = serde_json::from_slice(input).unwrap_or_default();
    event.details = details::of_arguments(arguments.iter().map(|(name, value)| (name.as_str(), value)));
    event.details.extend(details::of_definitions(input));
    let record =
        Record { number: 1, time: String::new(), node: String::new(), event: event.cleaned(), count: 1 };
    let line = record.seal(&Head::default().hash, &key).unwrap_or_default();
    assert_eq!(verify(&line, None).findings, []);
}
