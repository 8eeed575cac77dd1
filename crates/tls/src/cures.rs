//! Certificates that OpenSSL accepts and the TLS library does not, with the commands that replace them.

use std::io;

use rustls::{CertificateError, Error};

/// Issues a certificate of version 3 with an alternative name, for the same key and subject.
pub(crate) const REISSUE: &str = "issue it again with: openssl x509 -x509toreq -in OLD.pem -signkey OLD.key | \
    openssl x509 -req -CA CA.pem -CAkey CA.key -days 365 -extfile <(echo subjectAltName=DNS:HOST) -out NEW.pem";

/// Adds the cure to the error of a handshake, where one is known.
pub fn with_cure(problem: io::Error) -> io::Error {
    let cause = match problem.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }))
            if presented.is_empty() =>
        {
            "the certificate has no subjectAltName, and a name in the CN does not count"
        }
        Some(error) if cause(error) == Some(&webpki::Error::UnsupportedCertVersion) => {
            "the certificate has X.509 version 1"
        }
        _ => return problem,
    };
    io::Error::new(problem.kind(), format!("{problem}: {cause}; {REISSUE}"))
}

/// The verifier's reason for a refusal that the TLS library has no name for.
pub(crate) fn cause(error: &Error) -> Option<&webpki::Error> {
    match error {
        Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
        _ => None,
    }
}
