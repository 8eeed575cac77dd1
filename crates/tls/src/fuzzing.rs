//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Name};

use crate::expiry;
use crate::hello::Hello;
use crate::peer::{AlternativeName, LoginFrom, Names, PeerCertificate};
use crate::subject::{Spelling, distinguished};

/// Reads the size of records that a client asks for, which must leave room for content.
pub fn hello(hello: &Hello) {
    assert!(hello.content_bytes_max().is_none_or(|bytes| bytes >= 63));
}

/// Reads the input as a certificate, and as a subject alone. RabbitMQ's spelling of a subject is printable ASCII.
pub fn certificate(input: &[u8]) {
    if let Ok((_, name)) = X509Name::from_der(input) {
        let spelled = distinguished(&name, Spelling::RabbitMq);
        assert!(spelled.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{spelled:?}");
        black_box(distinguished(&name, Spelling::Literal));
    }
    let certificate = CertificateDer::from(input);
    let Some(names) = Names::read(&certificate) else { return };
    black_box(names.include("broker.example"));
    let alternative = |kind| LoginFrom::AlternativeName(kind, 0);
    for (user, client_id) in [
        (LoginFrom::DistinguishedName, LoginFrom::CommonName),
        (alternative(AlternativeName::Ip), alternative(AlternativeName::Uri)),
    ] {
        black_box(PeerCertificate::read(&certificate, user, Some(client_id)));
    }
    let links = expiry::read_links(&[certificate]);
    black_box(expiry::first_of_authorities(&links, &links));
}
