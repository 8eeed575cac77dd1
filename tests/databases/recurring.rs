//! Recurring messages of a standalone broker, whose schedule is in its log while their queue is in a database.

use posthouse_testkit::{Broker, Queue, table};

use super::{Shop, stored};
use crate::cluster::recurring::{COPIES, copies_in, publish_series};

fn start(shop: &Shop) -> Broker {
    let broker = shop.broker();
    let mut peer = broker.peer();
    for queue in [stored("orders", table([])), Queue::durable("plain")] {
        peer.declare(1, &queue);
        peer.bind(1, queue.queue, "amq.fanout", "");
    }
    broker
}

#[test]
fn each_copy_comes_once_after_a_crash_at_any_step() {
    for point in
        ["commit.prepared", "commit.deciding", "commit.decided", "commit.finishing", "commit.finished"]
    {
        let shop = Shop::sqlite();
        let mut broker = start(&shop);
        broker.fail_at(point, "pause");
        publish_series(&broker, "amq.fanout", "");
        broker.await_fail_point(point);
        broker.kill();
        broker.start_again();
        for queue in ["orders", "plain"] {
            assert_eq!(copies_in(&broker, queue), COPIES, "{queue}, {point}");
        }
        assert_eq!(broker.ctl(&["list_scheduled", "id"]), "");
    }
}

#[test]
fn target_that_does_not_answer_holds_up_only_its_own_series() {
    let shop = Shop::sqlite();
    let broker = start(&shop);
    broker.fail_at("commit.prepared", "pause");
    publish_series(&broker, "", "orders");
    publish_series(&broker, "", "plain");
    assert_eq!(copies_in(&broker, "plain"), COPIES);
    assert_eq!(broker.ctl(&["list_scheduled", "id"]).lines().count(), 2);
    broker.fail_at("commit.prepared", "off");
    assert_eq!(copies_in(&broker, "orders"), COPIES);
}
