//! What Kafka's clients leave behind stays within limits, and harms neither running programs nor other virtual hosts.

use std::slice::from_ref;

use posthouse_testkit::kafka::{
    ApiKey, ErrorCode, KafkaPeer, Reader, Record, WireError, outcome, read_partition, write_partition,
};
use posthouse_testkit::{Broker, Options};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::management::eventually;
use crate::protection::alone;

/// The id and the epoch of a producer.
type Producer = (i64, i16);

const NEW: Producer = (-1, -1);

fn small(options: Options) -> Options {
    options.kafka().set("POSTHOUSE__MEMORY__WATERMARK", "16MiB")
}

fn connect(node: &Broker, user: &str) -> KafkaPeer {
    let mut peer = KafkaPeer::log_in(node.kafka_address(), user, "guest");
    eventually(|| peer.describe("t").ok());
    peer
}

/// Long names that all belong to the first coordinator, so that few of them fill it.
fn names(prefix: &str) -> impl Iterator<Item = String> {
    let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let all = (0..).map(move |number| format!("{prefix}-{number:0240}"));
    all.filter(move |name| name.bytes().fold(0xcbf2_9ce4_8422_2325, fnv).is_multiple_of(12))
}

fn name(prefix: &str) -> String {
    names(prefix).next().unwrap()
}

/// Returns the place of the first coordinator among the nodes, and a connection to it.
fn coordinator(nodes: &[Broker], user: &str) -> (usize, KafkaPeer) {
    eventually(|| {
        nodes.iter().enumerate().find_map(|(place, node)| {
            let mut peer = connect(node, user);
            peer.call((ApiKey::FindCoordinator, 0), |it| it.string(&name("probe")), |it| it.i16());
            init(&mut peer, &name("probe"), NEW).is_ok().then_some((place, peer))
        })
    })
}

fn code(response: &mut Reader<'_>) -> Result<i16, WireError> {
    response.i32().and_then(|_throttle| response.i16())
}

fn init(peer: &mut KafkaPeer, name: &str, (id, epoch): Producer) -> Result<Producer, i16> {
    peer.call_flexible(
        (ApiKey::InitProducerId, 4),
        |it| it.string(name).i32(900_000).i64(id).i16(epoch),
        |it| Ok(outcome(code(it)?).and(Ok((it.i64()?, it.i16()?)))),
    )
}

fn begin(peer: &mut KafkaPeer, name: &str, (id, epoch): Producer) -> Result<(), i16> {
    outcome(peer.call(
        (ApiKey::AddPartitionsToTxn, 0),
        |it| write_partition(it.string(name).i64(id).i16(epoch), "t"),
        |it| it.i32().and_then(|_throttle| read_partition(it)),
    ))
}

fn commit(peer: &mut KafkaPeer, name: &str, (id, epoch): Producer) -> Result<(), i16> {
    outcome(peer.call((ApiKey::EndTxn, 2), |it| it.string(name).i64(id).i16(epoch).bool(true), code))
}

fn commit_offset(peer: &mut KafkaPeer, group: &str, next: i64) -> Result<(), i16> {
    let metadata = "m".repeat(4_000);
    outcome(peer.call(
        (ApiKey::OffsetCommit, 2),
        |it| write_partition(it.string(group).i32(-1).string("").i64(-1), "t").i64(next).string(&metadata),
        read_partition,
    ))
}

/// The values of a column of `list_limits`, from each node and virtual host that has the kind.
fn listed(node: &Broker, kind: &str, column: &str) -> Vec<u64> {
    let rows = node.http().get("limits");
    let of_kind = rows.as_array().unwrap().iter().filter(|row| row["kind"] == kind);
    of_kind.map(|row| &row[column]).filter_map(Value::as_u64).collect()
}

