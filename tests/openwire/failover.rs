//! What a client with `failover:` repeats on a new socket.

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_testkit::openwire::TransactionStep::CommitOnePhase;
use posthouse_testkit::openwire::*;
use posthouse_testkit::{Broker, Options, Queue};

use super::transactions::work;
use super::{
    create, dispatches, guest, publish_all, queue, ready, scheduled, start, temporary, with_failover,
};

#[test]
fn resent_message_is_stored_once_in_any_queue_also_after_a_crash() {
    let mut broker = Broker::start(Options::log().openwire());
    broker.peer().declare(1, &Queue::durable("plain"));
    let mut first = with_failover(broker.openwire_address(), None);
    let message = first.text(queue("plain,made"), "once");
    first.call(message.clone());
    let mut second = with_failover(broker.openwire_address(), Some(&first));
    second.call(message.clone());
    broker.kill();
    broker.start_again();
    let mut third = with_failover(broker.openwire_address(), Some(&second));
    third.call(message);
    third.publish(queue("plain,made"), "next");
    assert_eq!([ready(&broker, "plain"), ready(&broker, "made")], [["once", "next"]; 2]);
}

#[test]
fn resent_message_is_stored_once_in_a_stream_and_in_the_schedule() {
    let mut broker = Broker::start(Options::log().openwire());
    let arguments = FieldTable(vec![("x-queue-type".to_owned(), FieldValue::string("stream"))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("log") });
    let mut peer = with_failover(broker.openwire_address(), None);
    let logged = peer.text(queue("log"), "logged");
    let delayed = [3_600_000, 60_000, 3_600_000].map(|ms| scheduled(&mut peer, "later", ms));
    for is_killed in [false, true, false] {
        peer.call(logged.clone());
        let requests = delayed.clone().map(|message| peer.request(message));
        requests.into_iter().for_each(|request| peer.answer(request).unwrap());
        if is_killed {
            broker.kill();
            broker.start_again();
        }
        peer = with_failover(broker.openwire_address(), Some(&peer));
    }
    assert!(broker.ctl(&["list_queues", "name", "messages"]).contains("log\t1\n"));
    assert_eq!(broker.ctl(&["list_scheduled"]).matches("later").count(), 3);
}

#[test]
fn message_that_another_thread_has_overtaken_is_no_duplicate() {
    let broker = start();
    let mut peer = with_failover(broker.openwire_address(), None);
    peer.call(ProducerInfo { producer_id: peer.producer_id(1), ..ProducerInfo::default() });
    let [slow, fast] = ["slow", "fast"].map(|text| peer.text(queue("work"), text));
    peer.call(fast);
    peer.call(slow);
    assert_eq!(ready(&broker, "work"), ["fast", "slow"]);
}

#[test]
fn another_user_cannot_make_messages_look_resent() {
    let broker = start();
    broker.ctl(&["add_user", "eve", "eve"]);
    broker.ctl(&["set_permissions", "eve", ".*", ".*", ".*"]);
    let mut peer = with_failover(broker.openwire_address(), None);
    let mut eve = OpenWirePeer::connect(broker.openwire_address());
    (eve.id, eve.sent) = (peer.id, 100);
    let login = ConnectionInfo { is_fault_tolerant: true, ..eve.connection_info("eve", "eve", Some("eve")) };
    eve.open(login).publish(queue("work"), "forged");
    peer.publish(queue("work"), "genuine");
    assert_eq!(ready(&broker, "work"), ["forged", "genuine"]);
}

#[test]
fn dead_letter_that_returns_to_its_queue_is_no_duplicate() {
    let broker = start();
    let retry = r#"{"dead-letter-exchange": "", "dead-letter-routing-key": "work"}"#;
    broker.ctl(&["set_policy", "retry", "^work$", retry]);
    let mut peer = with_failover(broker.openwire_address(), None);
    publish_all(&mut peer, &queue("work"), &["1", "2"]);
    peer.consume(1, queue("work"));
    let got = dispatches(&mut peer, 2);
    peer.call(ack_of(AckKind::Poison, &got[..1]));
    assert_eq!(peer.texts(1), ["1"]);
}

#[test]
fn returning_client_takes_over_from_its_former_socket() {
    let broker = start();
    let mut former = with_failover(broker.openwire_address(), None);
    let replies = temporary(&former, DestinationKind::TemporaryQueue);
    former.call(create(replies.clone()));
    publish_all(&mut former, &queue("work"), &["1", "2"]);
    former.consume(1, queue("work"));
    let before = dispatches(&mut former, 2);

    let mut peer = with_failover(broker.openwire_address(), Some(&former));
    assert!(!former.until_end().iter().any(|it| matches!(it, Command::ConnectionError(_))));
    peer.call(create(replies));
    peer.call(ConsumerInfo { prefetch_size: 0, ..peer.consumer(1, queue("work")) });
    peer.send(ConsumerControl {
        consumer_id: peer.consumer_id(1),
        prefetch: 10,
        ..ConsumerControl::default()
    });
    assert!(dispatches(&mut peer, 2).iter().all(|it| it.redelivery_counter == 1));
    peer.ack(&before[1]);
    peer.close();
    assert_eq!(ready(&broker, "work"), ["1"]);
}

#[test]
fn restored_transaction_commits_only_if_no_acknowledgement_can_be_missing() {
    let broker = start();
    guest(&broker).publish(queue("in"), "m");
    let former = with_failover(broker.openwire_address(), None);
    let mut sender = with_failover(broker.openwire_address(), Some(&former));
    work(&mut sender, 1, "only sent", &[]);
    sender.call(sender.transaction(1, CommitOnePhase));

    let mut forgetful = with_failover(broker.openwire_address(), Some(&sender));
    forgetful.consume(1, queue("in"));
    work(&mut forgetful, 2, "half", &[]);
    assert!(forgetful.refused(forgetful.transaction(2, CommitOnePhase)).contains("lost in a failover"));

    let mut peer = with_failover(broker.openwire_address(), Some(&forgetful));
    peer.consume(1, queue("in"));
    let got = dispatches(&mut peer, 1);
    work(&mut peer, 3, "whole", &got);
    peer.call(peer.transaction(3, CommitOnePhase));
    peer.close();
    assert_eq!(ready(&broker, "out"), ["only sent", "whole"]);
    assert_eq!(ready(&broker, "in"), [""; 0]);
}
