//! Logins, client ids, flow control, and what is refused.

use std::io::Write;

use posthouse_testkit::openwire::*;
use posthouse_testkit::{Broker, Options, tcp};

use super::{guest, named, queue, ready, start, topic};
use crate::management::eventually;

fn refused_login(broker: &Broker, user: &str, password: &str, client_id: Option<&str>) -> String {
    let mut peer = OpenWirePeer::connect(broker.openwire_address());
    peer.negotiate(Version::NEWEST, 0);
    peer.refused(peer.connection_info(user, password, client_id))
}

#[test]
fn wrong_password_is_a_security_exception() {
    let refusal = refused_login(&start(), "guest", "wrong", None);
    assert_eq!(refusal, "java.lang.SecurityException: User name [guest] or password is invalid.");
}

#[test]
fn client_id_is_taken_until_its_connection_is_closed() {
    let broker = start();
    let first = named(&broker, "billing");
    let refusal = refused_login(&broker, "guest", "guest", Some("billing"));
    assert_eq!(refusal, "javax.jms.InvalidClientIDException: the client id 'billing' is in use");
    first.close();
    named(&broker, "billing");
}

#[test]
fn virtual_host_may_precede_the_user() {
    let broker = start();
    broker.ctl(&["add_vhost", "shop"]);
    broker.ctl(&["set_permissions", "-p", "shop", "guest", ".*", ".*", ".*"]);
    let mut peer = OpenWirePeer::connect(broker.openwire_address()).log_in("shop:guest", "guest", None);
    peer.publish(queue("orders"), "m");
    assert!(broker.ctl(&["list_queues", "-p", "shop", "name"]).contains("orders"));
    assert!(!broker.ctl(&["list_queues", "name"]).contains("orders"));
}

#[test]
fn keep_alives_are_answered_before_the_login_and_sent_after_it() {
    let broker = start();
    let mut peer = OpenWirePeer::connect(broker.openwire_address());
    peer.negotiate(Version::OLDEST, 3000);
    let is_keep_alive = |command: &Command<'_>| (*command == Command::KeepAlive).then_some(());
    peer.request(Command::KeepAlive);
    peer.first("a keep-alive", is_keep_alive);
    let mut peer = peer.log_in("guest", "guest", None);
    peer.first("a keep-alive", is_keep_alive);
    // The peer sends none itself.
    peer.until_end();
}

#[test]
fn connection_is_listed_and_counted_under_its_protocol() {
    let broker = Broker::start(Options::memory().openwire().http());
    let _peer = named(&broker, "billing");
    let listed = broker.ctl(&["list_connections", "protocol", "client_properties"]);
    assert!(listed.contains("OpenWire") && listed.contains("billing"), "{listed}");
    let (_, overview) = broker.http().ask("GET", "overview");
    assert!(overview["listeners"].to_string().contains(r#""protocol":"openwire""#), "{overview}");
}

#[test]
fn features_that_the_broker_lacks_are_refused_by_name() {
    let broker = start();
    let mut peer = guest(&broker);
    let xa = Some(TransactionId::Xa(XaTransactionId::default()));
    let begin = TransactionInfo { transaction_id: xa, ..peer.transaction(1, TransactionStep::Begin) };
    assert_eq!(peer.refused(begin), "javax.jms.JMSException: XA transactions are not supported");
    let blob = Message { kind: MessageKind::Blob, ..peer.text(queue("files"), "") };
    assert!(peer.refused(blob).contains("BlobMessage is not supported"));
    let advisories = peer.consumer(1, topic("ActiveMQ.Advisory.Connection"));
    assert!(peer.refused(advisories).contains("advisory topics are not supported"));
    assert!(peer.refused(peer.consumer(1, queue("jobs.>"))).contains("wildcards in the names of queues"));
    peer.publish(queue("files"), "the connection goes on");

    let mut bridge = OpenWirePeer::connect(broker.openwire_address());
    bridge.negotiate(Version::NEWEST, 0);
    bridge.send(BrokerInfo::default());
    assert_eq!(bridge.error(), "javax.jms.JMSException: networks of brokers are not supported");
}

#[test]
fn malformed_or_oversized_frame_ends_only_its_connection() {
    let broker = start();
    let mut other = guest(&broker);
    let frames: [(&[u8], &str); 3] = [
        (b"\x7f\xff\xff\xff", "expected a frame of 1 to"),
        (b"\0\0\0\x06\xfe\0\0\0\x01\0", "expected a command, got the code 254"),
        (b"\0\0\0\x02\x05\0", "a field needs 4 bytes"),
    ];
    for (frame, expected) in frames {
        let mut peer = guest(&broker);
        peer.send_bytes(frame);
        let error = peer.error();
        assert!(error.contains(expected), "{error}");
        peer.until_end();
    }
    other.publish(queue("orders"), "m");
}

#[test]
fn client_on_the_port_of_another_protocol_gets_a_hint_in_the_log() {
    let broker = Broker::start(Options::memory().http().standalone("it reads one node's log"));
    let ports =
        [(broker.address(), "AMQP"), (broker.mqtt_address(), "MQTT"), (broker.http_address(), "HTTP")];
    let mut hello = Vec::new();
    Frame::new(WireFormatInfo::of_broker(1 << 20, "1")).encode(Version::NEWEST, &mut hello);
    for (address, protocol) in ports {
        let mut socket = tcp(address);
        socket.write_all(&hello).unwrap();
        let hint = format!("an OpenWire client is on a port for {protocol}");
        eventually(|| broker.log().contains(&hint).then_some(()));
    }
    assert!(broker.log().contains("--openwire"));
}

#[test]
fn producer_gets_its_window_back_also_for_a_refused_message() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.call(ProducerInfo { producer_id: peer.producer_id(1), destination: None, window_size: 4096 });
    for name in ["orders", "jobs.*"] {
        let message = peer.text(queue(name), "m");
        let expected = ProducerAck { producer_id: peer.producer_id(1), size: message.size() };
        peer.send(message);
        let ack = peer.first("a ProducerAck", |it| {
            if let Command::ProducerAck(it) = it { Some(it.clone()) } else { None }
        });
        assert_eq!(ack, expected);
    }
    assert!(peer.error().contains("wildcards"));
}

#[test]
fn full_queue_refuses_a_message_with_an_exception() {
    let broker = start();
    broker.ctl(&["set_policy", "short", "^orders$", r#"{"max-length-bytes": 4}"#]);
    let mut peer = guest(&broker);
    peer.publish(queue("orders"), "kept");
    for is_awaited in [true, false] {
        let message = peer.text(queue("orders"), "refused");
        let error = if is_awaited {
            peer.refused(message)
        } else {
            peer.send(message);
            peer.error()
        };
        assert!(error.starts_with("javax.jms.ResourceAllocationException: a queue is full"), "{error}");
    }
    assert_eq!(ready(&broker, "orders"), ["kept"]);
}

#[test]
fn confirmed_messages_survive_a_crash() {
    let mut broker = Broker::start(Options::log().openwire());
    guest(&broker).publish(queue("orders"), "kept");
    broker.kill();
    broker.start_again();
    assert_eq!(ready(&broker, "orders"), ["kept"]);
}
