//! From the protocol header to `connection.open-ok`.

use posthouse_amqp::handshake::protocol_header::AMQP_0_9_1;
use posthouse_testkit::handshake::plain_response;
use posthouse_testkit::{
    Broker, Consume, FieldTable, FieldValue, Handshake, Method, Options, Peer, Queue, expect_method, table,
    text,
};

use crate::behaviour::{broker, unique};

const LOGIN_REFUSED: &str = "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. \
                             For details see the broker logfile.";

#[test]
fn other_protocols_are_answered_with_the_supported_header() {
    let broker = broker();
    for header in [b"AMQP\x00\x00\x0a\x00", b"AMQP\x00\x02\x00\x00", b"GET / HT"] {
        let mut peer = broker.socket();
        peer.send_bytes(header);
        assert_eq!(peer.bytes(8), AMQP_0_9_1, "{header:?}");
        peer.expect_end();
    }
}

#[test]
fn protocol_header_of_0_9_is_accepted_as_0_9_1() {
    let mut peer = broker().socket();
    peer.send_bytes(b"AMQP\x01\x01\x00\x09");
    expect_method!(peer, 0, Method::ConnectionStart { version_major: 0, version_minor: 9, .. });
}

#[test]
fn server_properties_name_product_version_and_capabilities() {
    let broker = broker();
    let (properties, mechanisms, locales) = broker.socket().start();
    let mut mechanisms: Vec<&str> = mechanisms.split(' ').collect();
    mechanisms.sort_unstable();
    assert_eq!(mechanisms, ["AMQPLAIN", "ANONYMOUS", "PLAIN"]);
    assert_eq!(locales, "en_US");
    for property in ["cluster_name", "copyright", "information", "platform", "product", "version"] {
        let value = properties.get(property);
        assert!(
            matches!(value, Some(FieldValue::LongStr(text)) if !text.is_empty()),
            "{property}: {value:?}"
        );
    }
    broker.ctl(&["set_cluster_name", "shop"]);
    assert_eq!(broker.socket().start().0.get("cluster_name"), Some(&FieldValue::string("shop")));
    let Some(FieldValue::Table(capabilities)) = properties.get("capabilities") else {
        panic!("expected capabilities, got {properties:?}")
    };
    for capability in [
        "publisher_confirms",
        "exchange_exchange_bindings",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "consumer_priorities",
        "authentication_failure_close",
        "per_consumer_qos",
        "direct_reply_to",
    ] {
        assert_eq!(capabilities.get(capability), Some(&FieldValue::Bool(true)), "{capability}");
    }
}

#[test]
fn tune_proposal_is_that_of_rabbitmq() {
    let mut peer = broker().socket();
    peer.log_in(&Handshake::default());
    let proposal = peer.proposal();
    assert_eq!((proposal.channel_max, proposal.frame_max, proposal.heartbeat), (2047, 131_072, 60));
}

#[test]
fn guest_can_log_in_by_every_offered_mechanism() {
    let mut login = Vec::new();
    table([("LOGIN", text("guest")), ("PASSWORD", text("guest"))]).encode(&mut login);
    let rows = [
        ("PLAIN", plain_response("guest", b"guest")),
        ("PLAIN", b"guest\0guest\0guest".to_vec()),
        // The table's entries without its length.
        ("AMQPLAIN", login.split_off(4)),
        ("ANONYMOUS", b"somebody@example.org".to_vec()),
        ("ANONYMOUS", Vec::new()),
    ];
    let broker = broker();
    for (mechanism, response) in rows {
        let handshake = Handshake { mechanism: mechanism.into(), response, ..Handshake::default() };
        broker.peer_with(&handshake).close();
    }
}

/// All are sent first, because the broker delays each refusal.
#[test]
fn refused_logins_without_capability_close_the_socket_silently() {
    let plain = plain_response("guest", b"guest");
    let rows: [(&str, &[u8], bool); 6] = [
        ("PLAIN", b"\0guest\0wrong", false),
        ("PLAIN", b"\0nobody\0guest", false),
        ("PLAIN", b"guest", true),
        ("AMQPLAIN", b"\x05LOGIN", true),
        ("EXTERNAL", b"", true),
        ("NO-SUCH", &plain, true),
    ];
    let broker = broker();
    let peers: Vec<Peer> = rows
        .iter()
        .map(|&(mechanism, response, capable)| {
            let handshake = Handshake {
                mechanism: mechanism.into(),
                response: response.to_vec(),
                ..Handshake::default()
            };
            let handshake = if capable { handshake } else { handshake.without_capabilities() };
            let mut peer = broker.socket();
            peer.log_in(&handshake);
            peer
        })
        .collect();
    for mut peer in peers {
        peer.expect_end();
    }
}

#[test]
fn wrong_password_is_reported_to_clients_with_the_capability() {
    let broker = broker();
    for (user, password) in [("guest", "wrong"), ("nobody", "guest")] {
        let mut peer = broker.socket();
        peer.log_in(&Handshake::plain(user, password));
        let close = peer.connection_closed();
        assert_eq!(
            (close.reply_code, close.reply_text.as_str(), close.class_id, close.method_id),
            (403, LOGIN_REFUSED, 0, 0)
        );
        peer.send(0, &Method::ConnectionCloseOk {});
        drop(peer);
    }
}

