//! Restores and forced promotions have only whole commits.

use std::slice::from_ref;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, FieldValue, Method, Options, Properties, Publish, Queue, table, text,
};

use super::commit_phases::commit_up_to;
use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;
use crate::durability::transactions::{QUEUES, Relay, commit, kills, publish, transactional};
use crate::protection::contents::typed;
use crate::protection::standbys::{Site, await_caught_up};
use crate::protection::{Vault, alone, confirming, send};

/// Returns restores and forced promotions, each with what `confirmed` has returned before it.
pub(in crate::cluster) fn take_copies<T>(
    nodes: &[Broker],
    change: fn(Options) -> Options,
    confirmed: impl Fn() -> T,
) -> Vec<(Broker, T)> {
    let (site, mut copies) = (Site::of(&nodes[0]), Vec::new());
    for (round, node) in nodes.iter().cycle().take(kills(1)).enumerate() {
        let (vault, before) = (Vault::new(), confirmed());
        // Commits fall between the marks, the cutoffs of different nodes, and the ends.
        let set = |action| ["backup.marked", "backup.cut_off"].map(|point| node.fail_at(point, action));
        set("sleep(150)");
        nodes[0].ctl(&["backup", &vault.target()]);
        set("off");
        copies.push((vault.restored(change(alone()), &[]), before));

        let mut standby = Broker::start(change(site.options([node.http_address()])));
        let before = confirmed();
        await_caught_up(&standby);
        if round % 2 == 0 {
            standby.kill();
            standby.start_again();
        }
        standby.promote(&["--force"]);
        node.ctl(&["forget_standby", crate::protection::standbys::NAME]);
        copies.push((standby, before));
    }
    copies
}

fn relay_with_copies(nodes: &[Broker]) {
    let addresses: Vec<_> = nodes.iter().cycle().take(3).map(Broker::address).collect();
    let mut copies = Vec::new();
    Relay::run(&addresses, 0, |relay| copies = take_copies(nodes, |it| it, || relay.confirmed()));
    copies.iter().for_each(|(copy, hops)| Relay::check(copy.address(), hops));
}

fn in_database(name: &str) -> Queue<'_> {
    Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable(name) }
}

#[test]
fn copies_under_load_have_whole_commits_of_groups_and_nodes() {
    let cluster =
        Cluster::with_relay(|node, name| if node == 1 { Queue::durable(name) } else { quorum(name) });
    relay_with_copies(&cluster.nodes);
}

#[test]
fn copies_under_load_have_whole_commits_of_one_log() {
    let cluster = Cluster::start();
    QUEUES.iter().for_each(|queue| _ = cluster.nodes[1].peer().declare(1, &Queue::durable(queue)));
    relay_with_copies(&cluster.nodes);
}

#[test]
fn copies_under_load_have_whole_commits_that_a_database_decides() {
    let broker = Broker::start(alone());
    broker.peer().declare(1, &in_database(QUEUES[0]));
    QUEUES[1..].iter().for_each(|queue| _ = broker.peer().declare(1, &Queue::durable(queue)));
    relay_with_copies(from_ref(&broker));
}

#[test]
fn copies_under_load_have_whole_commits_that_a_database_prepares() {
    let cluster =
        Cluster::with_relay(|node, name| if node == 0 { in_database(name) } else { Queue::durable(name) });
    relay_with_copies(&cluster.nodes);
}

fn contents(broker: &Broker) -> [String; 3] {
    QUEUES.map(|queue| broker.peer().drain(1, queue).concat())
}

