//! A partition keeps its number, and only a user who may configure its super stream changes what it is.

use posthouse_testkit::http::HttpClient;
use posthouse_testkit::{
    Broker, Exchange, FieldTable, FieldValue, Handshake, Method, Options, Peer, Queue, table, text,
};
use serde_json::{Value, json};

use crate::management::eventually;

fn order(order: i64) -> FieldTable {
    table([("x-stream-partition-order", FieldValue::I64(order))])
}

fn declare(peer: &mut Peer, stream: &str) {
    peer.declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable(stream) },
    );
}

fn bind(queue: &str, at: i64) -> Method<'_> {
    Method::QueueBind { queue, exchange: "t", routing_key: queue, nowait: false, arguments: order(at) }
}

fn unbind(queue: &str, at: i64) -> Method<'_> {
    Method::QueueUnbind { queue, exchange: "t", routing_key: queue, arguments: order(at) }
}

/// Starts a broker with the super stream `t`, whose orders are not its partitions' numbers.
fn start(kind: &str) -> (Broker, Peer) {
    let broker = Broker::start(Options::log().http());
    let (mut peer, arguments) = (broker.peer(), table([("x-super-stream", FieldValue::Bool(true))]));
    peer.declare_exchange(1, &Exchange { durable: true, arguments, ..Exchange::named("t", kind) });
    for (stream, at) in [("c", 30), ("a", 10), ("b", 20)] {
        declare(&mut peer, stream);
        peer.bind_with(1, stream, "t", stream, order(at));
    }
    (broker, peer)
}

/// Returns the number and the stream of each partition.
fn partitions(broker: &Broker) -> Vec<String> {
    let topic = broker.http().get("topics/%2F/t");
    let show = |row: &Value| format!("{}{}", row["partition"], row["stream"].as_str().unwrap());
    topic["partitions"].as_array().unwrap().iter().map(show).collect()
}

fn binding_path(api: &HttpClient, to: &str, key: &str) -> String {
    let path = format!("bindings/%2F/e/t/{to}");
    let all = api.get(&path);
    let binding = all.as_array().unwrap().iter().find(|it| it["routing_key"] == key).unwrap();
    format!("{path}/{}", binding["properties_key"].as_str().unwrap())
}

#[test]
fn partitions_keep_their_numbers_when_others_go_and_come() {
    let (mut broker, mut peer) = start("direct");
    peer.delete(1, "a");
    assert_eq!(partitions(&broker), ["1b", "2c"]);
    peer.send(1, &unbind("b", 20));
    assert_eq!(peer.method(1).get(), Method::QueueUnbindOk {});
    broker.kill();
    broker.start_again();
    assert_eq!(partitions(&broker), ["2c"]);
    let definitions = broker.http().get("definitions/%2F");
    broker.ctl(&["delete_super_stream", "t"]);
    assert!(broker.http().send("POST", "definitions/%2F", &definitions).0 < 300);
    assert_eq!(partitions(&broker), ["2c"]);
    let mut peer = broker.peer();
    declare(&mut peer, "new");
    let taken = "PRECONDITION_FAILED - invalid arg 'x-stream-partition-order' for exchange 't' in vhost '/': \
                 \"expected a free order, got 30, which stream 'c' has\"";
    peer.refused(1, &bind("new", 30), 406, taken);
    peer.bind_with(1, "new", "t", "new", order(20));
    assert_eq!(partitions(&broker), ["1new", "2c"]);
    for stream in ["new", "c"] {
        peer.delete(1, stream);
    }
    let delete = Method::ExchangeDelete { exchange: "t", if_unused: true, nowait: false };
    peer.send(1, &delete);
    assert_eq!(peer.method(1).get(), Method::ExchangeDeleteOk {});
}

