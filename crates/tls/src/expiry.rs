//! When the certificates in use expire.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

/// A file with more authorities than this is a public bundle, which always has unused ones that expire.
pub(crate) const OWN_AUTHORITIES_MAX: usize = 10;

/// A certificate's place in a chain, and its expiry.
#[derive(Debug)]
pub(crate) struct Link {
    subject: Vec<u8>,
    issuer: Vec<u8>,
    /// In seconds since the Unix epoch.
    pub(crate) expires_at_s: i64,
}

/// Reads the links of these certificates, without damaged ones.
pub(crate) fn read_links(certificates: &[CertificateDer<'_>]) -> Vec<Link> {
    let parsed = certificates.iter().filter_map(|certificate| X509Certificate::from_der(certificate).ok());
    let links = parsed.map(|(_, parsed)| Link {
        subject: parsed.subject().as_raw().to_vec(),
        issuer: parsed.issuer().as_raw().to_vec(),
        expires_at_s: parsed.validity().not_after.timestamp(),
    });
    links.collect()
}

/// Returns when the first authority expires. Of a public bundle only those count that the `served` certificates depend
/// on. An authority that was renewed under the same name lasts as long as its latest certificate.
pub(crate) fn first_of_authorities(authorities: &[Link], served: &[Link]) -> Option<i64> {
    let own = if authorities.len() <= OWN_AUTHORITIES_MAX { authorities } else { &[] };
    let issuers = served.iter().map(|link| &link.issuer);
    let mut wanted: Vec<_> = issuers.chain(own.iter().map(|link| &link.subject)).collect();
    let mut used: Vec<&Link> = Vec::new();
    while let Some(name) = wanted.pop() {
        let named = authorities.iter().filter(|link| link.subject == *name);
        if let Some(latest) = named.max_by_key(|link| link.expires_at_s)
            && used.iter().all(|link| link.subject != *name)
        {
            used.push(latest);
            wanted.push(&latest.issuer);
        }
    }
    used.iter().map(|link| link.expires_at_s).min()
}
