//! Logins by signed tokens, in MQTT and in the protocols that share its login code.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use posthouse_amqp::method::Method;
use posthouse_auth::tokens::TOKEN_METHOD;
use posthouse_mqtt::packet::{
    Connect, Kind, Login, Packet, PublishHead, Qos, Version, Will, write_auth, write_publish,
};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Broker, Handshake, HttpClient, MqttPeer, Options, TimeLimit, expect_method, repeat_if_slow,
};
use rcgen::KeyPair;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::json;

use crate::management::eventually;
use crate::mqtt::{client, expect};

const ALL: &str = "mq.configure:*/* mq.write:*/* mq.read:*/*";
const ROOMS: &str = "mq.configure:%2F/mqtt-* mq.write:%2F/*/rooms.* mq.read:%2F/*/rooms.*";
const HOUR_S: u64 = 3_600;

fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

/// Starts a broker that trusts a new key.
fn start() -> (Broker, KeyPair) {
    let (key, file) = (new_key(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(file.path(), key.public_key_pem()).unwrap();
    let options = Options::log()
        .http()
        .set("POSTHOUSE__AUTH_OAUTH2__RESOURCE_SERVER_ID", "mq")
        .set("POSTHOUSE__AUTH_OAUTH2__SIGNING_KEYS", format!("first={}", file.path().display()));
    (Broker::start(options), key)
}

fn token(key: &KeyPair, user: &str, scope: &str, lifetime_s: u64) -> String {
    let expiry = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + lifetime_s;
    let claims = json!({"sub": user, "aud": "mq", "exp": expiry, "scope": scope});
    let parts = [json!({"alg": "ES256", "kid": "first"}), claims];
    let (message, random) =
        (parts.map(|part| BASE64.encode(part.to_string())).join("."), SystemRandom::new());
    let key =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.serialize_der(), &random).unwrap();
    format!("{message}.{}", BASE64.encode(key.sign(&random, message.as_bytes()).unwrap()))
}

/// Connects with the token as the password; none if it is refused.
fn by_password(broker: &Broker, version: Version, user: Option<&str>, token: &str) -> Option<MqttPeer> {
    let login = Login { user, password: Some(token.as_bytes()) };
    let mut peer = MqttPeer::new(broker.mqtt_address(), &Connect { login, ..connect("", version, true) });
    peer.packet(|packet| matches!(packet, Packet::ConnAck(ack) if ack.code == 0)).then_some(peer)
}

/// Connects by the authentication method, with a will; none if the token is refused.
fn by_method(broker: &Broker, client_id: &str, token: &str) -> Option<MqttPeer> {
    let mut properties = Vec::new();
    let mut writer = PropertyWriter::new(&mut properties);
    writer.bytes(Property::AuthMethod, TOKEN_METHOD.as_bytes());
    writer.bytes(Property::AuthData, token.as_bytes());
    let will = Will {
        topic: "rooms/will",
        payload: client_id.as_bytes(),
        qos: Qos::AtMostOnce,
        retain: false,
        properties: Properties::default(),
    };
    let properties = Properties::parse(&properties, Kind::Connect).unwrap();
    let usual = connect(client_id, Version::V5, true);
    let connect = Connect { login: Login::default(), properties, will: Some(will), ..usual };
    let mut peer = MqttPeer::new(broker.mqtt_address(), &connect);
    let is_accepted = peer.packet(|packet| match packet {
        Packet::ConnAck(ack) => {
            assert_eq!(ack.properties.text(Property::AuthMethod), (ack.code == 0).then_some(TOKEN_METHOD));
            ack.code == 0
        }
        other => panic!("{other:?}"),
    });
    is_accepted.then_some(peer)
}

/// Waits for AUTH or DISCONNECT.
fn answer(peer: &mut MqttPeer) -> (Kind, Reason) {
    peer.packet(|packet| match packet {
        Packet::Disconnect(answer) => (answer.kind, answer.reason),
        other => panic!("{other:?}"),
    })
}

fn renew(peer: &mut MqttPeer, token: &str) -> (Kind, Reason) {
    peer.send(|out| write_auth(out, Reason::RE_AUTHENTICATE, TOKEN_METHOD, token.as_bytes()));
    answer(peer)
}

const RENEWED: (Kind, Reason) = (Kind::Auth, Reason::SUCCESS);
const REFUSED: (Kind, Reason) = (Kind::Disconnect, Reason::NOT_AUTHORIZED);

#[test]
fn token_as_password_gives_the_permissions_of_its_scopes() {
    let (broker, key) = start();
    for (version, user) in [(Version::V311, Some("guest")), (Version::V5, None)] {
        let mut peer = by_password(&broker, version, user, &token(&key, "ann", ROOMS, HOUR_S)).unwrap();
        assert_eq!(peer.subscribe("rooms/#", Qos::AtMostOnce), Reason::SUCCESS);
        peer.publish("rooms/1", b"21", Qos::AtMostOnce, 0);
        expect(&mut peer, "rooms/1", "21");
        peer.publish("doors/1", b"open", Qos::AtMostOnce, 0);
        assert_eq!(peer.rest().is_empty(), version == Version::V311, "only 5.0 has DISCONNECT");
    }
    broker.ctl(&["add_vhost", "other"]);
    let accepted = [ROOMS, ALL]
        .map(|scope| by_password(&broker, Version::V5, Some("other:"), &token(&key, "ann", scope, HOUR_S)));
    assert_eq!(accepted.map(|peer| peer.is_some()), [false, true]);
}

#[test]
fn refused_tokens_are_counted_and_not_logged() {
    let (broker, key) = start();
    let foreign = token(&new_key(), "ann", ALL, HOUR_S);
    assert!(by_method(&broker, "device", &foreign).is_none());
    assert!(by_password(&broker, Version::V311, Some("ann"), &foreign).is_none());
    assert!(by_password(&broker, Version::V311, Some(&foreign), "").is_none());
    let valid = token(&key, "guest", ALL, HOUR_S);
    assert_eq!(HttpClient::new(broker.http_address(), "guest", &valid).ask("GET", "overview").0, 401);
    let failures_on = |node: &serde_json::Value| {
        let attempts = broker.http().get(&format!("auth/attempts/{}", node["name"].as_str().unwrap()));
        attempts.as_array()?.iter().find(|row| row["protocol"] == "mqtt")?["auth_attempts_failed"].as_u64()
    };
    assert_eq!(broker.http().get("nodes").as_array().unwrap().iter().filter_map(failures_on).sum::<u64>(), 3);
    eventually(|| (broker.log().matches("invalid token").count() == 3).then_some(()));
    assert!(!broker.log().contains("eyJ"));
}

#[test]
fn connection_ends_when_its_token_expires_unless_it_was_renewed() {
    repeat_if_slow(1_000, expire_and_renew);
}

fn expire_and_renew(limit: &mut TimeLimit) {
    let (broker, key) = start();
    let mut watcher = client(&broker, Version::V5);
    watcher.subscribe("rooms/will", Qos::AtMostOnce);
    let long = token(&key, "ann", ALL, HOUR_S);
    let [mut renewed, mut expiring] =
        ["renewed", "expiring"].map(|id| by_method(&broker, id, &long).unwrap());
    let mut amqp = broker.peer_with(&Handshake::plain("", &long));
    limit.start();
    // The expiry is rounded down to a second.
    let short = token(&key, "ann", ALL, limit.duration().as_secs() + 1);
    assert_eq!([&short, &long].map(|token| renew(&mut renewed, token)), [RENEWED; 2]);
    assert_eq!(renew(&mut expiring, &short), RENEWED);
    amqp.send(0, &Method::ConnectionUpdateSecret { new_secret: short.as_bytes(), reason: "" });
    expect_method!(amqp, 0, Method::ConnectionUpdateSecretOk {});
    let never_renewed = by_password(&broker, Version::V311, Some(""), &short).unwrap();
    limit.stop();

    assert_eq!(answer(&mut expiring), (Kind::Disconnect, Reason::MAXIMUM_CONNECT_TIME));
    assert_eq!(never_renewed.rest(), b"");
    amqp.expect_connection_close(320, "CONNECTION_FORCED - the token has expired", (0, 0));
    expect(&mut watcher, "rooms/will", "expiring");
    let list = || broker.ctl(&["list_mqtt_disconnects", "-s", "--client", "expiring", "reason"]);
    let listed = eventually(|| Some(list()).filter(|listed| !listed.is_empty()));
    assert!(listed.contains("Maximum connect time") && listed.contains("the token has expired"), "{listed}");
    assert_eq!(renewed.subscribe("t", Qos::AtMostOnce), Reason::SUCCESS);
}

#[test]
fn renewal_needs_a_valid_token_of_the_same_user() {
    let (broker, key) = start();
    let first = token(&key, "ann", ALL, HOUR_S);
    for next in [token(&key, "bob", ALL, HOUR_S), token(&key, "ann", ALL, 0), token(&key, "ann", "", HOUR_S)]
    {
        assert_eq!(renew(&mut by_method(&broker, "device", &first).unwrap(), &next), REFUSED);
        let mut amqp = broker.peer_with(&Handshake::plain("", &first));
        amqp.send(0, &Method::ConnectionUpdateSecret { new_secret: next.as_bytes(), reason: "" });
        amqp.expect_connection_close(
            530,
            "NOT_ALLOWED - access to vhost '/' refused for user 'ann'",
            (10, 70),
        );
    }
}

#[test]
fn narrower_token_applies_to_known_topics_and_subscriptions() {
    let (broker, key) = start();
    let [wide, narrow] = [ALL, ROOMS].map(|scope| token(&key, "ann", scope, HOUR_S));
    let mut publisher = by_method(&broker, "publisher", &wide).unwrap();
    publisher.subscribe("rooms/1", Qos::AtMostOnce);
    publisher.publish("doors/1", b"", Qos::AtMostOnce, 0);
    // In one batch, so that the route is still cached.
    publisher.send(|out| {
        write_auth(out, Reason::RE_AUTHENTICATE, TOKEN_METHOD, narrow.as_bytes());
        let head = PublishHead { topic: "doors/1", qos: Qos::AtMostOnce, id: 0, retain: false, dup: false };
        write_publish(out, &head, Version::V5, &[], 0);
    });
    assert_eq!([answer(&mut publisher), answer(&mut publisher)], [RENEWED, REFUSED]);
    let mut subscriber = by_method(&broker, "subscriber", &wide).unwrap();
    subscriber.subscribe("doors/#", Qos::AtMostOnce);
    assert_eq!(renew(&mut subscriber, &narrow), REFUSED);
}

#[test]
fn scopes_with_a_key_restrict_those_without() {
    let (broker, key) = start();
    let token = token(&key, "ann", &format!("{ALL} mq.write:*/amq.topic/ann.*"), HOUR_S);
    for (topic, is_allowed) in [("ann/x", true), ("bob/x", false)] {
        let mut peer = by_password(&broker, Version::V5, None, &token).unwrap();
        peer.publish(topic, b"m", Qos::AtLeastOnce, 1);
        assert_eq!(
            peer.packet(|packet| matches!(packet, Packet::Ack(ack) if !ack.reason.is_error())),
            is_allowed
        );
    }
}
