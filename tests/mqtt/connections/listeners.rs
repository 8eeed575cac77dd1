//! How clients reach the broker: through a proxy, a Unix socket, or the port of a virtual host.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use posthouse_mqtt::packet::{Connect, Login, Qos, Version, write_connect};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options, TIMEOUT, free_address};

use crate::mqtt::{client, expect};

/// Sends a preface and guest's CONNECT. Returns the code of the CONNACK; none if the connection is closed instead.
fn log_in(socket: &mut (impl Read + Write), preface: &str) -> Option<u8> {
    let (mut out, mut answer) = (Vec::from(preface), [0; 4]);
    write_connect(&mut out, &connect("device", Version::V311, true));
    socket.write_all(&out).unwrap();
    socket.read_exact(&mut answer).ok().map(|()| answer[3])
}

#[test]
fn client_behind_a_proxy_has_the_address_that_the_proxy_names() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__PROXY_PROTOCOL", true));
    let socket = || {
        let socket = TcpStream::connect(broker.mqtt_address()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket
    };
    let header = |client: &str| format!("PROXY TCP4 {client} 192.0.2.1 40000 1883\r\n");
    let mut near = socket();
    assert_eq!(log_in(&mut near, &header("127.0.0.9")), Some(0));
    assert_eq!(broker.ctl(&["list_connections", "name"]), "127.0.0.9:40000 -> 192.0.2.1:1883\n");
    // Guest may log in from this machine only.
    assert!(matches!(log_in(&mut socket(), &header("203.0.113.7")), Some(4 | 5)));
    assert_eq!(log_in(&mut socket(), ""), None, "the header is required");
}

#[test]
fn client_of_a_unix_socket_publishes_to_clients_of_tcp() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("mqtt");
    let broker = Broker::start(Options::memory().listen("--mqtt", format!("unix:{}", path.display())));
    let mut subscriber = client(&broker, Version::V5);
    subscriber.subscribe("t", Qos::AtMostOnce);
    let mut socket = UnixStream::connect(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(log_in(&mut socket, ""), Some(0));
    socket.write_all(b"\x30\x08\x00\x01tlocal").unwrap();
    expect(&mut subscriber, "t", "local");
}

#[test]
fn port_chooses_the_virtual_host() {
    let second = free_address();
    let broker = Broker::start(Options::memory().listen("--mqtt", &second));
    let second: std::net::SocketAddr = second.parse().unwrap();
    broker.ctl(&["add_vhost", "factory"]);
    broker.ctl(&["set_permissions", "-p", "factory", "guest", ".*", ".*", ".*"]);
    let map = format!(r#"{{"{}": "factory"}}"#, second.port());
    broker.ctl(&["set_global_parameter", "mqtt_port_to_vhost_mapping", &map]);
    let _clients = [(broker.mqtt_address(), "office"), (second, "machine")].map(|(address, id)| {
        let (mut peer, _) = MqttPeer::open(address, &connect(id, Version::V5, true));
        peer.subscribe("t", Qos::AtMostOnce);
        peer
    });
    assert_eq!(broker.ctl(&["list_queues", "name"]), "mqtt-subscription-officeqos0\n");
    assert_eq!(broker.ctl(&["list_queues", "-p", "factory", "name"]), "mqtt-subscription-machineqos0\n");
}

#[test]
fn port_of_a_proxy_chooses_the_virtual_host_before_the_listeners() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__PROXY_PROTOCOL", true));
    broker.ctl(&["add_vhost", "factory"]);
    broker.ctl(&["set_permissions", "-p", "factory", "guest", ".*", ".*", ".*"]);
    broker.ctl(&["set_global_parameter", "mqtt_port_to_vhost_mapping", r#"{"1884": "factory"}"#]);
    let mut socket = TcpStream::connect(broker.mqtt_address()).unwrap();
    assert_eq!(log_in(&mut socket, "PROXY TCP6 ::ffff:127.0.0.9 ::ffff:192.0.2.1 40000 1884\r\n"), Some(0));
    assert_eq!(
        broker.ctl(&["list_connections", "name", "vhost"]),
        "127.0.0.9:40000 -> 192.0.2.1:1884\tfactory\n"
    );
}

#[test]
fn user_name_may_be_empty_or_have_colons() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__IGNORE_COLONS_IN_USERNAME", true));
    broker.ctl(&["add_user", "00:1b:44", "pw"]);
    broker.ctl(&["set_permissions", "00:1b:44", ".*", ".*", ".*"]);
    let _clients = [("00:1b:44", "pw"), ("", "")].map(|(user, password)| {
        let login = Login { user: Some(user), password: Some(password.as_bytes()) };
        MqttPeer::open(broker.mqtt_address(), &Connect { login, ..connect("", Version::V311, true) })
    });
    let mut users: Vec<_> = broker.ctl(&["list_connections", "user"]).lines().map(str::to_owned).collect();
    users.sort();
    assert_eq!(users, ["00:1b:44", "guest"]);
}
