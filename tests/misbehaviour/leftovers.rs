//! What clients leave behind is counted, and limits only their own virtual host.

use posthouse_mqtt::packet::{Connect, Kind, Login, Packet, PublishHead, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::stream::key;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldValue, Method, MqttPeer, Options, Peer, Properties, Publish, Queue,
    StompPeer, StreamPeer, table, text,
};

use crate::behaviour::stream_queues::many_publishers::publish;
use crate::management::eventually;
use crate::mqtt::qos::crashes::with_will;
use crate::mqtt::{client, expect};

/// Sets the lowest watermark, as a limit of all state.
pub(crate) fn small(options: Options) -> Options {
    options
        .http()
        .stomp()
        .streams()
        .set("POSTHOUSE__MEMORY__WATERMARK", "16MiB")
        .set("POSTHOUSE__LIMITS__STRICT", true)
}

fn start() -> Broker {
    Broker::start(small(Options::log()).standalone("tests/cluster/protocols/leftovers.rs has a cluster"))
}

/// Waits until a column of a kind in the virtual host `/` is as wanted on so many nodes.
#[track_caller]
fn await_usage(broker: &Broker, nodes: usize, [kind, column]: [&str; 2], is_wanted: impl Fn(u64) -> bool) {
    eventually(|| {
        let rows = broker.http().get("limits");
        let rows = rows.as_array()?.iter().filter(|row| row["vhost"] == "/" && row["kind"] == kind);
        let mut values: Vec<_> = rows.map(|row| row[column].as_u64().unwrap()).collect();
        values.resize(nodes, 0);
        values.into_iter().all(&is_wanted).then_some(())
    });
}

#[track_caller]
fn await_count(broker: &Broker, kind: &str, count: u64) {
    await_usage(broker, 1, [kind, "count"], |found| found == count);
}

fn declare_stream(peer: &mut Peer) {
    peer.declare(1, &Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("q") });
}

fn reader(name: &str) -> Consume<'static> {
    Consume { arguments: table([("x-stream-consumer-name", text(name))]), ..Consume::from("q") }
}

pub(crate) fn retain(peer: &mut MqttPeer, topic: &str, payload: &str) -> Reason {
    let head = PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
    peer.publish_with(head, payload.as_bytes(), |_| {});
    peer.acknowledged(Kind::PubAck, 1)
}

/// Uses one name of each kind, in the way that a returning client does.
pub(crate) fn use_known_names(broker: &Broker) {
    let mut peer = broker.peer();
    declare_stream(&mut peer);
    peer.bind(1, "q", "amq.direct", "known");
    peer.prefetch(1, 1, false);
    peer.consume(1, &reader("known"));
    peer.close();
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &connect("known", Version::V311, false));
    assert_eq!(device.subscribe("orders", Qos::AtLeastOnce), Reason::GRANTED_QOS_1);
    device.disconnect();
    assert_ne!(retain(&mut client(broker, Version::V5), "known", "on"), Reason::QUOTA_EXCEEDED);
}

/// Fills the memory of the virtual host `/` on so many nodes, with the histories of two exchanges.
pub(crate) fn fill_with_histories(broker: &Broker, nodes: usize) {
    let (mut peer, names) = (broker.peer(), ["first", "second"]);
    names.iter().for_each(|name| peer.declare_exchange(1, &Exchange::named(name, "x-recent-history")));
    names.iter().cycle().take(36).for_each(|name| peer.publish(1, name, "", &"x".repeat(500_000)));
    await_usage(broker, nodes, ["exchange_state", "bytes"], |bytes| bytes > 16 << 20);
}

