//! OpenWire's clients that fail over between nodes.

use posthouse_testkit::Options;
use posthouse_testkit::openwire::DestinationOperation::{Add, Remove};
use posthouse_testkit::openwire::*;

use crate::cluster::Cluster;
use crate::management::eventually;
use crate::openwire::{advisory, browse, create, queue, scheduled, temporary, watch, with_failover};

#[test]
fn resent_messages_are_stored_once_although_their_node_and_leader_is_killed() {
    let mut cluster = Cluster::start_with(Options::openwire);
    let addresses = [0, 1, 2].map(|node| cluster.nodes[node].openwire_address());
    let mut former = with_failover(addresses[0], None);
    former.publish(queue("orders"), "0");
    cluster.let_lead(0);
    let texts = Vec::from_iter((0..50).map(|number| number.to_string()));
    let messages = Vec::from_iter(texts[1..].iter().map(|text| former.text(queue("orders"), text)));
    let requests = Vec::from_iter(messages.iter().map(|message| former.request(message.clone())));
    former.answer(requests[10]).unwrap();
    cluster.nodes[0].kill();

    let mut peer = with_failover(addresses[1], Some(&former));
    messages.into_iter().for_each(|message| peer.call(message));
    assert_eq!(browse(addresses[2], "orders"), texts);
}

#[test]
fn scheduled_messages_that_are_resent_through_other_nodes_are_stored_once() {
    let mut cluster = Cluster::start_with(Options::openwire);
    let mut peer = with_failover(cluster.nodes[0].openwire_address(), None);
    let delayed = [3_600_000, 60_000, 3_600_000].map(|ms| scheduled(&mut peer, "later", ms));
    for node in 0..3 {
        peer = with_failover(cluster.nodes[node].openwire_address(), Some(&peer));
        let requests = delayed.clone().map(|message| peer.request(message));
        requests.into_iter().for_each(|request| peer.answer(request).unwrap());
        if node == 0 {
            cluster.nodes[0].kill();
        }
    }
    assert_eq!(cluster.nodes[2].ctl(&["list_scheduled"]).matches("later").count(), 3);
}

#[test]
fn scheduled_messages_that_become_due_during_a_failover_arrive_once() {
    let mut cluster = Cluster::start_with(Options::openwire);
    let addresses = [0, 1, 2].map(|node| cluster.nodes[node].openwire_address());
    let (mut sender, mut receiver) = (OpenWirePeer::guest(addresses[1]), OpenWirePeer::guest(addresses[2]));
    receiver.consume(1, queue("orders"));
    let delays = (0..200).map(|number| 10 * number + 1);
    let messages = Vec::from_iter(delays.map(|ms| scheduled(&mut sender, "orders", ms)));
    let requests = Vec::from_iter(messages.into_iter().map(|message| sender.request(message)));
    requests.into_iter().for_each(|request| sender.answer(request).unwrap());
    cluster.nodes[0].kill();
    eventually(|| (!cluster.nodes[1].ctl(&["list_scheduled"]).contains("orders")).then_some(()));
    sender.publish(queue("orders"), "last");
    let texts = std::iter::repeat_with(|| text_of(&receiver.message()));
    assert_eq!(texts.take_while(|text| text != "last").count(), 200);
}

#[test]
fn temporary_queue_is_announced_on_all_nodes_and_follows_its_client() {
    let mut cluster = Cluster::start_with(Options::openwire);
    let addresses = [0, 1, 2].map(|node| cluster.nodes[node].openwire_address());
    let (mut requester, mut responder) =
        (with_failover(addresses[0], None), OpenWirePeer::guest(addresses[2]));
    watch(&mut responder);
    let replies = temporary(&requester, DestinationKind::TemporaryQueue);
    // Its first node still has the socket when it comes to the second, which is killed before it returns.
    for (round, node) in [0, 1, 0].into_iter().enumerate() {
        if round == 2 {
            cluster.nodes[1].kill();
            assert_eq!(advisory(&mut responder), (Remove, replies.clone()));
        }
        requester = with_failover(addresses[node], Some(&requester));
        if node == 1 {
            assert_eq!(advisory(&mut responder), (Remove, replies.clone()));
        }
        requester.call(create(replies.clone()));
        requester.consume(1, replies.clone());
        assert_eq!(advisory(&mut responder), (Add, replies.clone()));
        responder.publish(replies.clone(), "reply");
        assert_eq!(requester.texts(1), ["reply"]);
    }
}

#[test]
fn pull_that_has_found_nothing_holds_no_later_message_back() {
    let cluster = Cluster::start_with(Options::openwire);
    let mut peer = OpenWirePeer::guest(cluster.nodes[1].openwire_address());
    let [idle, busy] = [1, 2].map(|number| {
        peer.call(ConsumerInfo { prefetch_size: 0, ..peer.consumer(number, queue("orders")) });
        MessagePull { consumer_id: peer.consumer_id(number), destination: None, timeout_ms: -1 }
    });
    cluster.let_lead(0);
    peer.send(idle);
    assert_eq!(peer.dispatch().message, None);
    ["a", "b"].into_iter().for_each(|text| peer.publish(queue("orders"), text));
    peer.send(MessagePull { timeout_ms: 0, ..busy });
    assert_eq!(peer.texts(1), ["a"]);
}

#[test]
fn consumer_on_another_node_pulls_and_commits() {
    let cluster = Cluster::start_with(Options::openwire);
    let mut peer = OpenWirePeer::guest(cluster.nodes[1].openwire_address());
    peer.publish(queue("orders"), "m");
    cluster.let_lead(0);
    peer.call(ConsumerInfo { prefetch_size: 0, ..peer.consumer(1, queue("orders")) });
    let pull = MessagePull { consumer_id: peer.consumer_id(1), destination: None, timeout_ms: -1 };
    peer.send(pull.clone());
    let got = [peer.dispatch()];
    peer.send(pull);
    assert_eq!(peer.dispatch().message, None);

    let transaction_id = Some(peer.transaction_id(1));
    peer.send(peer.transaction(1, TransactionStep::Begin));
    let result = Message { transaction_id: transaction_id.clone(), ..peer.text(queue("out"), "result") };
    peer.send(result);
    peer.send(MessageAck { transaction_id, ..ack_of(AckKind::Standard, &got) });
    peer.call(peer.transaction(1, TransactionStep::CommitOnePhase));
    peer.close();
    let [left, results] = ["orders", "out"].map(|name| browse(cluster.nodes[2].openwire_address(), name));
    assert_eq!((left, results), (Vec::new(), vec!["result".to_owned()]));
}