#[test]
fn offsets_of_a_number_rise_with_each_stream_that_takes_it() {
    const GENERATION: i64 = 100_000_000_000_000;
    let (broker, mut peer) = start("direct");
    let api = broker.http();
    let expect = |generations: &[i64]| {
        let firsts = || -> Option<Vec<i64>> {
            let topic = api.get("topics/%2F/t");
            topic["partitions"].as_array()?.iter().map(|row| row["first_offset"].as_i64()).collect()
        };
        assert_eq!(eventually(firsts), generations.iter().map(|it| it * GENERATION).collect::<Vec<_>>());
    };
    // The highest number leaves no vacancy.
    peer.send(1, &unbind("c", 30));
    assert_eq!(peer.method(1).get(), Method::QueueUnbindOk {});
    let initial = ("x-stream-initial-offset", FieldValue::I64(5 * GENERATION));
    let arguments = table([("x-queue-type", text("stream")), initial]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("far") });
    peer.bind_with(1, "far", "t", "far", order(40));
    expect(&[0, 0, 6]);
    peer.delete(1, "far");
    peer.bind_with(1, "c", "t", "c", order(40));
    expect(&[0, 0, 7]);
    peer.delete(1, "a");
    assert_eq!(api.ask("DELETE", &binding_path(&api, "e/t", "a")).0, 204);
    expect(&[1, 1]);
    // Nor does the only partition.
    for stream in ["c", "b"] {
        peer.delete(1, stream);
    }
    declare(&mut peer, "new");
    peer.bind_with(1, "new", "t", "new", order(50));
    expect(&[2]);
    assert_eq!(partitions(&broker), ["0new"]);
    assert_eq!(api.get("bindings/%2F/e/t/e/t").as_array().unwrap().len(), 3, "one for each number");
}

#[test]
fn no_binding_and_no_earlier_export_renumbers_a_partition_in_use() {
    let (broker, mut peer) = start("direct");
    let api = broker.http();
    peer.select_confirms(1);
    peer.publish(1, "t", "b", "");
    peer.confirmed_up_to(1, 1);
    let with_stream = api.get("definitions/%2F");
    peer.delete(1, "a");
    let with_vacancy = api.get("definitions/%2F");
    declare(&mut peer, "new");
    peer.bind_with(1, "new", "t", "new", order(10));
    peer.bind_with(1, "b", "t", "b", table([("x-stream-partition-order", FieldValue::I32(20))]));
    for definitions in [with_vacancy, with_stream] {
        assert!(api.send("POST", "definitions/%2F", &definitions).0 < 300);
        assert_eq!(partitions(&broker), ["0new", "1b", "2c"]);
    }
    let refused = "PRECONDITION_FAILED - invalid arg 'x-stream-partition-order' for exchange 't' in vhost '/': \
                   \"expected an order above 20, so that stream 'b' keeps its number, got 15\"";
    peer.refused(1, &bind("a", 15), 406, refused);
}

#[test]
fn vacancy_takes_no_share_of_the_messages() {
    let (_broker, mut peer) = start("x-modulus-hash");
    peer.delete(1, "a");
    peer.select_confirms(1);
    (0..30).for_each(|key| peer.publish(1, "t", &key.to_string(), ""));
    peer.confirmed_up_to(1, 30);
    assert_eq!(peer.counts(1, "b").0 + peer.counts(1, "c").0, 30);
}

#[test]
fn partitions_change_only_with_the_permission_to_configure() {
    let (broker, mut owner) = start("direct");
    broker.ctl(&["add_user", "ann", "pw"]);
    broker.ctl(&["set_user_tags", "ann", "management"]);
    broker.ctl(&["set_permissions", "ann", "^own$", ".*", ".*"]);
    let mut peer = broker.peer_with(&Handshake::plain("ann", "pw"));
    declare(&mut peer, "own");
    let refused = "ACCESS_REFUSED - configure access to exchange 't' in vhost '/' refused for user 'ann'";
    peer.refused(1, &bind("own", 0), 403, refused);
    peer.refused(1, &unbind("a", 10), 403, refused);
    peer.bind(1, "own", "t", "a");
    peer.bind_with(1, "a", "t", "a", order(10));
    owner.delete(1, "b");
    let api = HttpClient::new(broker.http_address(), "ann", "pw");
    let binding = json!({"arguments": {"x-stream-partition-order": 20}});
    assert_eq!(api.send("POST", "bindings/%2F/e/t/q/own", &binding).0, 401);
    for (to, key) in [("q/a", "a"), ("e/t", "b"), ("e/t", "")] {
        assert_eq!(api.ask("DELETE", &binding_path(&api, to, key)).0, 401);
    }
    assert_eq!(partitions(&broker), ["0a", "2c"]);
    assert_eq!(broker.http().ask("DELETE", &binding_path(&api, "e/t", "b")).0, 204);
    assert_eq!(partitions(&broker), ["0a", "1c"]);
}
