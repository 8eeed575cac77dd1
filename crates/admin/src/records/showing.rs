//! Compares records with a query, and turns them into rows with the schemas that the user may see.

use std::collections::HashMap;
use std::sync::Arc;

use memchr::memmem::Finder;
use posthouse_kafka::batch::Record;
use posthouse_node::session::client::Client;
use posthouse_schema::registry::{Decoder, ID_HEADER, KEY_ID_HEADER, Registry};

use super::{Datum, Encoding, Header, Place, Query, RecordRow, State};
use crate::messages::browse::{BODY_BYTES, as_text};
use crate::subjects::sees_id;

/// About the memory that the fields of a row or a datum take in an answer.
const FIELD_BYTES: usize = 512;

pub(super) struct Viewer<'a> {
    client: Client,
    topic: &'a str,
    query: &'a Query,
    value: Option<Finder<'a>>,
    registry: Arc<Registry>,
    decoder: Decoder,
    /// Whether the user may see a schema, by its id.
    visible: HashMap<u32, bool>,
}

impl<'a> Viewer<'a> {
    pub(super) fn new(client: Client, topic: &'a str, query: &'a Query) -> Self {
        let registry = client.vhost.validation().registry();
        let (value, decoder) = (query.value.as_ref().map(Finder::new), Decoder::new(registry.clone()));
        Self { client, topic, query, value, registry, decoder, visible: HashMap::new() }
    }

    pub(super) fn matches(&mut self, record: &Record<'_>) -> bool {
        let Query { key, header, .. } = self.query;
        header.as_ref().is_none_or(|wanted| has_header(record, wanted))
            && key.as_ref().is_none_or(|wanted| self.has_key(record, wanted))
            && (self.value.is_none() || self.has_value(record))
    }

    fn has_key(&mut self, record: &Record<'_>, wanted: &str) -> bool {
        let Some(key) = record.key else { return false };
        key == wanted.as_bytes()
            || matches!(self.decode(record, KEY_ID_HEADER, key), Some((_, Ok(text)))
                if text == wanted || serde_json::from_str::<String>(&text).is_ok_and(|text| text == wanted))
    }

    fn has_value(&mut self, record: &Record<'_>) -> bool {
        let Some(value) = record.value else { return false };
        self.is_found_in(value)
            || matches!(self.decode(record, ID_HEADER, value), Some((_, Ok(text))) if self.is_found_in(text.as_bytes()))
    }

    fn is_found_in(&self, bytes: &[u8]) -> bool {
        self.value.as_ref().is_some_and(|wanted| wanted.find(bytes).is_some())
    }

    fn decode(
        &mut self,
        record: &Record<'_>,
        header: &str,
        bytes: &[u8],
    ) -> Option<(u32, Result<String, String>)> {
        let header = record.headers.iter().filter(|(name, _)| *name == header.as_bytes()).last();
        let header = header.and_then(|(_, value)| value);
        let id = self.decoder.id_of(header, bytes)?;
        match *self.visible.entry(id).or_insert_with(|| sees_id(&mut self.client, &self.registry, id)) {
            true => self.decoder.decode(header, bytes),
            false => Some((id, Err(format!("access to schema {id} refused")))),
        }
    }

    pub(super) fn row(&mut self, place: Place, record: &Record<'_>) -> RecordRow {
        let key = record.key.map(|key| self.decoded(record, ("key", KEY_ID_HEADER), key));
        let value = record.value.map(|value| self.decoded(record, ("value", ID_HEADER), value));
        let headers = record.headers.iter().map(|(name, value)| Header {
            name: String::from_utf8_lossy(name).into_owned(),
            value: value.map(|value| self.plain(value)),
        });
        RecordRow { place, state: State::Committed, key, value, headers: headers.collect() }
    }

    fn shown_bytes(&self) -> usize {
        self.query.body_bytes.unwrap_or(BODY_BYTES)
    }

    fn plain(&self, bytes: &[u8]) -> Datum {
        let (text, encoding) = as_text(bytes, self.shown_bytes());
        let encoding = if encoding == "base64" { Encoding::Base64 } else { Encoding::String };
        Datum {
            text,
            encoding,
            bytes: bytes.len(),
            truncated: bytes.len() > self.shown_bytes(),
            ..Datum::default()
        }
    }

    fn decoded(&mut self, record: &Record<'_>, (part, header): (&str, &str), bytes: &[u8]) -> Datum {
        let (schema_id, outcome) = self.decode(record, header, bytes).unzip();
        let mut datum = Datum { schema_id, ..self.plain(bytes) };
        match outcome {
            Some(Ok(text)) => {
                datum.truncated |= text.len() > self.shown_bytes();
                datum.decoded = Some(text[..text.floor_char_boundary(self.shown_bytes())].to_owned());
            }
            Some(Err(why)) => datum.error = Some(why),
            // The consumers of a topic with a subject fail at such a record.
            None => {
                let subject = format!("{}-{part}", self.topic);
                let is_expected = self.registry.version(&subject, None, false).is_ok();
                datum.error =
                    is_expected.then(|| format!("expected a schema of '{subject}', got no known schema id"));
            }
        }
        datum
    }
}

fn has_header(record: &Record<'_>, wanted: &str) -> bool {
    let (name, value) =
        wanted.split_once('=').map_or((wanted, None), |(name, value)| (name, Some(value.as_bytes())));
    record.headers.iter().any(|header| header.0 == name.as_bytes() && (value.is_none() || header.1 == value))
}

/// Returns about the memory that a row takes.
pub(super) fn weight(row: &RecordRow) -> usize {
    let data = [&row.key, &row.value].into_iter().chain(row.headers.iter().map(|header| &header.value));
    let data =
        data.flatten().map(|it| FIELD_BYTES + it.text.len() + it.decoded.as_ref().map_or(0, String::len));
    FIELD_BYTES + data.chain(row.headers.iter().map(|header| FIELD_BYTES + header.name.len())).sum::<usize>()
}
