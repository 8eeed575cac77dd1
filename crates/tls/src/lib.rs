//! TLS for every listener: certificates and keys from PEM files, which are read anew when they change, and the names in
//! clients' certificates. All types of the TLS library stay behind this crate, but for the connections themselves.
//!
//! The PROXY header that precedes TLS is read here, too.

pub mod client;
pub mod cures;
mod expiry;
mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod generate;
pub mod handed_over;
pub mod hello;
pub mod nodes;
pub mod outgoing;
pub mod peer;
pub mod pieces;
pub mod proxy;
pub mod restrictions;
mod revocations;
mod self_signed;
pub mod server;
mod subject;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use posthouse_model::support::sort::ColdSort;
use rustls::CipherSuite;
#[cfg(feature = "aws-lc")]
pub(crate) use rustls::crypto::aws_lc_rs as library;
#[cfg(not(feature = "aws-lc"))]
pub(crate) use rustls::crypto::ring as library;
use rustls::crypto::{CryptoProvider, ring};
pub use rustls::{ClientConfig, ClientConnection, Error as ProtocolError, ServerConnection};
pub use tokio_rustls::server::TlsStream;

/// Returns the crypto provider, which prefers AES-128 to AES-256: both are secure, and AES-128 takes a third less time.
#[cfg_attr(
    not(feature = "aws-lc"),
    expect(deprecated, reason = "it is for having no post-quantum key exchange")
)]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = library::default_provider();
    if encrypts_faster_with_ring() {
        provider.cipher_suites = ring::DEFAULT_CIPHER_SUITES.to_vec();
    }
    provider.cipher_suites.cold_sort_by_key(|suite| {
        !matches!(
            suite.suite(),
            CipherSuite::TLS13_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        )
    });
    Arc::new(provider)
}

/// Whether the processor encrypts 256 bits at a time. `ring` uses that and takes half the time; `aws_lc_rs` uses 128
/// bits, or 512 where there are as many.
fn encrypts_faster_with_ring() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f");
    #[cfg(not(target_arch = "x86_64"))]
    false
}