/// Repeats a request at all nodes until its coordinator answers.
fn ask<T>(peers: &mut [KafkaPeer], request: impl Fn(&mut KafkaPeer) -> Result<T, i16>) -> Result<T, i16> {
    let passing =
        [ErrorCode::NotCoordinator, ErrorCode::CoordinatorNotAvailable, ErrorCode::ConcurrentTransactions];
    let is_passing = |code: &i16| passing.iter().any(|it| *it as i16 == *code);
    eventually(|| peers.iter_mut().map(&request).find(|answer| !answer.as_ref().is_err_and(is_passing)))
}

/// Makes the coordinator forget ids. Returns a check of the producers that began before that.
fn churn(nodes: &[Broker]) -> impl Fn(&[Broker]) + use<> {
    let connect_all = |nodes: &[Broker]| Vec::from_iter(nodes.iter().map(|node| connect(node, "guest")));
    coordinator(nodes, "guest");
    let peers = &mut connect_all(nodes);
    let [fenced, _successor, idle, stopped, open] = ["sink", "sink", "idle", "stopped", "open"]
        .map(|prefix| ask(peers, |it| init(it, &name(prefix), NEW)).unwrap());
    ask(peers, |it| begin(it, &name("open"), open)).unwrap();
    ask(peers, |it| begin(it, &name("stopped"), stopped)).unwrap();
    ask(peers, |it| commit(it, &name("stopped"), stopped)).unwrap();
    names("sink").skip(2).take(250).for_each(|name| _ = ask(peers, |it| init(it, &name, NEW)).unwrap());
    move |nodes| {
        let (peers, unknown) = (&mut connect_all(nodes), ErrorCode::InvalidProducerIdMapping as i16);
        assert_eq!(ask(peers, |it| begin(it, &name("sink"), fenced)), Err(unknown));
        assert_eq!(ask(peers, |it| commit(it, &name("sink"), fenced)), Err(unknown));
        assert_eq!(ask(peers, |it| init(it, &name("sink"), fenced)), Err(ErrorCode::ProducerFenced as i16));
        assert_eq!(ask(peers, |it| begin(it, &name("idle"), idle)), Ok(()));
        for (prefix, producer) in [("idle", idle), ("stopped", stopped), ("open", open)] {
            assert_eq!(ask(peers, |it| commit(it, &name(prefix), producer)), Ok(()), "{prefix}");
        }
    }
}

#[test]
fn forgetting_ids_spares_running_producers_and_admits_no_fenced_one_after_a_crash() {
    let mut broker = Broker::start(small(alone().http()));
    let ((_, mut connected), lookalike) =
        (coordinator(from_ref(&broker), "guest"), names("sink").nth(1).unwrap());
    let running = init(&mut connected, &lookalike, NEW).unwrap();
    let check = churn(from_ref(&broker));
    assert_eq!(begin(&mut connected, &lookalike, running), Ok(()));
    check(from_ref(&broker));
    eventually(|| listed(&broker, "transactional_ids", "forgotten").pop().filter(|count| *count > 50));
    broker.kill();
    broker.start_again();
    check(from_ref(&broker));
}

#[test]
fn next_coordinator_has_been_charged_for_the_table_and_admits_no_fenced_producer() {
    let mut cluster = Cluster::start_with(|options| small(options.http()));
    let check = churn(&cluster.nodes);
    let charged =
        |kind| listed(&cluster.nodes[0], kind, "bytes").into_iter().filter(|it| *it > 50_000).count();
    eventually(|| (["transactional_ids", "stream_tables"].map(charged) == [1, 2]).then_some(()));
    let (place, _) = coordinator(&cluster.nodes, "guest");
    cluster.nodes.swap(0, place);
    cluster.nodes[0].kill();
    check(&cluster.nodes[1..]);
}

