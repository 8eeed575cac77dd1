//! Restricts the cipher suites of listeners, and the length of clients' certificate chains.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CipherSuite, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// The supported cipher suites, by OpenSSL's names. Those of TLS 1.3 begin with `TLS_`.
const SUITES: [(&str, CipherSuite); 9] = [
    ("TLS_AES_128_GCM_SHA256", CipherSuite::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
    ("ECDHE-ECDSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-ECDSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Returns the names of the supported cipher suites.
pub fn cipher_names() -> Vec<&'static str> {
    SUITES.iter().map(|(name, _)| *name).collect()
}

/// Restrictions of listeners. The default has none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Restrictions {
    /// The allowed ones among the [`cipher_names`]; empty for all.
    pub ciphers: Vec<&'static str>,
    /// The maximum number of intermediate certificates between a client's own and a trusted authority.
    pub depth: Option<u8>,
}

impl Restrictions {
    /// Returns the crypto provider with the allowed cipher suites.
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = crate::provider();
        if !self.ciphers.is_empty() {
            Arc::make_mut(&mut provider).cipher_suites.retain(|offered| {
                SUITES.iter().any(|(name, suite)| *suite == offered.suite() && self.ciphers.contains(name))
            });
        }
        provider
    }

    /// Makes a verifier refuse chains that are too long.
    pub(crate) fn limit_depth(&self, inner: Arc<dyn ClientCertVerifier>) -> Arc<dyn ClientCertVerifier> {
        match self.depth {
            Some(depth) => Arc::new(LimitedDepth { inner, depth: depth.into() }),
            None => inner,
        }
    }
}

#[derive(Debug)]
struct LimitedDepth {
    inner: Arc<dyn ClientCertVerifier>,
    depth: usize,
}

impl ClientCertVerifier for LimitedDepth {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if intermediates.len() <= self.depth {
            return self.inner.verify_client_cert(own, intermediates, now);
        }
        // Clients also send certificates that their chain does not need, such as the root, before or after it.
        let (first, last) =
            (&intermediates[..self.depth], &intermediates[intermediates.len() - self.depth..]);
        self.inner
            .verify_client_cert(own, first, now)
            .or_else(|_| self.inner.verify_client_cert(own, last, now))
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