/// Checks that each protocol refuses new names, mostly because of `cause`.
pub(crate) fn assert_new_names_are_refused(broker: &Broker, cause: &str) {
    let bind = Method::QueueBind {
        queue: "q",
        exchange: "amq.direct",
        routing_key: "new",
        nowait: false,
        arguments: table([]),
    };
    for method in [
        Queue::durable("new").method(),
        Exchange::named("new", "direct").method(),
        bind,
        reader("new").method(),
    ] {
        let mut peer = broker.peer();
        peer.prefetch(1, 1, false);
        peer.send(1, &method);
        let close = peer.channel_closed(1);
        assert!(
            close.reply_code == 406 && close.reply_text.contains(&format!("mostly by {cause}")),
            "{close:?}"
        );
    }
    let subscribe = "SUBSCRIBE destination:/topic/t id:new durable:true auto-delete:false";
    let refusal = StompPeer::guest(broker.stomp_address()).refused(subscribe, "");
    assert!(refusal.1.contains("no room for more queues"), "{refusal:?}");
    let mut streams = StreamPeer::log_in(broker.stream_address(), "guest", "guest");
    streams.send(key::STORE_OFFSET, |fields| _ = fields.string("new").string("q").u64(0));
    assert!(String::from_utf8_lossy(&streams.expect(key::CLOSE)).contains("no room"));
    let (mut delay, mut session) = Default::default();
    MqttPeer::new(
        broker.mqtt_address(),
        &Connect { will: None, ..with_will("new", &mut delay, &mut session, 0) },
    )
    .packet(|packet| {
        assert!(matches!(packet, Packet::ConnAck(ack) if ack.code == Reason::QUOTA_EXCEEDED.code()))
    });
    let mut passing = client(broker, Version::V5);
    assert_eq!(retain(&mut passing, "new", "on"), Reason::QUOTA_EXCEEDED);
    assert_eq!(passing.subscribe("known", Qos::AtMostOnce), Reason::SUCCESS);
    expect(&mut passing, "known", "on");
}

