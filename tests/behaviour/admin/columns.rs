//! The list commands have every column of RabbitMQ 4.3.

use posthouse_amqp10::composites::Text;
use posthouse_amqp10::composites::performatives::Open;
use posthouse_mqtt::packet::{Connect, Kind, Qos, Version, Will};
use posthouse_mqtt::property::Properties;
use posthouse_testkit::mqtt::{MqttPeer, connect};
use posthouse_testkit::{Amqp10Peer, Broker, Consume, Options, Publish, Queue, StompPeer, table, text};
use serde_json::{Value, json};

use crate::management::eventually;

const OF_SOCKETS: &str =
    "host,port,peer_host,peer_port,protocol,ssl,ssl_protocol,ssl_key_exchange,ssl_cipher,ssl_hash";
const OF_TRAFFIC: &str = "recv_oct,recv_cnt,send_oct,send_cnt,send_pend";

fn rows(broker: &Broker, words: &[&str]) -> Value {
    serde_json::from_str(&broker.ctl(&[words, &["--formatter", "json"]].concat())).unwrap()
}

#[track_caller]
fn assert_has(row: &Value, expected: &Value) {
    for (column, value) in expected.as_object().unwrap() {
        assert_eq!(&row[column], value, "{column} in {row}");
    }
}

#[test]
fn connections_show_their_terms_and_traffic() {
    let broker = Broker::start(Options::memory());
    let open = Open {
        container_id: Text("shop"),
        max_frame_size: Some(8192),
        channel_max: Some(6),
        ..Open::default()
    };
    let _peer = Amqp10Peer::open(broker.address(), "guest", &open).unwrap();
    let columns = "pid,name,peer_cert_subject,peer_cert_issuer,peer_cert_serial_number,peer_cert_validity,state,\
        channels,auth_mechanism,user,vhost,container_id,timeout,frame_max,channel_max,client_properties,connected_at";
    let row = &rows(&broker, &["list_connections", OF_SOCKETS, OF_TRAFFIC, columns])[0];
    assert_has(row, &json!({"auth_mechanism": "PLAIN", "container_id": "shop", "ssl": false}));
    assert_has(row, &json!({"frame_max": 8192, "channel_max": 7, "send_pend": 0}));
    assert!(row["send_oct"].as_u64() > row["send_cnt"].as_u64(), "{row}");
}

#[test]
fn client_that_does_not_read_has_pending_bytes() {
    let broker = Broker::start(Options::memory().standalone("a relay has buffers of its own"));
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    peer.consume(1, &Consume::no_ack("q"));
    peer.publish_with(1, &Publish { body: &vec![0; 15 << 20], ..Publish::to("", "q") });
    eventually(|| {
        rows(&broker, &["list_connections", "send_pend"])[0]["send_pend"].as_u64().filter(|n| *n > 0)
    });
}

#[test]
fn connections_of_mqtt_and_stomp_show_their_sessions() {
    let broker = Broker::start(Options::memory().stomp());
    // A Receive Maximum of 5, and a user property.
    let properties = Properties::parse(b"\x21\0\x05\x26\0\x01k\0\x01v", Kind::Connect).unwrap();
    let will = Will {
        topic: "gone",
        payload: b"",
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: Properties::default(),
    };
    let hello = Connect { will: Some(will), properties, ..connect("lamp", Version::V5, true) };
    let _peers = (MqttPeer::open(broker.mqtt_address(), &hello), StompPeer::guest(broker.stomp_address()));
    let columns = "pid,vhost,user,client_id,conn_name,user_property,connection_state,ssl_login_name,clean_sess,\
        will_msg,retainer_pid,exchange,prefetch,messages_unconfirmed,messages_unacknowledged";
    let row = &rows(&broker, &["list_mqtt_connections", OF_SOCKETS, OF_TRAFFIC, columns])[0];
    assert_has(row, &json!({"client_id": "lamp", "exchange": "amq.topic", "user_property": [["k", "v"]]}));
    assert_has(row, &json!({"prefetch": 5, "will_msg": {"topic": "gone", "qos": 1, "retain": false}}));
    let columns = "conn_name,connection,connection_state,session_id,channel,version,implicit_connect,auth_login,\
        auth_mechanism,peer_addr,channels,channel_max,frame_max,client_properties";
    let row = &rows(&broker, &["list_stomp_connections", OF_SOCKETS, columns])[0];
    assert_has(row, &json!({"version": "1.2", "auth_login": "guest", "connection_state": "running"}));
    assert!(row["session_id"].as_str().unwrap().starts_with("session-"), "{row}");
}

#[test]
fn queues_and_virtual_hosts_show_their_owners_and_nodes() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("a"));
    peer.declare_here(1, &Queue::exclusive("b"));
    peer.declare(1, &Queue { arguments: table([("x-queue-type", text("quorum"))]), ..Queue::durable("c") });
    (0..3).for_each(|_| peer.publish(1, "", "a", "job"));
    peer.await_counts(1, "a", (3, 0));
    peer.prefetch(1, 1, false);
    let tag = peer.consume(1, &Consume { exclusive: true, ..Consume::from("a") });
    peer.message(1);
    let columns = "node,pid,owner_pid,exclusive_consumer_pid,exclusive_consumer_tag,messages_ready_ram,\
        messages_unacknowledged_ram,disk_reads,disk_writes,leader,members,online";
    let queues = rows(&broker, &["list_queues", columns]);
    let channel = rows(&broker, &["list_consumers", "channel_pid"])[0]["channel_pid"].take();
    assert_has(&queues[0], &json!({"exclusive_consumer_tag": tag, "exclusive_consumer_pid": channel}));
    assert_has(&queues[0], &json!({"messages_ready_ram": 2, "messages_unacknowledged_ram": 1}));
    assert_eq!(channel, format!("{}.1", queues[1]["owner_pid"]));
    assert_ne!(queues[0]["pid"], queues[1]["pid"]);
    let node = &queues[2]["node"];
    assert_has(&queues[2], &json!({"leader": node, "online": queues[2]["members"]}));
    assert!(queues[2]["members"].as_array().unwrap().contains(node));

    broker.ctl(&["set_vhost_tags", "/", "shop"]);
    let vhost = &rows(&broker, &["list_vhosts", "cluster_state,metadata"])[0];
    assert_eq!(vhost["cluster_state"][node.as_str().unwrap()], "running");
    assert_eq!(vhost["metadata"]["tags"], json!(["shop"]));
}