#[test]
fn new_groups_are_refused_only_where_they_have_filled_the_quota() {
    let mut broker = Broker::start(small(alone().http()));
    broker.ctl(&["add_vhost", "tenant"]);
    broker.ctl(&["set_permissions", "-p", "tenant", "guest", ".*", ".*", ".*"]);
    broker.ctl(&["set_vhost_limits", "-p", "tenant", r#"{"max-stored-bytes":1500000}"#]);
    let (_, mut peer) = coordinator(from_ref(&broker), "tenant:guest");
    let groups = names("run").take(1_000).take_while(|it| commit_offset(&mut peer, it, 7).is_ok()).count();
    assert!((140..170).contains(&groups), "{groups} groups of 10 kB");
    for next in 8..10 {
        let (_, mut peer) = coordinator(from_ref(&broker), "tenant:guest");
        assert_eq!(commit_offset(&mut peer, &name("new"), 0), Err(ErrorCode::PolicyViolation as i16));
        assert_eq!(commit_offset(&mut peer, &name("run"), next), Ok(()));
        eventually(|| listed(&broker, "consumer_groups", "count").contains(&(groups as u64)).then_some(()));
        eventually(|| broker.log().contains("consumer groups").then_some(()));
        let (_, mut bystander) = coordinator(from_ref(&broker), "guest");
        assert_eq!(commit_offset(&mut bystander, &name(&next.to_string()), 0), Ok(()));
        assert_eq!(bystander.produce("t", &Record::of("value")), Ok(()));
        broker.restart();
    }
    // The groups alone exceed this quota, and no consumer could change that.
    broker.ctl(&["set_vhost_limits", "-p", "tenant", r#"{"max-stored-bytes":1000000}"#]);
    let usage = ["list_vhost_limits", "-p", "tenant", "--columns", "stored_bytes"];
    eventually(|| listed(&broker, "stored_bytes", "percent").pop().filter(|percent| *percent >= 140));
    eventually(|| {
        broker.ctl(&usage).trim().parse().ok().filter(|bytes: &u64| (1_400_000..3_000_000).contains(bytes))
    });
    let (_, mut peer) = coordinator(from_ref(&broker), "tenant:guest");
    assert_eq!(peer.produce("t", &Record::of("value")), Ok(()));
}

#[test]
fn groups_on_all_nodes_share_one_quota() {
    let cluster = Cluster::start_with(|options| small(options.http()));
    let node = &cluster.nodes[0];
    node.ctl(&["set_vhost_limits", r#"{"max-stored-bytes":1500000}"#]);
    let peers = &mut Vec::from_iter(cluster.nodes.iter().map(|node| connect(node, "guest")));
    let groups = |count| (0..count).map(|number| format!("run-{number:0240}"));
    for group in groups(300) {
        peers[0].call((ApiKey::FindCoordinator, 0), |it| it.string(&group), |it| it.i16());
    }
    node.ctl(&["rebalance"]);
    let mut accepted =
        |count| groups(count).filter(|group| ask(peers, |it| commit_offset(it, group, 7)).is_ok()).count();
    // The nodes learn of each other's groups a moment later.
    assert_eq!(accepted(130), 130);
    eventually(|| listed(node, "stored_bytes", "percent").iter().all(|percent| *percent >= 70).then_some(()));
    let groups = accepted(300);
    assert!((140..240).contains(&groups), "{groups} groups of 10 kB");
    assert!(listed(node, "consumer_groups", "count").len() > 1, "several nodes coordinate groups");
}

/// Returns how many of 1,900 groups are accepted. They count for more than the watermark.
fn accepted_groups(options: Options) -> usize {
    let broker = Broker::start(small(options));
    let (_, mut peer) = coordinator(from_ref(&broker), "guest");
    names("run").take(1_900).take_while(|it| commit_offset(&mut peer, it, 7).is_ok()).count()
}

#[test]
fn groups_may_exceed_the_watermark_by_default() {
    assert_eq!(accepted_groups(alone()), 1_900);
}

#[test]
fn strict_limits_keep_groups_within_the_watermark() {
    let groups = accepted_groups(alone().set("POSTHOUSE__LIMITS__STRICT", true));
    assert!((1_500..1_900).contains(&groups), "{groups}");
}
