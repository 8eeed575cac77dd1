//! Recurring messages of a standalone broker, whose schedule is in its log while their queue is in a database.

use posthouse_testkit::{Broker, FieldValue, Properties, Publish, Queue, table};

use super::{Shop, stored};
use crate::cluster::queues::recurring::{COPIES, copies_in, publish_series};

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

#[test]
fn prepared_copy_of_a_cancelled_message_does_not_come() {
    let shop = Shop::sqlite();
    let broker = start(&shop);
    let headers = [("x-deliver-every", FieldValue::I32(20)), ("x-deliver-repeat", FieldValue::I32(1))];
    let properties = Properties { headers: Some(table(headers)), ..Properties::default() };
    let mut peer = broker.peer();
    broker.fail_at("commit.finished", "pause");
    peer.publish_with(1, &Publish { properties, ..Publish::to("", "orders") });
    broker.await_fail_point("commit.finished");
    broker.fail_at("commit.deciding", "pause");
    broker.fail_at("commit.finished", "off");
    broker.await_fail_point("commit.deciding");
    assert_eq!(peer.drain(1, "orders").len(), 1);
    broker.ctl(&["cancel_scheduled", "--id", broker.ctl(&["list_scheduled", "id"]).trim()]);
    broker.fail_at("commit.deciding", "off");
    publish_series(&broker, "", "orders");
    assert_eq!(copies_in(&broker, "orders"), COPIES);
}
