//! How to reach and use a broker: flags that publishing and subscribing share.

use clap::Args;
use posthouse_mqtt::packet::{Qos, Version};
use posthouse_tls::client::ClientSettings;

use posthouse_client::mqtt_client::{read_qos, read_version};
use posthouse_client::uri::{Protocol, Uri};

use crate::remote::api::Api;
use crate::remote::context::Context;
use crate::remote::{TlsFiles, read_uri};

#[derive(Args, Clone, Debug)]
pub(super) struct Access {
    /// Broker: amqp://, mqtt:// or http://, with an s more for TLS, then user:password@host:port, and /vhost except
    /// for MQTT
    #[arg(value_name = "URI", value_parser = read_uri, conflicts_with = "context")]
    given: Option<Uri>,
    /// Instead of URI: a broker that "posthouse context add" has saved
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// The broker's address, once [`Self::resolve`] has run.
    #[arg(skip = unresolved())]
    pub(super) uri: Uri,
    #[arg(skip)]
    path_prefix: String,
    #[command(flatten)]
    files: TlsFiles,
    /// With TLS: accept any certificate
    #[arg(long, conflicts_with = "ca_file")]
    insecure: bool,
    /// MQTT: the client identifier; the broker chooses one unless given
    #[arg(short = 'i', long, value_name = "ID", default_value = "")]
    pub(super) client_id: String,
    /// MQTT: the quality of service
    #[arg(short, long, value_name = "0-2", default_value = "1", value_parser = read_qos)]
    pub(super) qos: Qos,
    /// MQTT: the version of the protocol
    #[arg(long, value_name = "VERSION", default_value = "5", value_parser = read_version)]
    pub(super) mqtt_version: Version,
    /// MQTT 5: log in by SCRAM-SHA-256, which sends no password
    #[arg(long)]
    pub(super) scram: bool,
}

#[expect(clippy::unwrap_used, reason = "a scheme alone is a valid address")]
fn unresolved() -> Uri {
    read_uri("amqp://").unwrap()
}

impl Access {
    /// Finds the broker's address: on the command line, or in a context.
    pub(super) fn resolve(&mut self, needs_api: bool) -> Result<(), String> {
        if let Some(uri) = self.given.take() {
            self.uri = uri;
            return Ok(());
        }
        let context = match &self.context {
            Some(name) => Context::load(name)?,
            None => Context::of_environment()?.ok_or("expected the URI of a broker, or --context")?,
        };
        self.uri = if needs_api { context.api_uri()? } else { context.messages_uri()? };
        self.files = std::mem::take(&mut self.files).or(context.tls);
        self.path_prefix = context.path_prefix;
        Ok(())
    }

    /// Returns a client of the HTTP API at the address.
    pub(super) fn api(&self) -> anyhow::Result<Api> {
        let mut api = Api::new(&self.uri, &self.tls())?;
        api.prefix.clone_from(&self.path_prefix);
        Ok(api)
    }

    /// Checks the flags together.
    ///
    /// # Errors
    /// Two flags conflict, or the password would be sent when it must not be.
    pub(super) fn check(&self) -> Result<(), String> {
        match self.scram {
            true if self.uri.protocol != Protocol::Mqtt => {
                Err("expected mqtt:// or mqtts:// with --scram".to_owned())
            }
            true if self.mqtt_version != Version::V5 => {
                Err("expected --mqtt-version 5 with --scram".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Returns the TLS settings: trusted authorities and the client certificate.
    pub(super) fn tls(&self) -> ClientSettings {
        ClientSettings { accepts_any: self.insecure, ..self.files.settings() }
    }
}
