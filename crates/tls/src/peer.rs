//! Names in certificates.

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::subject::{Spelling, distinguished};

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
    /// An `otherName` of any type whose value is a text, such as a user principal name.
    Other,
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
    /// The serial number in hexadecimal.
    pub serial_number: String,
    /// The names of the client in it.
    pub names: PeerNames,
}

/// Names that clients have by their certificates; none where a certificate lacks them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PeerNames {
    /// The user that it logs in.
    pub user: Option<String>,
    /// The identifiers that the client may have in MQTT, in each spelling. The first is for a client that sends none.
    pub client_ids: Vec<String>,
    /// The user in [`Spelling::Literal`].
    literal_user: Option<String>,
}

impl PeerNames {
    /// Returns the names in RabbitMQ's spelling, unless only a user with the literal spelling of the subject exists.
    #[must_use]
    pub fn of_existing_user(mut self, exists: impl Fn(&str) -> bool) -> Self {
        let is_other = self.literal_user != self.user;
        if is_other
            && !self.user.as_deref().is_some_and(&exists)
            && self.literal_user.as_deref().is_some_and(&exists)
        {
            self.user.clone_from(&self.literal_user);
        }
        self
    }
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
        let client_id = |spelling| client_id_from.and_then(|from| name(&parsed, from, spelling));
        let names = PeerNames {
            user: name(&parsed, user_from, Spelling::RabbitMq),
            client_ids: [Spelling::Literal, Spelling::RabbitMq].into_iter().filter_map(client_id).collect(),
            literal_user: name(&parsed, user_from, Spelling::Literal),
        };
        Some(Self {
            subject: distinguished(parsed.subject(), Spelling::RabbitMq),
            issuer: distinguished(parsed.issuer(), Spelling::RabbitMq),
            validity: format!("{} - {}", validity.not_before, validity.not_after),
            serial_number: format!("{:X}", parsed.serial),
            names,
        })
    }
}

fn name(certificate: &X509Certificate<'_>, from: LoginFrom, spelling: Spelling) -> Option<String> {
    match from {
        LoginFrom::DistinguishedName => Some(distinguished(certificate.subject(), spelling)),
        LoginFrom::CommonName => {
            let names: Vec<_> =
                certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok()).collect();
            (!names.is_empty()).then(|| names.join(","))
        }
        LoginFrom::AlternativeName(AlternativeName::Other, place) => {
            // Values that are no texts keep their places, so that a later name never stands in for one.
            let mut values = alternatives(certificate).filter_map(|name| match name {
                GeneralName::OtherName(_, value) => Some(*value),
                _ => None,
            });
            text_of_other_name(values.nth(place)?)
        }
        LoginFrom::AlternativeName(kind, place) => {
            alternatives(certificate).filter_map(|name| of_kind(name, kind)).nth(place)
        }
    }
}

fn text_of_other_name(tagged: &[u8]) -> Option<String> {
    let (_, explicit) = Any::from_der(tagged).ok()?;
    let (_, value) = Any::from_der(explicit.data).ok()?;
    let is_text = [Tag::Utf8String, Tag::Ia5String, Tag::PrintableString].contains(&value.tag());
    str::from_utf8(value.data).ok().filter(|_| is_text).map(str::to_owned)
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

/// The servers that a certificate is for.
#[derive(Debug)]
pub(crate) struct Names {
    hosts: Vec<String>,
}

impl Names {
    pub(crate) fn read(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let hosts = alternatives(&parsed).filter_map(|name| of_kind(name, AlternativeName::Dns));
        let hosts = hosts.map(|host| host.to_ascii_lowercase()).collect();
        Some(Self { hosts })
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
        let names = Names { hosts: vec!["a.example".into(), "*.b.example".into()] };
        let hosts = ["A.example", "x.b.example", "b.example", "x.y.b.example"];
        assert_eq!(hosts.map(|host| names.include(host)), [true, true, false, false]);
    }
}