#[test]
fn abandoned_queues_refuse_only_new_names_of_their_virtual_host_also_after_a_restart() {
    let mut broker = start();
    use_known_names(&broker);
    broker.ctl(&["add_vhost", "other"]);
    broker.ctl(&["set_permissions", "-p", "other", "guest", ".*", ".*", ".*"]);
    // An import is not refused, like the data of an earlier release.
    let queue = |number| serde_json::json!({"name": format!("left-{number}"), "vhost": "/", "durable": true});
    let queues = serde_json::json!({"queues": Vec::from_iter((0..12_000).map(queue))});
    assert!(broker.http().send("POST", "definitions", &queues).0 < 300);
    broker.restart();
    await_usage(&broker, 1, ["definitions", "count"], |count| count > 12_000);
    assert_new_names_are_refused(&broker, "queues, exchanges and bindings");
    use_known_names(&broker);
    let (mut delay, mut session) = Default::default();
    let login = Login { user: Some("other:guest"), password: Some(b"guest") };
    let new = Connect { login, ..with_will("new", &mut delay, &mut session, 0) };
    assert_ne!(
        retain(&mut MqttPeer::open(broker.mqtt_address(), &new).0, "new", "on"),
        Reason::QUOTA_EXCEEDED
    );

    broker.ctl(&["set_policy", "unused", "^left-1..$", r#"{"expires":1}"#]);
    await_usage(&broker, 1, ["definitions", "count"], |count| count < 11_950);
    broker.peer().declare(1, &Queue::durable("new"));
}

#[test]
fn counts_return_to_zero_and_use_up_no_quota() {
    let broker = start();
    broker.ctl(&["set_vhost_limits", r#"{"max-stored-bytes":1000}"#]);
    let mut peer = broker.peer();
    peer.declare(1, &Queue::named("q"));
    peer.declare_exchange(1, &Exchange::named("e", "direct"));
    ["e", "amq.direct", "amq.topic", "e"].iter().for_each(|exchange| peer.bind(1, "q", exchange, "key"));
    peer.bind_with(1, "q", "e", "key", table([("a", text("b"))]));
    await_count(&broker, "definitions", 6);
    peer.select_confirms(1);
    peer.publish(1, "", "q", "leased");
    peer.confirmed_up_to(1, 1);
    let lease = broker.http().send("POST", "queues/%2F/q/leases", &serde_json::json!({})).1;
    await_count(&broker, "leases", 1);
    broker.http().ask("DELETE", &format!("leases/{}", lease["lease"].as_str().unwrap()));
    await_count(&broker, "leases", 0);
    peer.unbind(1, "q", "amq.direct", "key");
    broker.http().ask("DELETE", "exchanges/%2F/e");
    peer.delete(1, "q");
    await_usage(&broker, 1, ["definitions", "bytes"], |bytes| bytes == 0);
    for (payload, count) in [("on", 1), ("", 0)] {
        retain(&mut client(&broker, Version::V5), "lamp", payload);
        await_count(&broker, "retained_topics", count);
    }
}

#[test]
fn delayed_will_is_counted_and_loses_its_delay_without_room() {
    let broker = start();
    let (mut delay, mut session) = Default::default();
    let commuter = Connect { clean: false, ..with_will("commuter", &mut delay, &mut session, 500) };
    drop(MqttPeer::open(broker.mqtt_address(), &commuter));
    await_count(&broker, "delayed_wills", 1);
    let back = MqttPeer::open(broker.mqtt_address(), &commuter);
    await_count(&broker, "delayed_wills", 0);
    fill_with_histories(&broker, 1);
    let mut watcher = client(&broker, Version::V5);
    watcher.subscribe("gone", Qos::AtMostOnce);
    drop(back);
    expect(&mut watcher, "gone", "commuter");
}

#[test]
fn expired_deduplication_values_go_without_another_message() {
    let broker = start();
    let (mut peer, size) = (broker.peer(), || ("x-cache-size", FieldValue::I32(100)));
    let arguments = table([("x-message-deduplication", FieldValue::Bool(true)), size()]);
    peer.declare(1, &Queue { arguments, ..Queue::named("q") });
    peer.declare_exchange(
        1,
        &Exchange { arguments: table([size()]), ..Exchange::named("e", "x-message-deduplication") },
    );
    peer.bind(1, "q", "e", "");
    for (value, ttl_ms) in [("brief", 500), ("lasting", 1_000_000)] {
        let headers =
            Some(table([("x-deduplication-header", text(value)), ("x-cache-ttl", FieldValue::I32(ttl_ms))]));
        let properties = Properties { headers, ..Properties::default() };
        peer.publish_with(1, &Publish { properties, ..Publish::to("e", "") });
    }
    peer.await_counts(1, "q", (2, 0));
    await_count(&broker, "deduplication_values", 1);
    await_count(&broker, "exchange_state", 1);
}

/// Just more names than a stream keeps in half of the watermark.
const PUBLISHERS: u32 = 42_000;

/// Lets so many publishers use the stream `q` that it forgets the first ones.
pub(crate) fn crowd_a_stream(broker: &Broker, nodes: usize) {
    let mut peer = broker.peer();
    declare_stream(&mut peer);
    (0..PUBLISHERS).step_by(6_000).for_each(|first| publish(&mut peer, first..first + 6_000));
    await_usage(broker, nodes, ["publisher_names", "count"], |count| (36_700..36_850).contains(&count));
    eventually(|| (broker.ctl(&["list_queues", "publishers_forgotten"]) != "0\n").then_some(()));
}

/// Checks that the stream of [`crowd_a_stream`] knows its last publisher, and not the `returning` one. All publishers
/// before that one have returned already.
pub(crate) fn assert_only_idle_publishers_are_forgotten(broker: &Broker, returning: u32) {
    let mut peer = broker.peer();
    publish(&mut peer, PUBLISHERS - 2..PUBLISHERS);
    publish(&mut peer, 0..returning + 1);
    peer.await_counts(1, "q", (PUBLISHERS + returning + 1, 0));
}

#[test]
fn publishers_that_a_stream_has_forgotten_stay_so_after_a_crash_and_with_more_memory() {
    let mut broker = start();
    crowd_a_stream(&broker, 1);
    assert_only_idle_publishers_are_forgotten(&broker, 0);
    broker.kill();
    broker.start_again_with(Options::log());
    assert_only_idle_publishers_are_forgotten(&broker, 1);
    broker.restart();
    assert_only_idle_publishers_are_forgotten(&broker, 2);
}

#[test]
fn queue_forgets_its_longest_idle_publishers_for_lack_of_memory() {
    let broker = start();
    let (mut peer, arguments) =
        (broker.peer(), table([("x-publisher-deduplication", FieldValue::Bool(true))]));
    peer.declare(1, &Queue { arguments, ..Queue::named("q") });
    (0..60_000).step_by(500).for_each(|first| publish(&mut peer, first..first + 500));
    await_usage(&broker, 1, ["publisher_names", "forgotten"], |forgotten| forgotten > 0);
    publish(&mut peer, 59_998..60_000);
    publish(&mut peer, 0..1);
    assert_eq!(peer.counts(1, "q"), (60_001, 0));
}

#[test]
fn links_are_counted_when_they_are_set_changed_restored_and_cleared() {
    let mut broker = start();
    for (name, vhost) in [("a", "short"), ("b", "short"), ("a", "much-longer")] {
        broker.ctl(&[
            "set_parameter",
            "federation-upstream",
            name,
            &format!(r#"{{"uri":"amqp:///{vhost}"}}"#),
        ]);
    }
    await_count(&broker, "links", 2);
    broker.restart();
    await_count(&broker, "links", 2);
    for name in ["a", "b"] {
        broker.ctl(&["clear_parameter", "federation-upstream", name]);
    }
    await_usage(&broker, 1, ["links", "bytes"], |bytes| bytes == 0);
}