#[test]
fn restore_drops_prepared_parts_without_a_decision_and_an_interrupted_promotion_finishes_them_once() {
    let cluster =
        Cluster::with_relay(|node, name| if node == 2 { Queue::durable(name) } else { in_database(name) });
    let (vault, site) = (Vault::new(), Site::of(&cluster.nodes[0]));
    cluster.nodes.iter().for_each(|node| node.fail_at("commit.decided", "pause"));
    let _peer = commit_up_to(&cluster, "commit.deciding", &[0, 1, 2]);
    cluster.nodes[0].ctl(&["backup", &vault.target()]);
    assert_eq!(contents(&vault.restored(alone(), &[])), ["job", "", ""]);

    cluster.nodes.iter().for_each(|node| node.fail_at("commit.deciding", "off"));
    crate::management::eventually(|| cluster.nodes.iter().find(|node| node.has_reached("commit.decided")));
    let mut standby = Broker::start(site.options([cluster.nodes[0].http_address()]));
    await_caught_up(&standby);
    drop(cluster);
    for point in ["promotion.defined", "promotion.checkpointed"] {
        standby.fail_at(point, "abort");
        standby.ctl_refused(&["promote_standby", "--force"]);
        standby.await_fail_point(point);
        standby.kill();
        match point {
            "promotion.defined" => standby.start_again(),
            _ => standby.start_again_promoted(),
        }
    }
    assert_eq!(contents(&standby), ["", "result", "the largest part"]);
}

/// Returns the committed messages of a stream.
pub(in crate::cluster) fn read_stream(broker: &Broker, stream: &str) -> Vec<String> {
    send(broker, stream, ["end"]);
    let mut peer = broker.peer();
    peer.prefetch(1, u16::MAX, false);
    peer.consume(
        1,
        &Consume { arguments: table([("x-stream-offset", text("first"))]), ..Consume::from(stream) },
    );
    std::iter::repeat_with(|| peer.message(1).text()).take_while(|body| body != "end").collect()
}

#[test]
fn restore_undoes_a_late_commit_and_finishes_an_early_one_in_streams_priorities_and_schedules() {
    let cluster = Cluster::with_relay(|node, name| match node {
        0 => quorum(name),
        1 => Queue { arguments: table([("x-max-priority", FieldValue::I32(5))]), ..Queue::durable(name) },
        _ => typed(name, "stream"),
    });
    let (vault, node) = (Vault::new(), &cluster.nodes[0]);
    let with_headers = |headers| Properties { headers: Some(headers), ..persistent() };
    let number =
        [("x-stream-publisher-reference", text("app")), ("x-stream-publishing-id", FieldValue::I64(1))];
    let numbered = |body| Publish {
        body,
        properties: with_headers(table(number.clone())),
        ..Publish::to("", "journal")
    };
    let mut peer = transactional(node.address());
    cluster.nodes.iter().for_each(|node| node.fail_at("backup.cut_off", "pause"));
    std::thread::scope(|scope| {
        scope.spawn(|| node.ctl(&["backup", &vault.target()]));
        cluster.nodes.iter().for_each(|node| node.await_fail_point("backup.cut_off"));
        publish(&mut peer, "pong", "first");
        peer.publish_with(1, &numbered(b"first"));
        commit(&mut peer);
        cluster.nodes.iter().for_each(|node| node.fail_at("backup.cut_off", "off"));
    });
    let copy = vault.restored(alone(), &[]);
    let mut again = confirming(&copy);
    again.publish_with(1, &numbered(b"repeated"));
    again.confirmed(1, 1);
    assert_eq!((again.counts(1, "pong").0, read_stream(&copy, "journal")), (0, vec!["repeated".to_owned()]));

    // The largest part decides.
    publish(&mut peer, "ping", &"x".repeat(2000));
    publish(&mut peer, "journal", "second");
    for (body, properties) in [
        ("urgent", Properties { priority: Some(4), ..persistent() }),
        ("later", with_headers(table([("x-delay", FieldValue::I32(500))]))),
        ("transient", Properties::default()),
    ] {
        peer.publish_with(1, &Publish { body: body.as_bytes(), properties, ..Publish::to("", "pong") });
    }
    cluster.nodes.iter().for_each(|node| node.fail_at("commit.finishing", "pause"));
    peer.send(1, &Method::TxCommit {});
    cluster.nodes[1].await_fail_point("commit.finishing");
    node.ctl(&["backup", &vault.target()]);
    let copy = vault.restored(alone(), &[]);
    copy.peer().await_counts(1, "pong", (3, 0));
    assert_eq!(copy.peer().drain(1, "pong"), ["urgent", "first", "later"]);
    assert_eq!(read_stream(&copy, "journal"), ["first", "second"]);
}
