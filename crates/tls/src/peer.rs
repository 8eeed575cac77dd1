//! Names in certificates.

use std::fmt::Write;

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Oid, oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

/// The name in a client's certificate that is its user, or its identifier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LoginFrom {
    /// The subject, such as `CN=app,O=Example`.
    #[default]
    DistinguishedName,
    /// The subject's common name.
    CommonName,
    /// The alternative name of this kind and place, from 0.
    AlternativeName(AlternativeName, usize),
}

/// A kind of alternative names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlternativeName {
    /// A name in the Domain Name System.
    Dns,
    /// An IP address.
    Ip,
    /// An e-mail address.
    Email,
    /// A URI.
    Uri,
}

/// A client's certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerCertificate {
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// The days on which it begins and ceases to be valid.
    pub validity: String,
    /// The names of the client in it.
    pub names: PeerNames,
}

/// Names that clients have by their certificates; none where a certificate lacks them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PeerNames {
    /// The user that it logs in.
    pub user: Option<String>,
    /// The client's identifier in MQTT, if it is to have that.
    pub client_id: Option<String>,
}

impl PeerCertificate {
    /// Reads a certificate; none when it is damaged.
    pub(crate) fn read(
        certificate: &CertificateDer<'_>,
        user_from: LoginFrom,
        client_id_from: Option<LoginFrom>,
    ) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let validity = parsed.validity();
        Some(Self {
            subject: distinguished(parsed.subject()),
            issuer: distinguished(parsed.issuer()),
            validity: format!("{} - {}", validity.not_before, validity.not_after),
            names: PeerNames {
                user: name(&parsed, user_from),
                client_id: client_id_from.and_then(|from| name(&parsed, from)),
            },
        })
    }
}

fn name(certificate: &X509Certificate<'_>, from: LoginFrom) -> Option<String> {
    match from {
        LoginFrom::DistinguishedName => Some(distinguished(certificate.subject())),
        LoginFrom::CommonName => {
            let names: Vec<_> =
                certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok()).collect();
            (!names.is_empty()).then(|| names.join(","))
        }
        LoginFrom::AlternativeName(kind, place) => {
            alternatives(certificate).filter_map(|name| of_kind(name, kind)).nth(place)
        }
    }
}

fn alternatives<'a>(certificate: &'a X509Certificate<'a>) -> impl Iterator<Item = &'a GeneralName<'a>> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.into_iter().flat_map(|extension| extension.value.general_names.iter())
}

fn of_kind(name: &GeneralName<'_>, kind: AlternativeName) -> Option<String> {
    match (kind, name) {
        (AlternativeName::Dns, GeneralName::DNSName(name))
        | (AlternativeName::Email, GeneralName::RFC822Name(name))
        | (AlternativeName::Uri, GeneralName::URI(name)) => Some((*name).to_owned()),
        (AlternativeName::Ip, GeneralName::IPAddress(bytes)) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|bytes| std::net::IpAddr::from(bytes).to_string());
            let v6 = || <[u8; 16]>::try_from(*bytes).map(|bytes| std::net::IpAddr::from(bytes).to_string());
            v4.or_else(|_| v6()).ok()
        }
        _ => None,
    }
}

/// Short names of a subject's attributes, as RabbitMQ writes them.
const ATTRIBUTES: [(Oid<'static>, &str); 16] = [
    (oid!(2.5.4.3), "CN"),
    (oid!(2.5.4.4), "SN"),
    (oid!(2.5.4.5), "SERIALNUMBER"),
    (oid!(2.5.4.6), "C"),
    (oid!(2.5.4.7), "L"),
    (oid!(2.5.4.8), "ST"),
    (oid!(2.5.4.9), "STREET"),
    (oid!(2.5.4.10), "O"),
    (oid!(2.5.4.11), "OU"),
    (oid!(2.5.4.12), "TITLE"),
    (oid!(2.5.4.42), "GIVENNAME"),
    (oid!(2.5.4.43), "INITIALS"),
    (oid!(2.5.4.44), "GENERATIONQUALIFIER"),
    (oid!(2.5.4.65), "PSEUDONYM"),
    (oid!(0.9.2342.19200300.100.1.25), "DC"),
    (oid!(1.2.840.113549.1.9.1), "EMAILADDRESS"),
];

/// Formats a name by RFC 4514, the most specific part first.
fn distinguished(name: &X509Name<'_>) -> String {
    let parts: Vec<String> = name
        .iter_rdn()
        .map(|part| {
            let attributes = part.iter().map(|attribute| {
                let kind = attribute.attr_type();
                let known = ATTRIBUTES.iter().find(|(known, _)| known == kind).map(|(_, name)| *name);
                let name = known.map_or_else(|| kind.to_id_string(), str::to_owned);
                format!("{name}={}", escaped(attribute.attr_value()))
            });
            attributes.collect::<Vec<_>>().join("+")
        })
        .collect();
    parts.into_iter().rev().collect::<Vec<_>>().join(",")
}

fn escaped(value: &Any<'_>) -> String {
    let Ok(text) = value.as_any_str() else {
        return value.data.iter().fold("#".to_owned(), |mut hex, byte| {
            // Writing to a string cannot fail.
            let _ = write!(hex, "{byte:02x}");
            hex
        });
    };
    let last = text.chars().count().saturating_sub(1);
    let mut escaped = String::with_capacity(text.len());
    for (place, character) in text.chars().enumerate() {
        let is_special = matches!(character, ',' | '+' | '"' | '\\' | '<' | '>' | ';')
            || place == 0 && matches!(character, ' ' | '#')
            || place == last && character == ' ';
        if is_special {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// The servers that a certificate is for, and until when.
#[derive(Debug)]
pub(crate) struct Names {
    hosts: Vec<String>,
    pub(crate) expires_at_s: i64,
}

impl Names {
    pub(crate) fn read(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let hosts = alternatives(&parsed).filter_map(|name| of_kind(name, AlternativeName::Dns));
        let hosts = hosts.map(|host| host.to_ascii_lowercase()).collect();
        Some(Self { hosts, expires_at_s: parsed.validity().not_after.timestamp() })
    }

    /// Whether the certificate is for this host. A wildcard stands for one part.
    pub(crate) fn include(&self, host: &str) -> bool {
        let host = host.to_ascii_lowercase();
        let domain = host.split_once('.').map(|(_, domain)| domain);
        self.hosts.iter().any(|name| match name.strip_prefix("*.") {
            Some(of) => domain == Some(of),
            None => *name == host,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_stands_for_one_part() {
        let names = Names { hosts: vec!["a.example".into(), "*.b.example".into()], expires_at_s: 0 };
        let hosts = ["A.example", "x.b.example", "b.example", "x.y.b.example"];
        assert_eq!(hosts.map(|host| names.include(host)), [true, true, false, false]);
    }
}
