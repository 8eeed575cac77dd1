//! The keys of `rabbitmq.conf` that restrict TLS, and logins by certificate.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use posthouse_amqp10::composites::performatives::Open;
use posthouse_testkit::{Amqp10Peer, Broker, Options, free_address, tcp};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{CipherSuite, ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;

use super::with_rabbitmq_conf;

type TlsSocket = StreamOwned<ClientConnection, TcpStream>;

/// A broker without anonymous logins, and a client whose certificate for `guest` has one intermediate authority.
struct Setup {
    client: Arc<ClientConfig>,
    address: SocketAddr,
    _broker: Broker,
    _files: TempDir,
}

fn named(name: &str, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    for text in ["nobody", name] {
        let user_principal_name = vec![1, 3, 6, 1, 4, 1, 311, 20, 2, 3];
        params.subject_alt_names.push(rcgen::SanType::OtherName((user_principal_name, text.into())));
    }
    params.is_ca = is_ca;
    params
}

impl Setup {
    #[allow(deprecated, reason = "this client needs no post-quantum key exchange")]
    fn new(flag: &'static str, lines: &str) -> Self {
        let (files, address, key) =
            (tempfile::tempdir().unwrap(), free_address(), KeyPair::generate().unwrap());
        let authority = |name| named(name, IsCa::Ca(BasicConstraints::Unconstrained));
        let root = CertifiedIssuer::self_signed(authority("root"), KeyPair::generate().unwrap()).unwrap();
        let middle =
            CertifiedIssuer::signed_by(authority("middle"), KeyPair::generate().unwrap(), &root).unwrap();
        let server = named("server", IsCa::NoCa).signed_by(&key, &root).unwrap();
        let own = named("guest", IsCa::NoCa).signed_by(&key, &middle).unwrap();
        std::fs::write(files.path().join("root.pem"), root.pem()).unwrap();
        std::fs::write(files.path().join("server.pem"), server.pem() + &key.serialize_pem()).unwrap();
        let text = format!(
            "ssl_options.cacertfile = {0}/root.pem\nssl_options.certfile = {0}/server.pem
            ssl_options.verify = verify_peer\nssl_cert_login_from = common_name\nanonymous_login_user = none\n{lines}",
            files.path().display()
        );
        let options = Options::memory().standalone("it has one listener with TLS").listen(flag, &address);
        let broker = Broker::start(with_rabbitmq_conf(options, files.path(), &text));
        let mut roots = RootCertStore::empty();
        roots.add(root.der().clone()).unwrap();
        let chain = vec![own.der().clone(), middle.der().clone(), root.der().clone()];
        let client = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        Self {
            client: Arc::new(client.unwrap()),
            address: address.parse().unwrap(),
            _broker: broker,
            _files: files,
        }
    }

    fn socket(&self) -> TlsSocket {
        let tls = ClientConnection::new(self.client.clone(), "localhost".try_into().unwrap());
        StreamOwned::new(tls.unwrap(), tcp(self.address))
    }
}

/// Logs in to STOMP by the certificate. Returns the cipher suite if that succeeds.
fn stomp_login(lines: &str) -> Option<CipherSuite> {
    let setup = Setup::new("--stomps", lines);
    let (mut socket, mut answer) = (setup.socket(), [0; 9]);
    socket.write_all(b"CONNECT\n\n\0").and_then(|()| socket.read_exact(&mut answer)).ok()?;
    socket.conn.negotiated_cipher_suite().map(|it| it.suite()).filter(|_| &answer == b"CONNECTED")
}

#[test]
fn chain_beyond_the_depth_is_refused() {
    assert!(stomp_login("ssl_options.depth = 1").is_some());
    assert_eq!(stomp_login("ssl_options.depth = 0"), None);
}

#[test]
fn only_listed_cipher_suites_are_used() {
    for (name, suite) in [
        ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
        ("ECDHE-ECDSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ] {
        assert_eq!(
            stomp_login(&format!("ssl_options.ciphers.1 = {name}\nssl_options.ciphers.2 = AES128-SHA")),
            Some(suite)
        );
    }
}

#[test]
fn only_enabled_ways_log_in() {
    assert_eq!(stomp_login("stomp.ssl_cert_login = false"), None);
    for (mechanism, expected) in [("PLAIN", [true, false]), ("EXTERNAL", [false, true])] {
        let setup = Setup::new("--amqps", &format!("auth_mechanisms.1 = {mechanism}"));
        let logins = [("PLAIN", "\0guest\0guest"), ("EXTERNAL", "")];
        assert_eq!(
            logins.map(|login| Amqp10Peer::over(setup.socket(), login, &Open::default()).is_ok()),
            expected
        );
    }
}

#[test]
fn other_name_of_a_certificate_is_its_user() {
    let lines = "ssl_cert_login_from = subject_alternative_name\nssl_cert_login_san_type = other_name";
    let logs_in = |index| stomp_login(&format!("{lines}\nssl_cert_login_san_index = {index}")).is_some();
    assert_eq!([0, 1, 2].map(logs_in), [false, true, false]);
}
