//! Makes certificates to try TLS with: an authority, a server and a client.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

/// How long they are valid. Some systems refuse certificates of servers for more than 825 days.
const VALID_DAYS: i64 = 825;

/// Why certificates were not made.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// A name is not valid in a certificate.
    #[error("cannot make a certificate: {0}")]
    Library(#[from] rcgen::Error),
    /// A file cannot be written, or exists.
    #[error("cannot write {path}: {problem}", path = .0.display(), problem = .1)]
    File(PathBuf, io::Error),
}

/// Writes `ca_certificate.pem`, and a certificate and a key for a server and a client, into a directory. The server's
/// is for `hosts`, the client's for the user `client`. The authority's key is thrown away. Returns the paths.
///
/// # Errors
/// A host is no name or address, or one of the files exists already.
pub fn make_certificates(
    directory: &Path,
    hosts: Vec<String>,
    client: &str,
) -> Result<Vec<PathBuf>, GenerateError> {
    let mut params = params("Posthouse trial authority", Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let server_name = hosts.first().cloned().unwrap_or_default();
    let server = signed(&server_name, hosts, ExtendedKeyUsagePurpose::ServerAuth, &authority)?;
    let client = signed(client, Vec::new(), ExtendedKeyUsagePurpose::ClientAuth, &authority)?;
    let files = [
        ("ca_certificate.pem", authority.pem()),
        ("server_certificate.pem", server.0),
        ("server_key.pem", server.1),
        ("client_certificate.pem", client.0),
        ("client_key.pem", client.1),
    ];
    let mut written = Vec::new();
    std::fs::create_dir_all(directory)
        .map_err(|problem| GenerateError::File(directory.to_owned(), problem))?;
    for (name, text) in files {
        let path = directory.join(name);
        let write = || new_file(&path, name.contains("key"))?.write_all(text.as_bytes());
        write().map_err(|problem| GenerateError::File(path.clone(), problem))?;
        written.push(path);
    }
    Ok(written)
}

/// Certificates and keys that are there are never overwritten.
fn new_file(path: &Path, is_secret: bool) -> io::Result<File> {
    let mode = if is_secret { 0o600 } else { 0o644 };
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

fn params(common_name: &str, hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = OffsetDateTime::now_utc();
    // Allow for clock skew.
    (params.not_before, params.not_after) = (now - Duration::HOUR, now + Duration::days(VALID_DAYS));
    Ok(params)
}

/// A certificate and its key, in PEM form.
fn signed(
    common_name: &str,
    hosts: Vec<String>,
    usage: ExtendedKeyUsagePurpose,
    authority: &CertifiedIssuer<'_, KeyPair>,
) -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut params = params(common_name, hosts)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![usage];
    params.use_authority_key_identifier_extension = true;
    Ok((params.signed_by(&key, authority)?.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::LoginFrom;
    use crate::server::{ClientCertificates, Tls, TlsSettings};

    fn settings(directory: &Path) -> TlsSettings {
        TlsSettings {
            cert_files: vec![directory.join("server_certificate.pem")],
            key_files: vec![directory.join("server_key.pem")],
            ca_file: Some(directory.join("ca_certificate.pem")),
            crl_file: None,
            client_certificates: ClientCertificates::Required,
            speaks_tls12: true,
            restrictions: Default::default(),
            login_from: LoginFrom::CommonName,
            client_id_from: None,
        }
    }

    #[test]
    fn made_certificates_are_used_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let hosts = || vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        make_certificates(directory.path(), hosts(), "guest").unwrap();
        let tls = Tls::load(settings(directory.path())).unwrap();
        let days = (tls.expires_at_s() - OffsetDateTime::now_utc().unix_timestamp()) / 86_400;
        assert!((VALID_DAYS - 1..=VALID_DAYS).contains(&days), "{days}");
        let again = make_certificates(directory.path(), hosts(), "guest").unwrap_err().to_string();
        assert!(again.contains("ca_certificate.pem"), "{again}");
    }

    #[test]
    fn changed_files_are_read_again_unless_they_are_wrong() {
        let (ours, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for directory in [&ours, &other] {
            make_certificates(directory.path(), vec!["localhost".to_owned()], "guest").unwrap();
        }
        let tls = Tls::load(settings(ours.path())).unwrap();
        assert!(!tls.reload_if_changed().unwrap());
        let copy = |name: &str| std::fs::copy(other.path().join(name), ours.path().join(name)).unwrap();
        copy("server_certificate.pem");
        let unpaired = tls.reload_if_changed().unwrap_err().to_string();
        assert!(unpaired.contains("does not belong to the key"), "{unpaired}");
        copy("server_key.pem");
        assert!(tls.reload_if_changed().unwrap());
        assert!(!tls.reload_if_changed().unwrap());
    }
}
