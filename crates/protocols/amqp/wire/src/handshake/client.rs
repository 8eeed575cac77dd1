//! Opening a connection in the client's role: methods in, bytes out.

use posthouse_model::field::{FieldTable, FieldValue};

use super::peer_properties::{LINKS, capabilities};
use super::tune::{FRAME_MIN, Tune};
use crate::method::{Method, write_method};

/// The product that this broker's own clients give.
pub const PRODUCT: &str = "posthouse";

const CAPABILITIES: [&str; 5] = [
    "publisher_confirms",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "authentication_failure_close",
];

/// A connection that is being opened. It has no `Debug`, because it has a password.
pub struct Login<'a> {
    /// The user and the password; none to be known by the client's certificate.
    pub credentials: Option<(&'a str, &'a str)>,
    /// The virtual host.
    pub vhost: &'a str,
    /// The name of the connection in the server's lists.
    pub name: Option<&'a str>,
    /// The client's limits and heartbeat, which become the agreed ones.
    pub tune: Tune,
    /// The name that the server gives its cluster, once it has.
    pub cluster_name: Option<String>,
    /// Whether the client is a link; afterwards, whether the server treats it as one.
    pub is_link: bool,
}

impl Login<'_> {
    /// Answers a method of the server. Returns whether the connection is open. A close is the caller's to handle.
    pub fn answer(&mut self, method: &Method<'_>, out: &mut Vec<u8>) -> bool {
        match *method {
            Method::ConnectionStart { ref server_properties, .. } => {
                self.cluster_name =
                    server_properties.get("cluster_name").and_then(FieldValue::as_str).map(str::to_owned);
                self.is_link &= server_properties.get(LINKS) == Some(&FieldValue::Bool(true));
                let (mechanism, response) = match self.credentials {
                    Some((user, password)) => ("PLAIN", format!("\0{user}\0{password}")),
                    None => ("EXTERNAL", String::new()),
                };
                let (client_properties, response) = (self.properties(), response.as_bytes());
                write_method(
                    out,
                    0,
                    &Method::ConnectionStartOk { client_properties, mechanism, response, locale: "en_US" },
                );
            }
            Method::ConnectionTune { channel_max, frame_max, .. } => {
                // 0 is no limit.
                if channel_max != 0 {
                    self.tune.channel_max = self.tune.channel_max.min(channel_max);
                }
                if frame_max != 0 {
                    self.tune.frame_max = self.tune.frame_max.min(frame_max).max(FRAME_MIN);
                }
                write_method(out, 0, &self.tune.answer());
                write_method(out, 0, &Method::ConnectionOpen { vhost: self.vhost });
            }
            Method::ConnectionOpenOk {} => return true,
            _ => {}
        }
        false
    }

    fn properties(&self) -> FieldTable {
        let texts = [
            ("product", Some(PRODUCT)),
            ("version", Some(env!("CARGO_PKG_VERSION"))),
            ("connection_name", self.name),
        ];
        let texts =
            texts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), FieldValue::string(text?))));
        let link = self.is_link.then(|| (LINKS.to_owned(), FieldValue::Bool(true)));
        FieldTable(
            texts.chain(link).chain([("capabilities".to_owned(), capabilities(&CAPABILITIES))]).collect(),
        )
    }
}
