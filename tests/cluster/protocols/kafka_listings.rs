//! Kafka's listings omit nothing silently while coordinators move.

use posthouse_testkit::kafka::{ApiKey, ErrorCode, KafkaPeer, read_partition, write_partition};
use posthouse_testkit::{Broker, Options};

use crate::cluster::Cluster;
use crate::management::eventually;

/// The name of the group, and the transactional id.
const NAME: &str = "foobar";

fn connect(node: &Broker) -> KafkaPeer {
    KafkaPeer::log_in(node.kafka_address(), "guest", "guest")
}

/// Returns how many groups and transactions a node lists, or its errors.
fn listed(peer: &mut KafkaPeer) -> [Result<i32, i16>; 2] {
    let groups = peer.call((ApiKey::ListGroups, 0), |request| request, |it| Ok((it.i16()?, it.i32()?)));
    let transactions = peer.call_flexible(
        (ApiKey::ListTransactions, 0),
        |request| request.length(Some(0)).length(Some(0)),
        |response| {
            let (_throttle, code, _unknown_states) = (response.i32()?, response.i16()?, response.i8()?);
            Ok((code, i32::from(response.i8()?) - 1))
        },
    );
    [groups, transactions].map(|(code, count)| if code == 0 { Ok(count) } else { Err(code) })
}

/// Starts a cluster with a group and a transactional id. Returns the node that coordinates them too.
fn start() -> (Cluster, Vec<KafkaPeer>, usize) {
    let cluster = Cluster::start_with(Options::kafka);
    let mut peers: Vec<_> = cluster.nodes.iter().map(connect).collect();
    eventually(|| peers[0].describe("t").ok());
    let creates_both = |peer: &mut KafkaPeer| {
        peer.call((ApiKey::FindCoordinator, 0), |it| it.string(NAME), |it| it.i16());
        let committed = peer.call(
            (ApiKey::OffsetCommit, 2),
            |it| write_partition(it.string(NAME).i32(-1).string("").i64(-1), "t").i64(0).string(""),
            read_partition,
        );
        let begun = peer.call(
            (ApiKey::InitProducerId, 0),
            |it| it.string(NAME).i32(60_000),
            |it| it.i32().and_then(|_throttle| it.i16()),
        );
        (committed, begun) == (0, 0)
    };
    let coordinator = eventually(|| peers.iter_mut().position(creates_both));
    (cluster, peers, coordinator)
}

#[test]
fn coordinator_that_moves_between_the_requests_of_a_listing_is_listed() {
    let (cluster, mut peers, coordinator) = start();
    let queue = "amq.posthouse.coordinator.a";
    let successor = (coordinator + 1) % 3;
    // An attempt counts only if its requests are close enough to be one listing.
    let last_answer = eventually(|| {
        let move_to = |node: usize| {
            cluster.nodes[node].ctl(&["transfer_leadership", queue, &crate::cluster::name(node)])
        };
        move_to(coordinator);
        eventually(|| (listed(&mut peers[successor]) == [Ok(0); 2]).then_some(()));
        let began = std::time::Instant::now();
        move_to(successor);
        let answer =
            eventually(|| Some(listed(&mut peers[coordinator])).filter(|all| all.iter().all(Result::is_ok)));
        (began.elapsed().as_secs() < 2).then_some(answer)
    });
    assert_eq!(last_answer, [Ok(1); 2]);
    eventually(|| (listed(&mut peers[coordinator]) == [Ok(0); 2]).then_some(()));
    assert_eq!(listed(&mut peers[successor]), [Ok(1); 2]);
}

#[test]
fn listing_fails_while_a_coordinator_is_missing() {
    let (mut cluster, mut peers, coordinator) = start();
    cluster.nodes[(coordinator + 1) % 3].kill();
    cluster.nodes[coordinator].kill();
    assert_eq!(
        listed(&mut peers[(coordinator + 2) % 3]),
        [Err(ErrorCode::CoordinatorLoadInProgress as i16); 2]
    );
    let http = cluster.nodes[(coordinator + 2) % 3].http();
    for path in ["consumer-groups", &format!("consumer-groups/%2F/{NAME}")] {
        let (status, body) = http.ask("GET", path);
        assert!(status == 503 && body.to_string().contains("no coordinator"), "{path}: {status} {body}");
    }
    assert_eq!(http.ask("GET", "consumer-groups/%2F/other").0, 404, "its coordinator was never used");
}
