//! Logins that send no password.

use posthouse_auth::scram::{SCRAM, ScramClient};
use posthouse_mqtt::packet::{Connect, Disconnect, Kind, Login, Packet, Qos, Version, write_auth};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

/// Begins to log in, with this method and first message.
fn begin(broker: &Broker, method: &str, message: &str) -> MqttPeer {
    let mut properties = Vec::new();
    let mut writer = PropertyWriter::new(&mut properties);
    writer.bytes(Property::AuthMethod, method.as_bytes());
    writer.bytes(Property::AuthData, message.as_bytes());
    let properties = Properties::parse(&properties, Kind::Connect).unwrap();
    let connect = Connect { login: Login::default(), properties, ..connect("device", Version::V5, true) };
    MqttPeer::new(broker.mqtt_address(), &connect)
}

/// Waits for AUTH, and answers the challenge in it. Returns what the broker must sign with.
fn prove(peer: &mut MqttPeer, client: &ScramClient, password: &[u8]) -> String {
    let challenge = peer.packet(|packet| match packet {
        Packet::Disconnect(Disconnect {
            kind: Kind::Auth,
            reason: Reason::CONTINUE_AUTHENTICATION,
            properties,
        }) => {
            assert_eq!(properties.text(Property::AuthMethod), Some(SCRAM));
            assert_eq!(properties.iter().count(), 2, "the method and its data only");
            properties.binary(Property::AuthData).unwrap().to_vec()
        }
        other => panic!("{other:?}"),
    });
    let proof = client.answer(&challenge, password).unwrap();
    peer.send(|out| write_auth(out, Reason::CONTINUE_AUTHENTICATION, SCRAM, proof.message.as_bytes()));
    proof.expected
}

/// The code of the CONNACK, and the signature in it.
fn answered(peer: &mut MqttPeer) -> (u8, Option<String>) {
    peer.packet(|packet| match packet {
        Packet::ConnAck(ack) => {
            assert_eq!(ack.properties.text(Property::AuthMethod), (ack.code == 0).then_some(SCRAM));
            let signature = ack.properties.binary(Property::AuthData);
            (ack.code, signature.map(|signature| String::from_utf8(signature.to_vec()).unwrap()))
        }
        other => panic!("{other:?}"),
    })
}

#[test]
fn client_logs_in_by_scram_and_does_so_again() {
    let mut broker = Broker::start(Options::log().set("POSTHOUSE__AUTH__SCRAM", "true"));
    // The key survives a restart.
    broker.restart();
    let client = ScramClient::new("guest").unwrap();
    let mut peer = begin(&broker, SCRAM, &client.first());
    // AUTH has no Reason String or User Property that could exceed a packet size: v5:3.15.2-2,3.15.2-3
    // AUTH continues, and it and CONNACK name the method: v5:3.15.2-1,4.12.0-2,4.12.0-5
    let expected = prove(&mut peer, &client, b"guest");
    assert_eq!(answered(&mut peer), (0, Some(expected)));
    for password in [&b"guest"[..], b"wrong"] {
        let again = ScramClient::new("guest").unwrap();
        peer.send(|out| write_auth(out, Reason::RE_AUTHENTICATE, SCRAM, again.first().as_bytes()));
        let expected = prove(&mut peer, &again, password);
        let (kind, reason, signature) = peer.packet(|packet| match packet {
            Packet::Disconnect(auth) => {
                (auth.kind, auth.reason, auth.properties.binary(Property::AuthData).map(<[u8]>::to_vec))
            }
            other => panic!("{other:?}"),
        });
        if password == b"guest" {
            assert_eq!((kind, reason, signature), (Kind::Auth, Reason::SUCCESS, Some(expected.into_bytes())));
            // The connection stays open.
            assert_eq!(peer.subscribe("t", Qos::AtMostOnce), Reason::SUCCESS);
        } else {
            assert_eq!((kind, reason), (Kind::Disconnect, Reason::NOT_AUTHORIZED));
        }
    }
    // v5:4.12.1-2
    assert_eq!(peer.rest(), b"");
}