#[test]
fn limits_within_the_proposal_are_accepted() {
    let broker = broker();
    for (channel_max, frame_max) in [(1, 4096), (2047, 131_072), (100, 8192), (7, 4097)] {
        let handshake =
            Handshake { channel_max: Some(channel_max), frame_max: Some(frame_max), ..Handshake::default() };
        broker.peer_with(&handshake).close();
    }
}

/// RabbitMQ sends no error either and closes the socket after 3 s.
#[test]
fn limits_outside_the_proposal_end_the_connection() {
    let broker = broker();
    let rows = [(0, 131_072), (2048, 131_072), (2047, 0), (2047, 131_073), (2047, 4095), (2047, 1)];
    let peers: Vec<Peer> = rows
        .into_iter()
        .map(|(channel_max, frame_max)| {
            let mut peer = broker.socket();
            peer.log_in(&Handshake::default());
            peer.proposal();
            peer.send(0, &Method::ConnectionTuneOk { channel_max, frame_max, heartbeat: 0 });
            peer
        })
        .collect();
    for mut peer in peers {
        peer.expect_end();
    }
}

#[test]
fn unknown_virtual_host_is_refused() {
    let mut peer = broker().socket();
    let handshake = Handshake::default();
    peer.log_in(&handshake);
    peer.tune(&handshake);
    let vhost = unique("nope");
    peer.send(0, &Method::ConnectionOpen { vhost: &vhost });
    let text = format!("NOT_ALLOWED - vhost {vhost} not found");
    peer.expect_connection_close(530, &text, (10, 40));
}

#[test]
fn handshake_methods_out_of_order_are_refused() {
    let mut peer = broker().socket();
    peer.start();
    peer.send(0, &Method::ConnectionOpen { vhost: "/" });
    let close = peer.connection_closed();
    assert_eq!((close.reply_code, close.class_id, close.method_id), (504, 10, 40));
}

#[test]
fn client_can_disconnect_during_the_handshake() {
    let mut peer = broker().socket();
    peer.log_in(&Handshake::default());
    peer.proposal();
    peer.send(0, &Method::ConnectionClose { reply_code: 200, reply_text: "", class_id: 0, method_id: 0 });
    expect_method!(peer, 0, Method::ConnectionCloseOk {});
    peer.expect_end();
}

#[test]
fn client_properties_are_optional() {
    let handshake = Handshake { properties: FieldTable::default(), ..Handshake::default() };
    broker().peer_with(&handshake).close();
}

#[test]
fn handshake_can_be_sent_in_one_write() {
    use posthouse_amqp::method::write_method;
    let handshake = Handshake::default();
    let start_ok = Method::ConnectionStartOk {
        client_properties: handshake.properties.clone(),
        mechanism: "PLAIN",
        response: &handshake.response,
        locale: "en_US",
    };
    let mut bytes = AMQP_0_9_1.to_vec();
    write_method(&mut bytes, 0, &start_ok);
    write_method(&mut bytes, 0, &Method::ConnectionTuneOk { channel_max: 10, frame_max: 8192, heartbeat: 0 });
    write_method(&mut bytes, 0, &Method::ConnectionOpen { vhost: "/" });
    write_method(&mut bytes, 3, &Method::ChannelOpen {});
    let mut peer = broker().socket();
    peer.send_bytes(&bytes);
    expect_method!(peer, 0, Method::ConnectionStart { .. });
    expect_method!(peer, 0, Method::ConnectionTune { .. });
    expect_method!(peer, 0, Method::ConnectionOpenOk {});
    expect_method!(peer, 3, Method::ChannelOpenOk {});
}

#[test]
fn update_secret_accepts_any_secret_and_rechecks_permissions() {
    let broker = Broker::start(Options::log());
    broker.ctl(&["add_user", "app", "pw"]);
    broker.ctl(&["set_permissions", "app", ".*", ".*", ".*"]);
    let mut peer = broker.peer_with(&Handshake::plain("app", "pw"));
    let update = Method::ConnectionUpdateSecret { new_secret: b"anything", reason: "rotated" };
    for queue in ["kept", "lost"] {
        peer.declare(1, &Queue::named(queue));
        peer.consume(1, &Consume { consumer_tag: queue, ..Consume::from(queue) });
    }
    broker.ctl(&["set_permissions", "app", ".*", ".*", "^kept$"]);
    peer.send(0, &update);
    expect_method!(peer, 1, Method::BasicCancel { consumer_tag: "lost", nowait: true });
    expect_method!(peer, 0, Method::ConnectionUpdateSecretOk {});
    assert_eq!((peer.counts(1, "kept").1, peer.counts(1, "lost").1), (1, 0));
    broker.ctl(&["clear_permissions", "app"]);
    peer.send(0, &update);
    let text = "NOT_ALLOWED - access to vhost '/' refused for user 'app'";
    peer.expect_connection_close(530, text, (10, 70));
}
