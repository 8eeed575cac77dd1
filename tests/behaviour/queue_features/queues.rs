//! Declaring, checking, purging and deleting queues.

use posthouse_testkit::{Consume, Exchange, FieldValue, Method, Queue, Received, expect_method, table, text};

use crate::behaviour::{broker, unique};

fn inequivalent(queue: &str, what: &str, received: &str, current: &str) -> String {
    format!(
        "PRECONDITION_FAILED - inequivalent arg '{what}' for queue '{queue}' in vhost '/': \
         received {received} but current is {current}"
    )
}

fn locked(queue: &str) -> String {
    format!(
        "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue '{queue}' in vhost '/'. It could be \
         originally declared on another connection or the exclusive property value does not match that of the \
         original declaration."
    )
}

#[test]
fn queue_can_be_redeclared_with_the_same_arguments() {
    let mut peer = broker().peer();
    let name = unique("q");
    for queue in [
        Queue::named(&name),
        Queue::durable(&name),
        Queue::exclusive(&name),
        Queue { auto_delete: true, ..Queue::named(&name) },
        Queue { durable: true, exclusive: true, auto_delete: true, ..Queue::named(&name) },
    ] {
        assert_eq!(peer.declare(1, &queue), (name.clone(), 0, 0));
        peer.publish(1, "", &name, "kept");
        assert_eq!(peer.declare(1, &queue), (name.clone(), 1, 0), "{queue:?}");
        assert_eq!(peer.delete(1, &name), 1);
    }
}

#[test]
fn redeclaration_with_other_properties_is_refused() {
    let mut peer = broker().peer();
    let name = unique("q");
    peer.declare(1, &Queue::durable(&name));
    let other = Queue::named(&name);
    peer.refused(1, &other.method(), 406, &inequivalent(&name, "durable", "'false'", "'true'"));
    let other = Queue { auto_delete: true, ..Queue::durable(&name) };
    peer.refused(1, &other.method(), 406, &inequivalent(&name, "auto_delete", "'true'", "'false'"));
    let other = Queue { exclusive: true, ..Queue::durable(&name) };
    peer.refused(1, &other.method(), 405, &locked(&name));
    peer.delete(1, &name);
}

#[test]
fn unknown_arguments_are_stored_and_not_compared() {
    let mut peer = broker().peer();
    let name = unique("q");
    let arguments = table([("x-made-up", FieldValue::I32(1)), ("x-queue-type", text("classic"))]);
    peer.declare(1, &Queue { arguments, ..Queue::exclusive(&name) });
    peer.declare(1, &Queue::exclusive(&name));
    let arguments = table([("x-made-up", text("other"))]);
    peer.declare(1, &Queue { arguments, ..Queue::exclusive(&name) });
}

#[test]
fn passive_declaration_compares_the_name_only() {
    let mut peer = broker().peer();
    let name = unique("q");
    peer.declare(1, &Queue::durable(&name));
    peer.publish(1, "", &name, "one");
    let other = Queue { exclusive: true, auto_delete: true, ..Queue::passive(&name) };
    assert_eq!(peer.declare(1, &other), (name.clone(), 1, 0));
    peer.delete(1, &name);
}

