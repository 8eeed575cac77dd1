//! Which policy applies to a queue: those with a key that its type does not have are skipped.

use posthouse_testkit::{Broker, FieldTable, FieldValue, Method, Options, Queue, table, text};

fn of_type(name: &str) -> FieldTable {
    table([("x-queue-type", text(name))])
}

/// Returns the policies and operator policies that apply to the queues, one line each.
fn applied(broker: &Broker) -> String {
    broker.ctl(&["list_queues", "name,policy,operator_policy"])
}

#[test]
fn policy_for_streams_drops_nothing_from_classic_queues() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.select_confirms(1);
    peer.declare(1, &Queue::durable("q"));
    broker.ctl(&["set_policy", "streams", "", r#"{"max-age":"7D","max-length-bytes":3}"#]);
    for body in ["first", "second"] {
        peer.publish(1, "", "q", body);
    }
    peer.confirmed(1, 2);
    assert_eq!(peer.drain(1, "q"), ["first", "second"]);
}

#[test]
fn policy_for_quorum_queues_does_not_hide_dead_lettering_of_classic_queues() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("dead"));
    peer.declare(1, &Queue::durable("q"));
    let dead_letters = r#"{"dead-letter-exchange":"","dead-letter-routing-key":"dead"}"#;
    broker.ctl(&["set_policy", "letters", "^q$", dead_letters]);
    broker.ctl(&["set_policy", "limit", "", r#"{"delivery-limit":5}"#, "--priority", "10"]);
    peer.publish(1, "", "q", "rejected");
    let message = peer.get(1, "q", false).unwrap();
    peer.send(1, &Method::BasicReject { delivery_tag: message.tag, requeue: false });
    peer.await_counts(1, "dead", (1, 0));
}

#[test]
fn the_next_lower_priority_applies_to_types_without_a_key() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    for kind in ["classic", "quorum", "stream"] {
        peer.declare(1, &Queue { arguments: of_type(kind), ..Queue::durable(kind) });
    }
    for set in ["set_policy", "set_operator_policy"] {
        broker.ctl(&[set, "bytes", "", r#"{"max-length-bytes":5}"#, "--priority", "-1"]);
        broker.ctl(&[set, "length", "", r#"{"max-length":5}"#]);
        broker.ctl(&[set, "limit", "", r#"{"max-length":5,"delivery-limit":5}"#, "--priority", "1"]);
    }
    let expected = "classic\tlength\tlength\nquorum\tlimit\tlimit\nstream\tbytes\tbytes\n";
    assert_eq!(applied(&broker), expected);
    broker.restart();
    assert_eq!(applied(&broker), expected);
    // For exchanges a policy with keys of queues only hides the policies below it, as in RabbitMQ.
    let exchanges = broker.ctl(&["list_exchanges", "name,policy,operator_policy"]);
    assert!(exchanges.contains("amq.direct\tlimit\tlimit\n"), "{exchanges}");
}

#[test]
fn converted_queue_gets_the_policy_for_its_new_type() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    broker.ctl(&["set_policy", "length", "", r#"{"max-length":5}"#]);
    broker.ctl(&["set_policy", "limit", "", r#"{"delivery-limit":5}"#, "--priority", "1"]);
    broker.ctl(&["set_policy", "lazy", "", r#"{"queue-mode":"lazy"}"#, "--priority", "2"]);
    for (kind, policy) in [("quorum", "limit"), ("classic", "lazy")] {
        broker.ctl(&["convert_queue", "q", "--to", kind]);
        assert_eq!(applied(&broker), format!("q\t{policy}\t\n"));
    }
}

#[test]
fn policy_for_classic_queues_alone_may_have_all_of_their_keys() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    let limit = r#"{"delivery-limit":5,"dead-letter-strategy":"at-most-once"}"#;
    broker.ctl(&["set_policy", "limit", "", limit, "--apply-to", "classic_queues"]);
    assert_eq!(applied(&broker), "q\tlimit\t\n");
    broker.ctl(&["set_policy", "limit", "", r#"{"max-age":"1D"}"#, "--apply-to", "classic_queues"]);
    assert_eq!(applied(&broker), "q\t\t\n", "they have no age");
}

#[test]
fn overflow_of_a_classic_queue_is_what_its_argument_says() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let arguments = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("drop-head"))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("q") });
    broker.ctl(&["set_policy", "refuse", "", r#"{"overflow":"reject-publish"}"#]);
    for body in ["first", "second"] {
        peer.publish(1, "", "q", body);
    }
    assert_eq!(peer.drain(1, "q"), ["second"]);
}

#[test]
fn queue_type_undefined_is_no_type() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let undefined = || of_type("undefined");
    peer.declare(1, &Queue { arguments: undefined(), ..Queue::durable("classic") });
    broker.ctl(&["update_vhost_metadata", "/", "--default-queue-type", "quorum"]);
    peer.declare(1, &Queue { arguments: undefined(), ..Queue::durable("quorum") });
    broker.restart();
    assert_eq!(broker.ctl(&["list_queues", "name,type"]), "classic\tclassic\nquorum\tquorum\n");
}
