//! Receipts, refusals and transactions.

use posthouse_testkit::{Broker, FieldValue, Options, Queue, StompPeer, table, text};

use super::{guest, start};

fn small(queue: &str) -> Queue<'_> {
    let arguments = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    Queue { arguments, ..Queue::durable(queue) }
}

#[test]
fn receipt_of_a_disconnect_covers_all_sends_across_a_crash() {
    let mut broker = Broker::start(Options::log().stomp());
    let mut peer = guest(&broker);
    let bodies: Vec<_> = (0..300).map(|number| format!("{number:>100}")).collect();
    let send = |body| StompPeer::encode("SEND destination:/queue/q persistent:true", body);
    peer.send_bytes(&bodies.iter().flat_map(send).collect::<Vec<_>>());
    peer.disconnect();
    broker.kill();
    broker.start_again();
    let mut peer = guest(&broker);
    peer.call("SUBSCRIBE id:s destination:/amq/queue/q", "");
    assert_eq!(peer.texts(bodies.len()), bodies);
}

#[test]
fn refused_send_gets_an_error_and_no_later_receipt() {
    let broker = start();
    for (queue, receipt) in [("asked", " receipt:second"), ("unasked", "")] {
        broker.peer().declare(1, &small(queue));
        let mut peer = guest(&broker);
        // The queue is used as it is, whatever its arguments.
        let send = format!("SEND destination:/queue/{queue}");
        let heads = [
            format!("{send} receipt:first"),
            format!("{send}{receipt}"),
            "DISCONNECT receipt:bye".to_owned(),
        ];
        peer.send_bytes(&heads.iter().flat_map(|head| StompPeer::encode(head, "")).collect::<Vec<_>>());
        let (first, error) = (peer.answer().unwrap(), peer.answer().unwrap());
        assert_eq!((&*first.command, first.header("receipt-id")), ("RECEIPT", "first"));
        assert_eq!(error.header("message"), "Message refused");
        assert_eq!(
            (error.header("receipt-id"), peer.answer()),
            (receipt.trim_start_matches(" receipt:"), None)
        );
    }
}

#[test]
fn commit_moves_a_message_and_abort_leaves_it_outstanding() {
    let broker = start();
    let mut peer = guest(&broker);
    ["one", "two"].iter().for_each(|body| peer.call("SEND destination:from", body));
    peer.call("SUBSCRIBE id:s destination:from ack:client", "");
    let (_, second) = (peer.message(), peer.message());
    for end in ["ABORT", "COMMIT"] {
        peer.call("BEGIN transaction:t", "");
        peer.call(&format!("ACK id:{} transaction:t", second.header("ack")), "");
        peer.call("SEND destination:to transaction:t", end);
        assert_eq!(broker.peer().counts(1, "to"), (0, 0));
        peer.call(&format!("{end} transaction:t"), "");
    }
    peer.call("BEGIN transaction:open", "");
    peer.call("SEND destination:to transaction:open", "never");
    peer.disconnect();
    let mut amqp = broker.peer();
    assert_eq!((amqp.counts(1, "from"), amqp.drain(1, "to")), ((0, 0), vec!["COMMIT".to_owned()]));
}

#[test]
fn commit_that_a_queue_refuses_is_an_error() {
    let broker = start();
    broker.peer().declare(1, &small("q"));
    let mut peer = guest(&broker);
    peer.call("SEND destination:q", "fills it");
    peer.call("BEGIN transaction:t", "");
    peer.call("SEND destination:q transaction:t", "too many");
    peer.call("SEND destination:other transaction:t", "rolled back");
    assert_eq!(peer.refused("COMMIT transaction:t", "").0, "Message refused");
    assert_eq!(broker.peer().counts(1, "other"), (0, 0));
}

#[test]
fn send_does_not_overtake_a_commit() {
    let broker = start();
    broker.peer().declare(1, &Queue::durable("q"));
    let (mut peer, bodies) = (guest(&broker), (0..40).map(|number| number.to_string()).collect::<Vec<_>>());
    for pair in bodies.chunks(2) {
        peer.send("BEGIN transaction:t", "");
        peer.send("SEND destination:/amq/queue/q transaction:t", &pair[0]);
        peer.send("COMMIT transaction:t", "");
        peer.send("SEND destination:/amq/queue/q", &pair[1]);
    }
    peer.disconnect();
    assert_eq!(broker.peer().drain(1, "q"), bodies);
}

#[test]
fn large_binary_message_with_odd_headers_returns_unchanged() {
    let broker = start();
    let mut peer = guest(&broker);
    let body: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
    let headers = ["a\\cb:\\\\\\n\\r", "empty:", "reply-to:/topic/r", "priority:7", "caf\u{e9}:\u{4e16}"];
    peer.call(&format!("SEND destination:/queue/a/b {}", headers.join(" ")), &body);
    peer.call("SUBSCRIBE id:s destination:/queue/a/b", "");
    let message = peer.message();
    assert!(message.body == body && message.header("destination") == "/queue/a/b");
    for (name, value) in headers.map(|header| header.split_once(':').unwrap()) {
        assert!(
            message.headers.contains(&(name.to_owned(), value.to_owned())),
            "{name}: {:?}",
            message.headers
        );
    }
}

#[test]
fn reply_reaches_a_temporary_queue_from_any_protocol() {
    let broker = start();
    let (mut asking, mut amqp) = (guest(&broker), broker.peer());
    for subscription in ["/temp-queue/r", "own"] {
        if subscription == "own" {
            asking.call("SUBSCRIBE id:own destination:/temp-queue/r", "");
        }
        asking.call("SEND destination:q reply-to:/temp-queue/r", "question");
        let reply_to = amqp.get(1, "q", true).unwrap().properties().reply_to.unwrap();
        amqp.publish(1, "", &reply_to, "answer");
        let answer = asking.message();
        assert_eq!((answer.header("subscription"), &*answer.text()), (subscription, "answer"));
    }
    asking.disconnect();
    assert_eq!(broker.ctl(&["list_queues", "-s", "name"]).trim(), "q");
}