#[test]
fn broker_names_queues_without_a_name() {
    let mut peer = broker().peer();
    let (one, two) = (peer.server_named(1), peer.server_named(1));
    assert_ne!(one, two);
    for name in [&one, &two] {
        let own = name.strip_prefix("amq.gen-").expect("the prefix of generated names");
        assert_eq!(own.len(), 22);
        assert!(own.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{own}");
        peer.declare(1, &Queue::passive(name));
    }
}

#[test]
fn empty_name_stands_for_the_last_declared_queue() {
    let mut peer = broker().peer();
    let first = peer.server_named(1);
    let last = peer.server_named(1);
    // Without a routing key too, the queue's name becomes the key.
    peer.bind(1, "", "amq.direct", "");
    peer.publish(1, "amq.direct", &last, "by name");
    assert_eq!(peer.get(1, "", true).map(|m| m.text()), Some("by name".into()));
    assert_eq!(peer.get(1, &first, true), None);
    let tag = peer.consume(1, &Consume::no_ack(""));
    assert_eq!(peer.counts(1, &last), (0, 1));
    peer.cancel(1, &tag);
    // A passive declaration makes the queue the last declared one, too.
    peer.declare(1, &Queue::passive(&first));
    peer.publish(1, "", &first, "x");
    peer.send(1, &Method::QueuePurge { queue: "", nowait: false });
    expect_method!(peer, 1, Method::QueuePurgeOk { message_count: 1 });
    assert_eq!(peer.delete(1, ""), 0);
    let text = format!("NOT_FOUND - no queue '{first}' in vhost '/'");
    peer.refused(1, &Queue::passive(&first).method(), 404, &text);
}

#[test]
fn each_channel_has_its_own_last_queue() {
    let mut peer = broker().peer();
    peer.server_named(1);
    peer.open_channel(2);
    let get = Method::BasicGet { queue: "", no_ack: true };
    peer.refused(2, &get, 404, "NOT_FOUND - no previously declared queue");
}

#[test]
fn line_ends_are_removed_from_declared_names() {
    let mut peer = broker().peer();
    let name = unique("q");
    let broken = format!("{name}\r\n");
    assert_eq!(peer.declare_here(1, &Queue::exclusive(&broken)).0, name);
    peer.declare(1, &Queue::passive(&name));
}

#[test]
fn exclusive_queue_is_locked_for_other_connections() {
    let broker = broker();
    let (mut owner, mut other) = (broker.peer(), broker.peer());
    let queue = &owner.declare_here(1, &Queue::exclusive("")).0;
    let arguments = posthouse_testkit::FieldTable::default;
    let (exchange, routing_key) = ("amq.direct", "");
    for method in [
        Queue::passive(queue).method(),
        Queue::exclusive(queue).method(),
        Queue::named(queue).method(),
        Method::QueueBind { queue, exchange, routing_key, nowait: false, arguments: arguments() },
        Method::QueuePurge { queue, nowait: false },
        Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false },
        Method::BasicGet { queue, no_ack: true },
        Consume::from(queue).method(),
    ] {
        other.refused(1, &method, 405, &locked(queue));
    }
    // Any connection may unbind it, as with RabbitMQ, and publish to it.
    other.unbind(1, queue, exchange, routing_key);
    other.select_confirms(1);
    other.publish(1, "", queue, "from elsewhere");
    other.confirmed(1, 1);
    assert_eq!(owner.get(1, queue, true).map(|m| m.text()), Some("from elsewhere".into()));
    owner.close();
    let text = format!("NOT_FOUND - no queue '{queue}' in vhost '/'");
    other.refused(1, &Queue::passive(queue).method(), 404, &text);
}

#[test]
fn exclusive_queues_are_deleted_when_the_connection_breaks() {
    let broker = broker();
    let (mut owner, mut other) = (broker.peer(), broker.peer());
    let name = unique("q");
    owner.declare_here(1, &Queue { durable: true, ..Queue::exclusive(&name) });
    drop(owner);
    // The name is free once the queue is deleted. A refusal means that the broker has not noticed the end of the
    // connection yet.
    loop {
        let answer = other.call(1, &Queue::exclusive(&name).method());
        match answer.get() {
            Method::QueueDeclareOk { .. } => break,
            Method::ChannelClose { reply_code: 405, .. } => {
                other.send(1, &Method::ChannelCloseOk {});
                other.open_channel(1);
            }
            unexpected => panic!("expected declare-ok or 405, got {unexpected:?}"),
        }
    }
}

#[test]
fn auto_delete_queue_is_deleted_with_its_last_consumer() {
    let mut peer = broker().peer();
    peer.open_channel(2);
    let name = unique("q");
    peer.declare(1, &Queue { auto_delete: true, ..Queue::named(&name) });
    peer.publish(1, "", &name, "x");
    peer.get(1, &name, true).expect("a message");
    assert_eq!(peer.counts(1, &name), (0, 0));
    let tag = peer.consume(1, &Consume::from(&name));
    peer.consume(2, &Consume::from(&name));
    peer.cancel(1, &tag);
    assert_eq!(peer.counts(1, &name), (0, 1));
    // Closing a channel cancels its consumers.
    peer.close_channel(2);
    let text = format!("NOT_FOUND - no queue '{name}' in vhost '/'");
    peer.refused(1, &Queue::passive(&name).method(), 404, &text);
}

