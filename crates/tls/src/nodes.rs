//! TLS between the nodes of a cluster. They authenticate with a shared secret, so any certificate is accepted. The
//! proof of the secret must also cover the channel binding: 32 bytes that only the two ends of a connection know. This
//! prevents a man-in-the-middle attack.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client, server};

use crate::client::ClientSettings;
use crate::outgoing::OutgoingTls;
use crate::server::{Tls, TlsError};

/// Identifies a TLS connection to both of its ends.
pub type Binding = [u8; 32];

/// The label with which the binding is derived.
const LABEL: &[u8] = b"EXPORTER-posthouse-link";

/// TLS of the links of one node.
#[derive(Clone, Debug)]
pub struct NodeTls {
    listeners: Arc<Tls>,
    outgoing: Arc<ClientConfig>,
}

impl NodeTls {
    /// Creates it with the listeners' certificates.
    ///
    /// # Errors
    /// The library refuses its settings.
    pub fn new(listeners: Arc<Tls>) -> Result<Self, TlsError> {
        let outgoing = ClientSettings { files: OutgoingTls::default(), accepts_any: true }.load()?;
        Ok(Self { listeners, outgoing })
    }

    /// Encrypts a connection that this node has made.
    ///
    /// # Errors
    /// The other end does not speak TLS, or the connection was lost.
    pub async fn call<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> io::Result<(client::TlsStream<S>, Binding)> {
        // Certificates are chosen by name, and one without a name gets the first.
        let name = ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
        let stream = TlsConnector::from(self.outgoing.clone()).connect(name, socket).await?;
        let binding = stream.get_ref().1.export_keying_material([0; 32], LABEL, None);
        Ok((stream, binding.map_err(io::Error::other)?))
    }

    /// Encrypts a connection that another node has made.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn answer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> io::Result<(server::TlsStream<S>, Binding)> {
        let stream = self.listeners.node_acceptor().accept(socket).await?;
        let binding = stream.get_ref().1.export_keying_material([0; 32], LABEL, None);
        Ok((stream, binding.map_err(io::Error::other)?))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tokio::io::duplex;

    use super::*;
    use crate::generate::make_certificates;
    use crate::peer::LoginFrom;
    use crate::server::{ClientCertificates, TlsSettings};

    fn tls(dir: &Path) -> NodeTls {
        make_certificates(dir, vec!["localhost".to_owned()], "client").unwrap();
        let settings = TlsSettings {
            cert_files: vec![dir.join("server_certificate.pem")],
            key_files: vec![dir.join("server_key.pem")],
            ca_file: Some(dir.join("ca_certificate.pem")),
            // This is for clients: nodes have a secret.
            crl_file: None,
            client_certificates: ClientCertificates::Required,
            speaks_tls12: true,
            restrictions: Default::default(),
            login_from: LoginFrom::CommonName,
            client_id_from: None,
        };
        NodeTls::new(Arc::new(Tls::load(settings).unwrap())).unwrap()
    }

    #[tokio::test]
    async fn only_the_two_ends_know_the_binding() {
        let dir = tempfile::tempdir().unwrap();
        let tls = tls(dir.path());
        let mut bindings = Vec::new();
        for _ in 0..2 {
            let (here, there) = duplex(10_000);
            let (caller, answerer) = tokio::join!(tls.call(here), tls.answer(there));
            let (caller, answerer) = (caller.unwrap().1, answerer.unwrap().1);
            assert_eq!(caller, answerer);
            bindings.push(caller);
        }
        assert_ne!(bindings[0], bindings[1]);
    }
}
