//! STOMP's clients while the leader of their queue fails.

use std::collections::BTreeSet;

use posthouse_testkit::{Options, StompPeer};

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;

#[test]
fn every_receipted_message_arrives_although_the_leader_is_killed() {
    const ROUNDS: usize = 4;
    const WINDOW: usize = 50;
    let mut cluster = Cluster::start_with(Options::stomp);
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    cluster.let_lead(0);
    let [mut publisher, mut subscriber] =
        [1, 2].map(|node| StompPeer::guest(cluster.nodes[node].stomp_address()));
    subscriber.call("SUBSCRIBE id:s destination:/queue/orders ack:client-individual prefetch-count:20", "");
    for round in 0..ROUNDS {
        let numbers = (round * WINDOW..(round + 1) * WINDOW).map(|number| number.to_string());
        for number in numbers.clone() {
            publisher
                .send(&format!("SEND destination:/queue/orders persistent:true receipt:{number}"), number);
        }
        if round == 1 {
            cluster.nodes[0].kill();
        }
        for number in numbers {
            let receipt = publisher.answer().unwrap();
            assert_eq!((&*receipt.command, receipt.header("receipt-id")), ("RECEIPT", &*number));
        }
    }
    let mut arrived = BTreeSet::new();
    while arrived.len() < ROUNDS * WINDOW {
        let message = subscriber.message();
        assert!(arrived.insert(message.text()) || message.header("redelivered") == "true");
        subscriber.send(&format!("ACK id:{}", message.header("ack")), "");
    }
}
