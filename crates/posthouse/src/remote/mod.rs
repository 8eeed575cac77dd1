//! How commands reach a broker on another machine: addresses, saved contexts and the client of the HTTP API.

pub(crate) mod api;
pub(crate) mod context;
pub(crate) mod context_command;

use std::path::PathBuf;

use posthouse_client::uri::{self, Protocol, Uri};
use posthouse_tls::client::ClientSettings;
use posthouse_tls::outgoing::OutgoingTls;
use serde::{Deserialize, Serialize};

/// The usual port of the HTTP API with TLS.
const HTTPS_PORT: u16 = 15_671;

// The files for TLS, as flags and in a context. A doc comment would become the description of the command.
#[derive(clap::Args, Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TlsFiles {
    /// With TLS: trust brokers whose certificate one of these authorities has signed, instead of the system's
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// With TLS: present this client certificate
    #[arg(long, value_name = "FILE", requires = "key_file")]
    pub(crate) cert_file: Option<PathBuf>,
    /// The private key of --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,
}

impl TlsFiles {
    /// Fills in the files that are not given from those of a context.
    pub(crate) fn or(self, saved: Self) -> Self {
        Self {
            ca_file: self.ca_file.or(saved.ca_file),
            cert_file: self.cert_file.or(saved.cert_file),
            key_file: self.key_file.or(saved.key_file),
        }
    }

    pub(crate) fn settings(&self) -> ClientSettings {
        let own = self.cert_file.clone().zip(self.key_file.clone());
        ClientSettings { files: OutgoingTls { ca_file: self.ca_file.clone(), own }, accepts_any: false }
    }
}

/// Reads an address of any protocol, including `https://`.
pub(crate) fn read_uri(text: &str) -> Result<Uri, String> {
    let Some(rest) = text.strip_prefix("https://") else { return uri::any(text) };
    let plain = uri::any(&format!("http://{rest}"))?;
    let authority = rest.split('/').next().unwrap_or_default();
    let has_port = authority.rsplit(['@', ']']).next().is_some_and(|end| end.contains(':'));
    Ok(Uri { is_secure: true, port: if has_port { plain.port } else { HTTPS_PORT }, ..plain })
}

/// Returns the scheme, the host and the port of an address.
pub(crate) fn origin(Uri { protocol, is_secure, host, port, .. }: &Uri) -> String {
    let scheme = match protocol {
        Protocol::Amqp => "amqp",
        Protocol::Mqtt => "mqtt",
        Protocol::Http => "http",
    };
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    format!("{scheme}{}://{host}:{port}", if *is_secure { "s" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_has_its_own_default_port() {
        for (text, expected) in [
            ("https://ann:pw@h/a:b", "https://h:15671"),
            ("https://[::1]", "https://[::1]:15671"),
            ("https://h:15672", "https://h:15672"),
            ("http://h", "http://h:15672"),
        ] {
            assert_eq!(origin(&read_uri(text).unwrap()), expected);
        }
    }
}
