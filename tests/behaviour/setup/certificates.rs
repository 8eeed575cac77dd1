//! Certificates of a running broker.

use std::path::Path;

use posthouse_testkit::{Broker, Options, Queue, free_address, program};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustix::process::Signal;

use crate::management::eventually;

fn revoke(directory: &Path, authority: &CertifiedIssuer<'_, KeyPair>, serials: &[u64]) {
    let revoked = serials.iter().map(|serial| RevokedCertParams {
        serial_number: (*serial).into(),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    });
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(2021, 1, 1),
        crl_number: (serials.len() as u64 + 1).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    // An older list may stay in the file.
    let before = std::fs::read_to_string(directory.join("crl.pem")).unwrap_or_default();
    std::fs::write(directory.join("crl.pem"), before + &list.signed_by(authority).unwrap().pem().unwrap())
        .unwrap();
}

#[test]
fn revoked_certificate_is_refused_after_sighup() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(path("ca.pem"), authority.pem()).unwrap();
    for (name, serial) in [("server", 1), ("kept", 2), ("stolen", 3)] {
        let (mut params, key) =
            (CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(serial.into());
        std::fs::write(path(name), params.signed_by(&key, &authority).unwrap().pem() + &key.serialize_pem())
            .unwrap();
    }
    revoke(directory.path(), &authority, &[]);
    let address = free_address();
    let options = Options::memory()
        .standalone("it signals one process")
        .listen("--amqps", &address)
        .set("POSTHOUSE__TLS__CERTFILE", path("server"))
        .set("POSTHOUSE__TLS__KEYFILE", path("server"))
        .set("POSTHOUSE__TLS__CACERTFILE", path("ca.pem"))
        .set("POSTHOUSE__TLS__CRLFILE", path("crl.pem"))
        .set("POSTHOUSE__TLS__VERIFY", "verify_peer");
    let mut broker = Broker::start(options);
    broker.peer().declare(1, &Queue::durable("q"));
    let publishes = |name: &str| {
        let mut publish = program();
        publish.args([
            "pub",
            &format!("amqps://{address}"),
            "--queue",
            "q",
            "-m",
            "m",
            "--ca-file",
            &path("ca.pem"),
        ]);
        publish
            .args(["--cert-file", &path(name), "--key-file", &path(name)])
            .output()
            .unwrap()
            .status
            .success()
    };
    assert!(publishes("stolen"));
    revoke(directory.path(), &authority, &[3]);
    broker.process().signal(Signal::HUP);
    for line in ["SIGHUP: reloading certificates", "read changed certificates"] {
        eventually(|| broker.log().contains(line).then_some(()));
    }
    assert!(publishes("kept") && !publishes("stolen"));
    eventually(|| broker.log().contains("Revoked").then_some(()));
}

#[test]
fn sighup_without_certificates_is_only_logged() {
    let mut broker = Broker::start(Options::memory());
    broker.process().signal(Signal::HUP);
    eventually(|| broker.log().contains("SIGHUP: there are no certificates to reload").then_some(()));
    broker.peer().close();
}
