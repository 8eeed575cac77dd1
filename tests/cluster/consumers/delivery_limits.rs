//! Every failed delivery counts exactly once while a queue changes its leader or its group.

use std::thread;
use std::time::Duration;

use posthouse_testkit::{Consume, FieldValue, Method, Queue, table, text};

use crate::cluster::moves::moving_queues::{await_group, begin};
use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, publish};

const LIMIT: i32 = 2;

/// The messages in circulation. The worker goes on rejecting them while a transfer has stopped the deliveries.
const CIRCULATING: usize = 600;

fn declare_jobs(cluster: &Cluster, dead_letters: Option<&Queue<'_>>) {
    let mut peer = cluster.nodes[0].peer();
    let mut arguments =
        table([("x-queue-type", text("quorum")), ("x-delivery-limit", FieldValue::I32(LIMIT))]);
    if let Some(target) = dead_letters {
        peer.declare(1, target);
        let route = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(target.queue))];
        arguments.0.extend(table(route).0);
    }
    peer.declare(1, &Queue { arguments, ..Queue::durable("jobs") });
}

/// Rejects every delivery on the first node while `operate` runs, and checks that each message is delivered exactly as
/// often as its limit allows. Returns the number of messages.
fn reject_all_during(cluster: &Cluster, operate: impl FnOnce() + Send) -> u32 {
    let mut worker = cluster.consumer_on(0, 0, &Consume::from("jobs"));
    let mut deliveries = vec![0; CIRCULATING];
    (0..CIRCULATING).for_each(|job| publish(&mut worker, "", "jobs", &job.to_string()));
    thread::scope(|scope| {
        let operator = scope.spawn(operate);
        let mut spent = 0;
        while spent < deliveries.len() {
            let message = worker.message(1);
            let job: usize = message.text().parse().unwrap();
            assert!(deliveries[job] <= LIMIT, "job {job} is delivered beyond its limit");
            deliveries[job] += 1;
            worker.send(1, &Method::BasicReject { delivery_tag: message.tag, requeue: true });
            spent += usize::from(deliveries[job] > LIMIT);
            if operator.is_finished() {
                continue;
            }
            if deliveries[job] > LIMIT {
                publish(&mut worker, "", "jobs", &deliveries.len().to_string());
                deliveries.push(0);
            }
            // The work on a job, which spreads the rejections over every phase of a transfer.
            thread::sleep(Duration::from_micros(500));
        }
    });
    cluster.all_print(&[0], &["list_queues", "name", "messages", "messages_dlx"], "jobs\t0\t0");
    deliveries.len() as u32
}

#[test]
fn planned_transfers_keep_the_delivery_limit() {
    let cluster = Cluster::start();
    declare_jobs(&cluster, Some(&quorum("dead")));
    let jobs =
        reject_all_during(&cluster, || (0..10).for_each(|turn| cluster.move_leaders(&["jobs"], turn % 3)));
    cluster.nodes[0].peer().await_counts(1, "dead", (jobs, 0));
}

#[test]
fn drain_and_rebalance_keep_the_delivery_limit() {
    let cluster = Cluster::start();
    declare_jobs(&cluster, None);
    reject_all_during(&cluster, || {
        for node in [1, 2] {
            cluster.move_leaders(&["jobs"], node);
            for command in ["drain", "revive", "rebalance"] {
                cluster.nodes[node].ctl(&[command]);
            }
        }
    });
}

#[test]
fn moves_between_groups_keep_the_delivery_limit() {
    let cluster = Cluster::start();
    declare_jobs(&cluster, Some(&quorum("dead")));
    let node = &cluster.nodes[1];
    let jobs =
        reject_all_during(&cluster, || (0..4).for_each(|_| await_group(node, "jobs", begin(node, "jobs"))));
    node.peer().await_counts(1, "dead", (jobs, 0));
}

#[test]
fn spent_message_that_waits_for_a_full_target_is_not_delivered_by_the_next_leader() {
    let cluster = Cluster::start();
    let arguments = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    declare_jobs(&cluster, Some(&Queue { arguments, ..Queue::durable("dead") }));
    cluster.move_leaders(&["jobs"], 0);
    let mut worker = cluster.consumer_on(0, 0, &Consume::from("jobs"));
    publish(&mut worker, "", "dead", "filler");
    publish(&mut worker, "", "jobs", "poison");
    for _ in 0..=LIMIT {
        let delivery_tag = worker.message(1).tag;
        worker.send(1, &Method::BasicReject { delivery_tag, requeue: true });
    }
    cluster.all_print(&[0], &["list_queues", "name", "messages_dlx"], "jobs\t1");

    cluster.move_leaders(&["jobs"], 1);
    await_group(&cluster.nodes[1], "jobs", begin(&cluster.nodes[1], "jobs"));
    publish(&mut worker, "", "jobs", "next");
    assert_eq!(worker.message(1).text(), "next");
    assert_eq!(cluster.consumer_on(0, 0, &Consume::no_ack("dead")).messages(1, 2), ["filler", "poison"]);
}
