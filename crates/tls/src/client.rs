//! The client's side, for commands that speak to brokers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use crate::outgoing::OutgoingTls;
use crate::server::TlsError;

/// A client's trusted authorities and its own certificate.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClientSettings {
    /// Authorities and the client's certificate.
    pub files: OutgoingTls,
    /// Whether every certificate is accepted.
    pub accepts_any: bool,
}

impl ClientSettings {
    /// Reads the files, which takes a moment.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn load(&self) -> Result<Arc<ClientConfig>, TlsError> {
        if self.accepts_any { accept_any_config(&self.files) } else { self.files.load() }
    }
}

/// Begins a connection to a server of this name or address.
///
/// # Errors
/// The host is neither a name nor an address, or a file is missing or damaged.
pub fn connect(host: &str, settings: &ClientSettings) -> Result<ClientConnection, TlsError> {
    let config = settings.load()?;
    let name = ServerName::try_from(host.to_owned()).map_err(|error| Error::General(error.to_string()))?;
    Ok(ClientConnection::new(config, name)?)
}

/// Begins a connection to a server of this name or address, whatever certificate it shows: for measurements.
///
/// # Errors
/// The host is neither a name nor an address.
pub fn connect_to_anybody(host: &str) -> Result<ClientConnection, TlsError> {
    connect(host, &ClientSettings { accepts_any: true, ..ClientSettings::default() })
}

pub(crate) fn accept_any_config(files: &OutgoingTls) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = crate::provider();
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)));
    files.show_own(builder)
}

/// Accepts every certificate, but still verifies that the server holds its key.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
