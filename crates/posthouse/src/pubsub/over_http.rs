//! Publishing by the HTTP API, and consuming from a queue of Posthouse by leases.

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::destination::{Route, topic_of};
use super::format::Arrived;
use super::pub_command::{PubArgs, Sender};
use super::sub_command::{Printer, SubArgs};
use crate::remote::api::Api;
use posthouse_client::uri::encode;

/// Messages that are leased at a time.
const LEASED: u64 = 100;

/// Seconds for which the broker waits for a message. Short, so that a timeout is noticed promptly.
const WAIT_S: u64 = 1;

/// Publishes to an exchange.
pub(super) struct Publisher {
    api: Api,
    path: String,
    route: Route,
    properties: Map<String, Value>,
}

impl Publisher {
    /// Publishes with these properties, named as in the API.
    pub(super) fn open(args: &PubArgs, properties: Map<String, Value>) -> Result<Self> {
        let route = args.place.routes().pop().context("expected a place to publish to")?;
        let exchange = if route.exchange.is_empty() { "amq.default" } else { &route.exchange };
        let path = format!("exchanges/{}/{}/publish", encode(&args.access.uri.vhost), encode(exchange));
        Ok(Self { api: args.access.api()?, path, route, properties })
    }
}

impl Sender for Publisher {
    fn send(&mut self, body: &[u8]) -> Result<()> {
        let message = json!({
            "routing_key": self.route.key,
            "properties": self.properties,
            "payload": STANDARD.encode(body),
            "payload_encoding": "base64",
        });
        let answer = self.api.post(&self.path, &message)?;
        match answer["routed"].as_bool() {
            Some(false) if self.route.mandatory => {
                let Route { exchange, key, .. } = &self.route;
                bail!("the message is unroutable (exchange '{exchange}', routing key '{key}')")
            }
            Some(false) => {
                super::destination::warn_of_no_subscriber();
                Ok(())
            }
            Some(true) => Ok(()),
            None => bail!("expected an answer of the HTTP API, got {answer}"),
        }
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

/// Prints messages of a queue until there are enough.
pub(super) fn subscribe(args: &SubArgs, queue: &str, printer: &mut Printer) -> Result<()> {
    let api = args.access.api()?;
    let leases = format!("queues/{}/{}/leases", encode(&args.access.uri.vhost), encode(queue));
    while !printer.is_done() {
        let leased = api.post(&leases, &json!({"count": printer.left().min(LEASED), "wait": WAIT_S}))?;
        let Some(lease) = leased["lease"].as_str() else { continue };
        for message in leased["messages"].as_array().into_iter().flatten() {
            print(message, printer)?;
        }
        // Acknowledge only messages that were printed.
        printer.flush()?;
        api.post(&format!("leases/{lease}/acknowledge"), &json!({}))?;
    }
    Ok(())
}

pub(super) fn print(message: &Value, printer: &mut Printer) -> Result<()> {
    let text = |name: &str| message[name].as_str().unwrap_or_default();
    let payload = match text("payload_encoding") {
        "base64" => STANDARD.decode(text("payload"))?,
        _ => text("payload").as_bytes().to_vec(),
    };
    let (exchange, key) = (text("exchange").to_owned(), text("routing_key").to_owned());
    printer.print(&Arrived {
        topic: topic_of(&exchange, &key),
        qos: None,
        retain: false,
        redelivered: message["redelivered"].as_bool().unwrap_or_default(),
        route: Some((exchange, key)),
        record: None,
        properties: message["properties"].as_object().cloned().unwrap_or_default(),
        header: None,
        payload: &payload,
    })
}
