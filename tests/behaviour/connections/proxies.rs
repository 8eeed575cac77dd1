//! Clients behind a proxy that speaks the PROXY protocol.

use posthouse_testkit::{Broker, Handshake, HttpClient, Method, Options, Peer};

/// Connects as a proxy does that has a client at this address.
fn behind_proxy(broker: &Broker, client: &str) -> Peer {
    let mut peer = broker.socket();
    peer.send_bytes(format!("PROXY TCP4 {client} 192.0.2.1 40000 5672\r\n").as_bytes());
    peer
}

#[test]
fn client_behind_a_proxy_is_the_one_that_it_names() {
    let options = Options::log().set("POSTHOUSE__AMQP__PROXY_PROTOCOL", true);
    let mut broker = Broker::start(options);
    let handshake = Handshake::default();
    let mut near = behind_proxy(&broker, "127.0.0.9");
    near.log_in(&handshake);
    near.tune(&handshake);
    near.send(0, &Method::ConnectionOpen { vhost: "/" });
    near.method(0);
    assert_eq!(broker.ctl(&["list_connections", "name"]), "127.0.0.9:40000 -> 192.0.2.1:5672\n");
    // Guest may log in from this machine only, and the proxy is here.
    let mut far = behind_proxy(&broker, "203.0.113.7");
    far.log_in(&handshake);
    assert_eq!(far.connection_closed().reply_code, 403);
    // A connection without a header is refused.
    let mut direct = broker.socket();
    direct.send_bytes(b"AMQP\0\0\x09\x01");
    direct.expect_end();
    drop((near, far));
    broker.stop();
}

#[test]
fn http_api_trusts_its_proxy_only_when_told_to() {
    let broker = Broker::start(Options::memory().http().set("POSTHOUSE__HTTP__PROXY_PROTOCOL", true));
    let asked = |client: &str| {
        let header = format!("PROXY TCP4 {client} 192.0.2.1 40000 15672\r\n");
        HttpClient::new(broker.http_address(), "guest", "guest").behind(&header).ask("GET", "whoami").0
    };
    assert_eq!((asked("127.0.0.9"), asked("203.0.113.7")), (200, 401));
}
