//! All nodes behave like the same release.

use posthouse_testkit::Options;

use crate::cluster::Cluster;
use crate::compatibility::{behaviour, choose, upgrade_from};

#[test]
fn first_upgraded_node_chooses_for_all_and_later_ones_respect_the_operator() {
    let mut cluster = Cluster::start_with(Options::stomp);
    let assert_all = |cluster: &Cluster, release: &str, columns: usize| {
        cluster.all_print(&[0, 1, 2], &["list_global_parameters"], release);
        for node in &cluster.nodes {
            assert_eq!(behaviour(node), release);
            assert_eq!(node.ctl(&["list_replicas"]).lines().next().unwrap().split('\t').count(), columns);
        }
    };
    assert_eq!(behaviour(&cluster.nodes[2]), "0.4");
    upgrade_from(&mut cluster.nodes[0], "0.3");
    assert_all(&cluster, "0.3", 8);
    choose(&cluster.nodes[2], "0.4");
    upgrade_from(&mut cluster.nodes[1], "0.3");
    assert_all(&cluster, "0.4", 10);
}
