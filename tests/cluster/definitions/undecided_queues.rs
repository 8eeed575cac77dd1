//! Streams that their leader knows before the nodes have agreed on them.

use std::process::Child;
use std::thread;

use posthouse_testkit::kafka::{KafkaPeer, Record};
use posthouse_testkit::{Method, Publish, expect_method};

use super::late_deletions::{DELAY, begin};
use crate::cluster::Cluster;
use crate::cluster::replication::catching_up::{LATE, short_log};
use crate::cluster::replication::replicated::quorum;
use crate::cluster::replication::sizes::group_of;
use crate::management::eventually;

/// One for each group.
const QUEUES: [&str; 6] = ["orders", "a", "b", "c", "d", "e"];

impl Cluster {
    fn lead_all_at_first(&self) {
        QUEUES.iter().for_each(|queue| _ = self.nodes[0].peer().declare(1, &quorum(queue)));
        self.move_leaders(&QUEUES, 0);
    }

    /// Lets only the first node know the topic `t`.
    fn begin_topic(&self) -> Child {
        self.nodes[0].fail_at(DELAY, "skip");
        let adding = begin(&self.nodes[0], &["add_super_stream", "t", "--partitions", "12"]);
        self.nodes[0].await_fail_point(DELAY);
        eventually(|| {
            self.nodes[0].ctl(&["list_exchanges", "name"]).lines().any(|it| it == "t").then_some(())
        });
        adding
    }

    fn finish_topic(&self, mut adding: Child) {
        self.nodes[0].fail_at(DELAY, "off");
        adding.wait().unwrap();
        self.all_print(&[0, 1, 2], &["list_queues", "name"], "t-11");
    }

    #[track_caller]
    fn expect_one_at_late(&self, stream: &str) {
        self.move_leaders(&[stream], LATE);
        assert_eq!(self.nodes[LATE].peer().counts(1, stream), (1, 0), "{stream}");
    }
}

#[test]
fn stream_that_a_snapshot_names_too_early_gets_its_later_messages() {
    let mut cluster = Cluster::start_with(short_log);
    cluster.lead_all_at_first();
    cluster.nodes[LATE].kill();
    cluster.outrun_log(0..100);
    let adding = cluster.begin_topic();
    cluster.nodes[LATE].start_again();
    eventually(|| cluster.nodes[LATE].log().contains("installed a snapshot").then_some(()));
    cluster.finish_topic(adding);
    let is_copied =
        |stream: &String| group_of(&cluster.nodes[0], stream) == group_of(&cluster.nodes[0], "orders");
    let stream = (0..12).map(|number| format!("t-{number}")).find(is_copied).unwrap();
    cluster.publish_range(&stream, 0..1);
    cluster.expect_one_at_late(&stream);
}

/// Runs `write`, which gives `t-0` one message, while the topic is undecided.
fn write_early(cluster: &Cluster, write: impl FnOnce() + Send) {
    cluster.lead_all_at_first();
    let adding = cluster.begin_topic();
    thread::scope(|scope| {
        scope.spawn(write);
        // The followers apply whatever each group has recorded meanwhile.
        QUEUES.iter().cycle().take(24).for_each(|queue| cluster.publish_range(queue, 0..1));
        cluster.finish_topic(adding);
    });
    cluster.expect_one_at_late("t-0");
}

#[test]
fn early_kafka_record_reaches_the_followers() {
    let cluster = Cluster::start_nodes(3, |_, options| options.kafka());
    let mut kafka = KafkaPeer::log_in(cluster.nodes[0].kafka_address(), "guest", "guest");
    write_early(&cluster, || eventually(|| kafka.produce("t", &Record::of("early")).ok()));
}

#[test]
fn early_transaction_reaches_the_followers() {
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.send(1, &Method::TxSelect {});
    expect_method!(peer, 1, Method::TxSelectOk {});
    write_early(&cluster, || {
        peer.publish_with(1, &Publish::to("", "t-0"));
        peer.send(1, &Method::TxCommit {});
        expect_method!(peer, 1, Method::TxCommitOk {});
    });
}
