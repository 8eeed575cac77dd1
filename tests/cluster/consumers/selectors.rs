//! Consumers with a selector, and browsers, when their queue gets another leader.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Method, Properties, table, text};

use crate::behaviour::consumers::selectors::{browsing, publish, publish_as, selecting};
use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;

#[test]
fn selector_and_browser_go_on_after_the_leader_is_killed() {
    let mut cluster = Cluster::start();
    let mut owner = cluster.nodes[1].peer();
    owner.declare(1, &quorum("orders"));
    cluster.move_leaders(&["orders"], 0);
    // Far enough apart that the new leader does not pass the messages before the held one.
    publish(&mut owner, "orders", 0..5000);
    publish_as(&mut owner, "orders", [5000], |_| Properties { priority: Some(9), ..persistent() });
    let mut consumer = cluster.consumer_on(2, 1, &selecting("orders", "n IN (4500, 4600, 6000)"));
    let mut browser = cluster.consumer_on(2, 2, &browsing("orders", "n IN (1, 2, 4999, 5000, 6001)"));
    let held = consumer.message(1);
    assert_eq!(held.text(), "4500");
    assert_eq!(browser.messages(1, 2), ["5000", "1"]);

    cluster.nodes[0].kill();
    publish(&mut owner, "orders", [6000, 6001]);
    let mut delivery_tag = held.tag;
    for expected in ["4600", "6000"] {
        consumer.ack(1, delivery_tag);
        let message = consumer.message(1);
        assert_eq!(message.text(), expected);
        delivery_tag = message.tag;
    }
    consumer.ack(1, delivery_tag);
    for expected in [&["2", "4999"][..], &["6001"]] {
        browser.send(1, &Method::BasicAck { delivery_tag: 0, multiple: true });
        assert_eq!(browser.messages(1, expected.len()), expected);
    }
    cluster.all_print(&[1], &["list_queues", "name", "messages", "messages_ready"], "orders\t5000\t5000");
    let first = [(); 2].map(|()| owner.get(1, "orders", true).unwrap().text());
    assert_eq!(first, ["5000", "0"]);
}

#[test]
fn groups_of_jms_stay_with_their_holders_after_the_leader_is_killed() {
    let mut cluster = Cluster::start();
    let mut owner = cluster.nodes[1].peer();
    owner.declare(1, &quorum("orders"));
    cluster.move_leaders(&["orders"], 0);
    let mut send = |group: &str, number| {
        let headers = table([("x-message-group", text(group)), ("JMSXGroupID", text(group))]);
        publish_as(&mut owner, "orders", [number], |_| Properties {
            headers: Some(headers.clone()),
            ..persistent()
        });
    };
    let mut workers = [(2, "a"), (1, "b")].map(|(node, group)| {
        let mut worker = cluster.consumer_on(node, 9, &selecting("orders", "JMSXGroupID IS NOT NULL"));
        send(group, 0);
        assert_eq!(worker.message(1).text(), "0");
        worker
    });
    cluster.nodes[0].kill();
    for (number, (group, worker)) in (1..).zip([("b", 1), ("b", 1), ("b", 1), ("a", 0), ("a", 0), ("a", 0)]) {
        send(group, number);
        assert_eq!(workers[worker].message(1).text(), number.to_string());
        workers[worker].send(1, &Method::BasicAck { delivery_tag: 0, multiple: true });
    }
}
