//! How to reach and use a broker: flags that publishing and subscribing share.

use std::path::PathBuf;

use clap::Args;
use posthouse_mqtt::packet::{Qos, Version};
use posthouse_tls::client::ClientSettings;
use posthouse_tls::outgoing::OutgoingTls;

use posthouse_client::mqtt_client::{read_qos, read_version};
use posthouse_client::uri::{self, Protocol, Uri};

#[derive(Args, Clone, Debug)]
pub(super) struct Access {
    /// Broker: amqp://, amqps://, mqtt://, mqtts:// or http://, then user:password@host:port, and /vhost except for
    /// MQTT
    #[arg(value_name = "URI", value_parser = uri::any)]
    pub(super) uri: Uri,
    /// With TLS: trust brokers whose certificate one of these authorities has signed, instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// With TLS: accept any certificate
    #[arg(long, conflicts_with = "ca_file")]
    insecure: bool,
    /// With TLS: present this client certificate
    #[arg(long, value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// The private key of --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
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

impl Access {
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
        let own = self.cert_file.clone().zip(self.key_file.clone());
        ClientSettings {
            files: OutgoingTls { ca_file: self.ca_file.clone(), own },
            accepts_any: self.insecure,
        }
    }
}
