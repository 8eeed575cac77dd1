//! Sending and printing the records of Kafka's topics, and browsing queues, by the HTTP API of Posthouse.

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_admin::messages::browse::COUNT_MAX;
use posthouse_admin::records::{Datum, Encoding, RecordRow};
use posthouse_client::uri::encode;
use posthouse_model::text::json::object_of;
use serde_json::{Value, json};

use super::access::Access;
use super::format::Arrived;
use super::over_http;
use super::pub_command::{PubArgs, Sender};
use super::sub_command::{Printer, SubArgs};
use crate::cli;
use crate::remote::api::Api;

/// More bytes than any message has.
const WHOLE: u32 = u32::MAX;

fn records_path(access: &Access, topic: &str) -> String {
    format!("topics/{}/{}/records", encode(&access.uri.vhost), encode(topic))
}

/// Sends records to a topic.
pub(super) struct Publisher {
    api: Api,
    path: String,
    record: Value,
}

impl Publisher {
    pub(super) fn open(args: &PubArgs, topic: &str) -> Result<Self> {
        let record = json!({
            "key": args.place.key.as_ref().map(|key| STANDARD.encode(key)),
            "encoding": "base64",
            "headers": object_of(args.header.iter().map(|(name, value)| (name.clone(), json!(value)))),
            "partition": args.place.partition,
            "schema": args.schema,
        });
        Ok(Self { api: args.access.api()?, path: records_path(&args.access, topic), record })
    }
}

impl Sender for Publisher {
    fn send(&mut self, body: &[u8]) -> Result<()> {
        self.record["value"] = STANDARD.encode(body).into();
        self.api.post(&self.path, &self.record).map(drop)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

/// Prints the records of a topic until there are enough, or with `--browse` until its present end.
pub(super) fn subscribe(args: &SubArgs, topic: &str, printer: &mut Printer) -> Result<()> {
    let (api, path) = (args.access.api()?, records_path(&args.access, topic) + "/read");
    let from = match args.offset.as_deref().unwrap_or(if args.browse { "first" } else { "next" }) {
        "first" => "oldest",
        "next" => "end",
        other => other,
    };
    let mut query = json!({
        "from": from, "follow": !args.browse, "wait": 1, "body_bytes": WHOLE,
        "key": args.place.key, "partition": args.place.partition,
    });
    loop {
        query["count"] = printer.left().min(COUNT_MAX as u64).into();
        let mut step = api.post(&path, &query)?;
        for record in serde_json::from_value::<Vec<RecordRow>>(step["records"].take())? {
            print(topic, record, args.raw, printer)?;
        }
        printer.flush()?;
        query["cursor"] = step["cursor"].take();
        if query["cursor"].is_null() || printer.is_enough() || printer.is_done() && step["remaining"] == 0 {
            return Ok(());
        }
    }
}

fn print(topic: &str, record: RecordRow, is_raw: bool, printer: &mut Printer) -> Result<()> {
    let RecordRow { place, key, value, headers, .. } = record;
    let text = |datum: Option<Datum>| json!(datum.map(|datum| datum.decoded.unwrap_or(datum.text)));
    let is_base64 = |datum: &Option<Datum>| {
        datum.as_ref().is_some_and(|it| it.decoded.is_none() && it.encoding == Encoding::Base64)
    };
    let mut fields = json!(place);
    fields["key_encoding"] = if is_base64(&key) { "base64" } else { "string" }.into();
    // Of headers with the same name, the last one is printed.
    let mut in_base64 = object_of(headers.iter().map(|it| (it.name.clone(), is_base64(&it.value).into())));
    in_base64.retain(|_, is_in_base64| *is_in_base64 == true);
    fields["base64_headers"] = in_base64.keys().cloned().collect();
    (fields["key"], fields["tombstone"]) = (text(key), value.is_none().into());
    let value = value.unwrap_or_default();
    if let Some(why) = value.error.filter(|_| !is_raw) {
        let (offset, partition) = (place.offset, place.partition);
        cli::warn(format_args!("sub: offset {offset} of partition {partition} cannot be decoded: {why}"));
    }
    let payload = match (value.decoded.filter(|_| !is_raw), value.encoding) {
        (None, Encoding::Base64) => STANDARD.decode(value.text)?,
        (decoded, _) => decoded.unwrap_or(value.text).into_bytes(),
    };
    let headers = object_of(headers.into_iter().map(|header| (header.name, text(header.value))));
    printer.print(&Arrived {
        topic: topic.to_owned(),
        qos: None,
        retain: false,
        redelivered: false,
        route: None,
        record: Some(fields),
        properties: object_of([("headers".to_owned(), Value::Object(headers))]),
        header: None,
        payload: &payload,
    })
}

/// Prints the messages of a queue without taking them.
pub(super) fn browse_queue(args: &SubArgs, queue: &str, printer: &mut Printer) -> Result<()> {
    let path = format!("queues/{}/{}/messages", encode(&args.access.uri.vhost), encode(queue));
    let (api, mut skip, mut last_page) = (args.access.api()?, 0, Vec::new());
    while !printer.is_enough() {
        let page = api.get(&format!("{path}?skip={skip}&count={COUNT_MAX}&body_bytes={WHOLE}"))?;
        let Some(messages) = page.as_array().filter(|messages| !messages.is_empty()) else { break };
        // Pages overlap where compaction has left gaps.
        let new = messages.iter().filter(|message| !last_page.contains(&message["number"].as_u64()));
        for message in new.take(printer.left().min(COUNT_MAX as u64) as usize) {
            over_http::print(message, printer)?;
        }
        printer.flush()?;
        skip += messages.len();
        last_page = messages.iter().map(|message| message["number"].as_u64()).collect();
    }
    Ok(())
}
