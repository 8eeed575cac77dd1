//! Any node creates or deletes a topic whose exchange another node has deleted.

use crate::cluster::{Cluster, publish};

#[test]
fn topic_without_its_exchange_is_created_again_and_deleted_on_other_nodes() {
    let cluster = Cluster::start();
    let store = |node: usize| {
        let mut peer = cluster.nodes[node].peer();
        peer.select_confirms(1);
        publish(&mut peer, "orders", "1", "kept");
        peer.confirmed_up_to(1, 1);
    };
    let delete_exchange = || {
        cluster.nodes[0].ctl(&["delete_exchange", "orders"]);
        cluster.none_prints(&[1, 2], &["list_exchanges"], "orders");
    };
    cluster.nodes[0].ctl(&["add_super_stream", "orders", "--partitions", "2"]);
    store(0);
    delete_exchange();
    cluster.nodes[1].ctl(&["add_super_stream", "orders", "--partitions", "3"]);
    cluster.all_print(&[0, 2], &["list_bindings", "source_name,destination_name"], "orders\torders-2");
    store(2);
    cluster.all_print(&[0], &["list_queues", "name,messages"], "orders-1\t2");
    delete_exchange();
    // Nothing but their names tells the leftovers of such a super stream from unrelated streams.
    assert!(cluster.nodes[2].ctl_refused(&["delete_super_stream", "orders"]).contains("no super stream"));
    cluster.nodes[2].ctl(&["add_super_stream", "orders", "--partitions", "3"]);
    cluster.nodes[2].ctl(&["delete_super_stream", "orders"]);
    cluster.none_prints(&[0, 1, 2], &["list_queues"], "orders");
}
