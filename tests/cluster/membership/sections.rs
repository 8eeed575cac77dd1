//! Records with a section on their way between nodes, and nodes that would misread them.

use posthouse_testkit::{Options, Queue};

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;
use crate::conversions::originals::{BODIES, allows_sections, check, import, lines, try_import};
use crate::management::eventually;

const PROTOCOL_MAX: &str = "POSTHOUSE_PROTOCOL_MAX";

#[test]
fn section_travels_between_nodes_and_excludes_the_last_release() {
    // Later versions exclude it without any section.
    let mut cluster = Cluster::start_nodes(3, |_, options: Options| options.http().set(PROTOCOL_MAX, "9"));
    let mut home = cluster.nodes[1].peer();
    home.declare(1, &Queue::durable("classic"));
    home.declare(1, &quorum("replicated"));
    for queue in ["classic", "replicated"] {
        cluster.nodes[0].peer().await_counts(1, queue, (0, 0));
        // The node must have been connected with both others.
        eventually(|| (try_import(&cluster.nodes[0], queue, &lines()).0 == 200).then_some(()));
        check(&cluster.nodes[2], queue);
    }
    let mut peer = cluster.nodes[2].peer();
    assert_eq!(peer.drain(1, "replicated"), BODIES);
    peer.await_counts(1, "replicated", (0, 0));
    cluster.nodes[2].ctl(&["move_messages", "classic", "replicated"]);
    check(&cluster.nodes[0], "replicated");
    home.await_counts(1, "classic", (0, 0));
    import(&cluster.nodes[2], "classic");
    check(&cluster.nodes[1], "classic");

    let directory = tempfile::tempdir().unwrap();
    let old = cluster.start_stranger(directory.path(), &[(PROTOCOL_MAX, "8")]);
    let apart = "the calling node speaks link protocol 8 and the called node 9";
    eventually(|| old.stderr().contains(apart).then_some(()));
    drop(old);
    for node in &mut cluster.nodes {
        node.stop();
        assert!(allows_sections(node));
    }
}

#[test]
fn section_is_refused_while_a_node_has_the_last_release() {
    let earlier_last = |node, options: Options| match node {
        2 => options.set(PROTOCOL_MAX, "8"),
        _ => options.http(),
    };
    let mut cluster = Cluster::start_nodes(3, earlier_last);
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &Queue::durable("q"));
    let (status, text) = try_import(&cluster.nodes[0], "q", &lines());
    assert!(status == 400 && text.contains("upgrade and start all nodes for messages of AMQP 1.0"), "{text}");
    assert_eq!(peer.counts(1, "q"), (0, 0));
    cluster.nodes[0].stop();
    assert!(!allows_sections(&cluster.nodes[0]));
}
