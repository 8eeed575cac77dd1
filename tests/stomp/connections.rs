//! Logins, virtual hosts, heartbeats and bad input.

use posthouse_testkit::{Broker, Options, StompPeer};

use super::{guest, start};

#[test]
fn host_is_a_virtual_host_or_a_name_of_the_broker() {
    let broker = Broker::start(Options::memory().stomp().set("POSTHOUSE__STOMP__HOST_NAMES", "mq.example"));
    broker.ctl(&["add_vhost", "localhost"]);
    broker.ctl(&["set_permissions", "-p", "localhost", "guest", ".*", ".*", ".*"]);
    for host in ["/", "127.0.0.1", "MQ.example", "localhost"] {
        StompPeer::log_in(broker.stomp_address(), &[("host", host)]).call("SEND destination:q", host);
    }
    assert_eq!(broker.peer().drain(1, "q"), ["/", "127.0.0.1", "MQ.example"]);
    for (headers, expected) in [
        ("host:mistyped", "stomp.host_names"),
        ("login:guest passcode:wrong", "Access refused for user 'guest'"),
        ("login:nobody passcode:guest", "Access refused for user 'nobody'"),
        ("login:guest", "Access refused"),
    ] {
        let mut peer = StompPeer::connect(broker.stomp_address());
        peer.send(&format!("CONNECT {headers}"), "");
        let error = peer.answer().unwrap();
        assert!(
            error.header("message") == "Bad CONNECT" && error.text().contains(expected),
            "{}",
            error.text()
        );
    }
}

#[test]
fn each_direction_has_heartbeats_only_if_it_was_asked_for() {
    let broker = start();
    let mut listener = StompPeer::log_in(broker.stomp_address(), &[("heart-beat", "0,1000")]);
    let mut silent = StompPeer::log_in(broker.stomp_address(), &[("heart-beat", "1000,0")]);
    assert_eq!(silent.line(), None);
    // It has been as silent, and has promised nothing.
    assert_eq!(listener.line().unwrap(), "");
    listener.disconnect();
}

#[test]
fn error_follows_the_receipts_of_earlier_frames_and_ends_only_its_connection() {
    let broker = Broker::start(Options::log().stomp().set("POSTHOUSE__AMQP__MAX_MESSAGE_SIZE", "1KiB"));
    let mut bystander = guest(&broker);
    let faults: [(&[u8], &str); 5] = [
        (b"SHOUT\n\n\0", "Bad command"),
        (b"SEND\ndestination:q\ncontent-length:1025\n\n", "Frame too large"),
        (b"SEND\ndestination:q\na:\\x\n\n\0", "Malformed frame"),
        (b"SEND\ndestination:/exchange/none\n\n\0", "not_found"),
        (b"ACK\nid:session-of-another@@1\n\n\0", "Invalid header"),
    ];
    for (fault, expected) in faults {
        let mut peer = guest(&broker);
        let before = StompPeer::encode("SEND destination:q persistent:true receipt:r", expected);
        peer.send_bytes(&[&before, fault].concat());
        assert_eq!(peer.answer().unwrap().command, "RECEIPT");
        assert_eq!((peer.answer().unwrap().header("message"), peer.answer()), (expected, None));
    }
    bystander.call("SUBSCRIBE id:s destination:q", "");
    assert_eq!(bystander.texts(5), faults.map(|(_, expected)| expected));
}

#[test]
fn user_without_permissions_changes_and_reads_nothing() {
    let broker = start();
    broker.ctl(&["add_user", "ann", "pw"]);
    let own = "^(ann|stomp-subscription-|amq.topic)";
    broker.ctl(&["set_permissions", "ann", own, own, own]);
    broker.ctl(&["set_topic_permissions", "ann", "amq.topic", "^ann", "^ann"]);
    guest(&broker).call("SEND destination:/queue/secret", "kept");
    let ann = || StompPeer::log_in(broker.stomp_address(), &[("login", "ann"), ("passcode", "pw")]);
    for head in [
        "SEND destination:/queue/new",
        "SEND destination:/queue/secret",
        "SEND destination:/topic/other",
        "SEND destination:/topic/ann reply-to:/temp-queue/r",
        "SUBSCRIBE id:s destination:/queue/secret",
        "SUBSCRIBE id:s destination:/queue/secret browser:true",
        "SUBSCRIBE id:s destination:/topic/>",
        "SUBSCRIBE id:s destination:/topic/ann x-queue-name:secret",
        "SUBSCRIBE id:s destination:/exchange/amq.fanout",
        "SUBSCRIBE id:s destination:/queue/ann x-dead-letter-exchange:amq.direct",
    ] {
        assert_eq!(ann().refused(head, "").0, "access_refused", "{head}");
    }
    assert!(ann().refused("SEND destination:/topic/ann user-id:guest", "").1.contains("user_id property"));
    let mut peer = ann();
    peer.call("BEGIN transaction:t", "");
    assert_eq!(peer.refused("SEND destination:/topic/other transaction:t", "").0, "access_refused");
    assert_eq!(broker.ctl(&["list_queues", "-s", "name"]).trim(), "secret");
    assert_eq!(broker.peer().drain(1, "secret"), ["kept"]);
}