#[test]
fn declare_ok_and_purge_ok_count_ready_messages() {
    let mut peer = broker().peer();
    let queue = peer.server_named(1);
    for body in ["a", "b", "c", "d"] {
        peer.publish(1, "", &queue, body);
    }
    let Some(Received { tag, left: 3, .. }) = peer.get(1, &queue, false) else {
        panic!("expected a message and three left")
    };
    assert_eq!(peer.counts(1, &queue), (3, 0));
    peer.send(1, &Method::QueuePurge { queue: &queue, nowait: false });
    expect_method!(peer, 1, Method::QueuePurgeOk { message_count: 3 });
    // Unacknowledged messages are not purged.
    peer.send(1, &Method::BasicReject { delivery_tag: tag, requeue: true });
    assert_eq!(peer.drain(1, &queue), ["a"]);
    peer.publish(1, "", &queue, "e");
    peer.publish(1, "", &queue, "f");
    peer.get(1, &queue, false).expect("a message");
    assert_eq!(peer.delete(1, &queue), 1);
}

#[test]
fn if_unused_and_if_empty_prevent_deletion() {
    let mut peer = broker().peer();
    let queue = &unique("q");
    peer.declare(1, &Queue::named(queue));
    peer.publish(1, "", queue, "x");
    let delete = |if_unused, if_empty| Method::QueueDelete { queue, if_unused, if_empty, nowait: false };
    let text = format!("PRECONDITION_FAILED - queue '{queue}' in vhost '/' not empty");
    peer.refused(1, &delete(false, true), 406, &text);
    peer.get(1, queue, true).expect("a message");
    let tag = peer.consume(1, &Consume::from(queue));
    peer.open_channel(2);
    let text = format!("PRECONDITION_FAILED - queue '{queue}' in vhost '/' in use");
    peer.refused(2, &delete(true, false), 406, &text);
    peer.refused(2, &delete(true, true), 406, &text);
    peer.cancel(1, &tag);
    peer.send(1, &delete(true, true));
    expect_method!(peer, 1, Method::QueueDeleteOk { message_count: 0 });
    // Deleting a queue that does not exist succeeds.
    assert_eq!(peer.delete(1, queue), 0);
}

#[test]
fn a_name_deleted_and_declared_again_is_a_new_queue() {
    let mut peer = broker().peer();
    let name = unique("q");
    peer.declare(1, &Queue::named(&name));
    peer.bind(1, &name, "amq.fanout", "");
    peer.publish(1, "", &name, "old");
    assert_eq!(peer.delete(1, &name), 1);
    peer.declare(1, &Queue::exclusive(&name));
    peer.publish(1, "amq.fanout", "", "not bound any more");
    assert_eq!(peer.counts(1, &name), (0, 0));
    peer.publish(1, "", &name, "new");
    assert_eq!(peer.drain(1, &name), ["new"]);
}

#[test]
fn queue_methods_with_nowait_have_no_reply() {
    let mut peer = broker().peer();
    let queue = &unique("q");
    peer.send(1, &Queue { nowait: true, ..Queue::exclusive(queue) }.method());
    let bind = Method::QueueBind {
        queue,
        exchange: "amq.fanout",
        routing_key: "",
        nowait: true,
        arguments: Default::default(),
    };
    peer.send(1, &bind);
    peer.publish(1, "", queue, "x");
    peer.send(1, &Method::QueuePurge { queue, nowait: true });
    assert_eq!(peer.counts(1, queue), (0, 0));
    peer.send(1, &Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: true });
    peer.expect_quiet(1);
    // Errors are answered all the same.
    let passive = Queue { nowait: true, ..Queue::passive(queue) };
    peer.refused(1, &passive.method(), 404, &format!("NOT_FOUND - no queue '{queue}' in vhost '/'"));
}