#[test]
fn wrong_proofs_and_methods_are_refused() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__AUTH__SCRAM", "true"));
    for (user, password) in [("guest", &b"wrong"[..]), ("nobody", b"guest")] {
        let client = ScramClient::new(user).unwrap();
        let mut peer = begin(&broker, SCRAM, &client.first());
        prove(&mut peer, &client, password);
        assert_eq!(answered(&mut peer), (Reason::BAD_USER_NAME_OR_PASSWORD.code(), None));
        // v5:4.12.0-4
        assert_eq!(peer.rest(), b"");
    }
    for (method, message, reason) in [
        ("SCRAM-SHA-1", "n,,n=guest,r=x", Reason::BAD_AUTHENTICATION_METHOD),
        (SCRAM, "guest", Reason::NOT_AUTHORIZED),
    ] {
        assert_eq!(answered(&mut begin(&broker, method, message)).0, reason.code());
    }
    // Where it is turned off there is no such method.
    let broker = Broker::start(Options::memory());
    let mut peer = begin(&broker, SCRAM, "n,,n=guest,r=x");
    assert_eq!(answered(&mut peer).0, Reason::BAD_AUTHENTICATION_METHOD.code());
}

#[test]
fn re_authentication_that_breaks_the_rules_ends_the_connection() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__AUTH__SCRAM", "true"));
    for (reason, method, user, expected) in [
        (Reason::RE_AUTHENTICATE, "SCRAM-SHA-1", "guest", Reason::BAD_AUTHENTICATION_METHOD),
        (Reason::RE_AUTHENTICATE, SCRAM, "other", Reason::NOT_AUTHORIZED),
        (Reason::CONTINUE_AUTHENTICATION, SCRAM, "guest", Reason::PROTOCOL_ERROR),
    ] {
        let client = ScramClient::new("guest").unwrap();
        let mut peer = begin(&broker, SCRAM, &client.first());
        prove(&mut peer, &client, b"guest");
        assert_eq!(answered(&mut peer).0, 0);
        let first = ScramClient::new(user).unwrap().first();
        peer.send(|out| write_auth(out, reason, method, first.as_bytes()));
        // v5:4.12.1-2
        peer.packet(|packet| match packet {
            Packet::Disconnect(end) => assert_eq!((end.kind, end.reason), (Kind::Disconnect, expected)),
            other => panic!("{other:?}"),
        });
        assert_eq!(peer.rest(), b"");
    }
}

#[test]
fn clients_log_in_with_and_without_saslprep() {
    let mut broker = Broker::start(Options::log().set("POSTHOUSE__AUTH__SCRAM", "true"));
    let (typed, prepared) = (("rene\u{301}", "a\u{a0}\u{2168}\u{ad}"), ("ren\u{e9}", "a IX"));
    broker.ctl(&["add_user", typed.0, typed.1]);
    broker.ctl(&["set_permissions", typed.0, ".*", ".*", ".*"]);
    broker.restart();
    for (user, password) in [typed, (typed.0, prepared.1), prepared] {
        let client = ScramClient::new(&format!("/:{user}")).unwrap();
        let mut peer = begin(&broker, SCRAM, &client.first());
        let expected = prove(&mut peer, &client, password.as_bytes());
        assert_eq!(answered(&mut peer), (0, Some(expected)), "{user} {password}");
    }
}

#[test]
fn second_login_ends_a_connection_whose_subscription_is_no_longer_allowed() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__AUTH__SCRAM", "true"));
    let log_in_again = |peer: &mut MqttPeer| {
        let again = ScramClient::new("guest").unwrap();
        peer.send(|out| write_auth(out, Reason::RE_AUTHENTICATE, SCRAM, again.first().as_bytes()));
        prove(peer, &again, b"guest");
        peer.packet(|packet| match packet {
            Packet::Disconnect(answer) => answer.reason,
            other => panic!("{other:?}"),
        })
    };
    for (filter, change) in [
        ("device/t", &["set_topic_permissions", "guest", "amq.topic", "^$", "^$"][..]),
        ("$share/g/device/t", &["set_permissions", "guest", ".*", ".*", "^(?!.*share)"]),
        ("device/t", &["clear_permissions", "guest"]),
    ] {
        broker.ctl(&["set_topic_permissions", "guest", "amq.topic", "^$", "^{client_id}"]);
        let client = ScramClient::new("guest").unwrap();
        let mut peer = begin(&broker, SCRAM, &client.first());
        prove(&mut peer, &client, b"guest");
        assert_eq!(answered(&mut peer).0, 0);
        assert_eq!([peer.subscribe(filter, Qos::AtMostOnce), log_in_again(&mut peer)], [Reason::SUCCESS; 2]);
        broker.ctl(change);
        assert_eq!(log_in_again(&mut peer), Reason::NOT_AUTHORIZED, "{change:?}");
        assert_eq!(peer.rest(), b"");
    }
}
