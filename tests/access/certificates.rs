//! STOMP and AMQP 1.0 with TLS, and logins by certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use posthouse_amqp10::composites::performatives::Open;
use posthouse_testkit::{Amqp10Peer, Broker, Options, Socket, StompPeer, free_address, program, tcp};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::json;
use tempfile::TempDir;

use crate::amqp10::both_ways;

const EXTERNAL: (&str, &str) = ("EXTERNAL", "");

/// A broker with one listener for TLS, and a certificate for `ann`, who is no user yet.
struct Setup {
    broker: Broker,
    address: SocketAddr,
    files: TempDir,
}

impl Setup {
    fn new(flag: &'static str) -> Self {
        let (files, address) = (tempfile::tempdir().unwrap(), free_address());
        let made = program().args(["ctl", "make_certificates", "--client", "ann"]).arg(files.path()).output();
        assert!(made.as_ref().unwrap().status.success(), "{made:?}");
        let options = Options::memory()
            .http()
            .stomp()
            .listen(flag, &address)
            .set("POSTHOUSE__TLS__CERTFILE", files.path().join("server_certificate.pem").display())
            .set("POSTHOUSE__TLS__KEYFILE", files.path().join("server_key.pem").display())
            .set("POSTHOUSE__TLS__CACERTFILE", files.path().join("ca_certificate.pem").display())
            .set("POSTHOUSE__TLS__VERIFY", "verify_peer")
            .set("POSTHOUSE__TLS__CERT_LOGIN_FROM", "common_name");
        Self { broker: Broker::start(options), address: address.parse().unwrap(), files }
    }

    fn add_ann(&self) {
        self.broker.ctl(&["add_user", "ann", "pw"]);
        self.broker.ctl(&["set_permissions", "ann", "^own", "^amq.default", "^own"]);
    }

    #[allow(deprecated, reason = "this client needs no post-quantum key exchange")]
    fn socket(&self, has_certificate: bool) -> impl Socket {
        let certificate = |name: &str| CertificateDer::from_pem_file(self.files.path().join(name)).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca_certificate.pem")).unwrap();
        let config = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = if has_certificate {
            let key = PrivateKeyDer::from_pem_file(self.files.path().join("client_key.pem")).unwrap();
            config.with_client_auth_cert(vec![certificate("client_certificate.pem")], key).unwrap()
        } else {
            config.with_no_client_auth()
        };
        let tls = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
        StreamOwned::new(tls.unwrap(), tcp(self.address))
    }

    /// Checks that the only connection is `ann`'s, by her certificate.
    #[track_caller]
    fn assert_listed(&self, protocol: &str) {
        let expected =
            json!([{"protocol": protocol, "user": "ann", "ssl": true, "auth_mechanism": "EXTERNAL"}]);
        assert_eq!(self.broker.http().get("connections?columns=protocol,user,ssl,auth_mechanism"), expected);
        let row = self.broker.ctl(&[
            "list_connections",
            "-s",
            "ssl_protocol,peer_cert_subject,peer_cert_serial_number",
        ]);
        let serial = row.trim_end().strip_prefix("TLSv1.3\tCN=ann\t");
        assert!(serial.is_some_and(|serial| serial.bytes().all(|digit| digit.is_ascii_hexdigit())), "{row}");
    }
}

#[test]
fn certificate_logs_in_to_amqp_1_0_with_the_permissions_of_its_user() {
    let setup = Setup::new("--amqps");
    let open =
        |has_certificate, login| Amqp10Peer::over(setup.socket(has_certificate), login, &Open::default());
    assert_eq!(open(true, EXTERNAL).err().unwrap(), "not offered");
    setup.add_ann();
    assert_eq!(open(false, EXTERNAL).err().unwrap(), "not offered");
    // The response names the user that a client would like to act as.
    let mut ann = open(true, ("EXTERNAL", "guest")).unwrap();
    setup.assert_listed("AMQP 1-0");
    let ((out, back), large) = (both_ways(&mut ann, "own"), "x".repeat(200_000));
    ann.publish(out, &[&large]);
    assert_eq!(ann.texts(back), [large]);
    assert_eq!(ann.sender("other").unwrap_err(), "amqp:unauthorized-access");
    assert_eq!(open(true, ("PLAIN", "\0ann\0wrong")).err().unwrap(), "login");
    open(false, ("PLAIN", "\0guest\0guest")).unwrap().sender("other").unwrap();
}

#[test]
fn certificate_logs_in_to_stomp_unless_the_client_gives_a_login() {
    let setup = Setup::new("--stomps");
    let open = |has_certificate, login: &str| {
        let mut peer = StompPeer::over(setup.socket(has_certificate));
        peer.send(&format!("CONNECT accept-version:1.2{login}"), "");
        (peer.answer().unwrap().command == "CONNECTED").then_some(peer)
    };
    assert!(open(true, "").is_none());
    setup.add_ann();
    let (mut ann, large) = (open(true, "").unwrap(), "x".repeat(200_000));
    ann.call("SEND destination:own", &large);
    setup.assert_listed("STOMP 1.2");
    ann.call("SUBSCRIBE id:s destination:own", "");
    assert_eq!(ann.texts(1), [large]);
    assert_eq!(ann.refused("SEND destination:other", "").0, "access_refused");
    assert!(open(true, " login:ann passcode:wrong").is_none() && open(false, " login:ann").is_none());
    open(true, " login:guest passcode:guest").unwrap().call("SEND destination:other", "");
}