#[test]
fn line_ends_in_names_are_ignored_by_every_method() {
    let mut peer = broker().peer();
    let name = unique("lines") + "\n";
    let plain = name.trim_end();
    peer.declare(1, &Queue::named(&name));
    let exchange = format!("{plain}.exchange\r\n");
    peer.declare_exchange(1, &Exchange::named(&exchange, "fanout"));
    peer.bind(1, &name, &exchange, "");
    peer.publish(1, "", &name, "to the queue");
    peer.publish(1, &exchange, "key\n", "to the exchange");
    let first = peer.get(1, &name, true).unwrap();
    assert_eq!((first.text(), first.routing_key.as_str()), ("to the queue".into(), plain));
    peer.consume(1, &Consume::no_ack(&name));
    let second = peer.message(1);
    assert_eq!(second.text(), "to the exchange");
    assert_eq!((second.exchange.as_str(), second.routing_key.as_str()), (exchange.trim_end(), "key\n"));
}

#[test]
fn line_ends_in_names_are_ignored_in_arguments() {
    let mut peer = broker().peer();
    let (exchange, unrouted, source) = (unique("dlx"), unique("unrouted"), unique("source"));
    let (by_exchange, by_name) = (peer.server_named(1), peer.server_named(1));
    peer.declare_exchange(1, &Exchange::named(&exchange, "fanout"));
    peer.bind(1, &by_exchange, &exchange, "");
    let with_line_end = |name: &str| text(&format!("{name}\r\n"));
    let alternate = table([("alternate-exchange", with_line_end(&exchange))]);
    peer.declare_exchange(1, &Exchange { arguments: alternate, ..Exchange::named(&source, "direct") });
    peer.publish(1, &source, &unrouted, "unrouted");
    peer.await_counts(1, &by_exchange, (1, 0));
    for (target, exchange, key) in [(&by_exchange, exchange.as_str(), "k"), (&by_name, "", by_name.as_str())]
    {
        let queue = unique("expiring");
        let arguments = table([
            ("x-dead-letter-exchange", with_line_end(exchange)),
            ("x-dead-letter-routing-key", with_line_end(key)),
            ("x-message-ttl", FieldValue::I32(0)),
        ]);
        peer.declare(1, &Queue { arguments, ..Queue::exclusive(&queue) });
        let before = peer.counts(1, target).0;
        peer.publish(1, "", &queue, "expired");
        peer.await_counts(1, target, (before + 1, 0));
    }
}

#[test]
fn generated_names_begin_with_the_requested_prefix() {
    let mut peer = broker().peer();
    let named = |queue: &'static str, prefix: FieldValue| Queue {
        arguments: table([("x-name-prefix", prefix)]),
        ..Queue::exclusive(queue)
    };
    let longest = "x".repeat(64);
    for prefix in ["myapp", &longest, "amq.gen"] {
        let (name, ..) = peer.declare(1, &named("", text(prefix)));
        let rest = name.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('-'));
        assert_eq!(rest.map(str::len), Some(22), "{name}");
        // The prefix is not stored as an argument of the queue.
        peer.declare(1, &Queue { queue: &name, ..Queue::exclusive("") });
    }
    let name = unique("named");
    let queue = Queue { queue: &name, ..named("", text("ignored")) };
    assert_eq!(peer.declare(1, &queue).0, name);
    assert_eq!(peer.declare(1, &queue).0, name);
    for (prefix, code) in [(text(&"x".repeat(65)), 406), (FieldValue::I32(1), 406), (text("amq.direct"), 403)]
    {
        peer.open_channel(5);
        peer.send(5, &named("", prefix).method());
        assert_eq!(peer.channel_closed(5).reply_code, code);
    }
}

#[test]
fn exclusive_queue_is_free_when_its_connection_gets_an_error() {
    let (broker, name) = (broker(), unique("q"));
    for mut peer in [(); 4].map(|()| broker.peer()) {
        peer.declare_here(1, &Queue::exclusive(&name));
        peer.send(1, &Method::BasicRecover { requeue: false });
        assert_eq!(peer.connection_closed().reply_code, 540);
    }
}
