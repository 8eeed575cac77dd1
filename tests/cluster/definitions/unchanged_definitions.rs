//! `definitions.skip_if_unchanged` while a new file reaches the nodes one by one.

use crate::behaviour::setup::unchanged_definitions::{
    assert_users_are_changed, change_users, skipping, write_definitions,
};
use crate::cluster::Cluster;

#[test]
fn new_file_is_imported_once_and_the_old_one_never_again() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut cluster = Cluster::start_nodes(3, |node, options| skipping(options, directories[node].path()));
    directories[..2].iter().for_each(|directory| write_definitions(directory.path(), "second"));
    cluster.nodes[0].restart();
    cluster.all_print(&[0], &["list_queues", "name"], "second");
    change_users(&cluster.nodes[0]);
    for node in &mut cluster.nodes[1..] {
        node.restart();
        assert_users_are_changed(node);
    }
}
