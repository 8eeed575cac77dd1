//! A remote user has the same permissions through every node.

use posthouse_testkit::{Options, Queue};

use crate::cluster::Cluster;
use crate::shell::dry_runs::ctl;
use crate::shell::remote::Shell;

#[test]
fn remote_commands_reach_queues_of_other_nodes_but_not_exclusive_ones() {
    let (cluster, shell) = (Cluster::start_with(Options::http), Shell::new());
    let mut owner = cluster.nodes[1].peer();
    for queue in [Queue::durable("my-q"), Queue::durable("other"), Queue::exclusive("myself")] {
        owner.declare_here(1, &queue);
    }
    shell.add_user(&cluster.nodes[0], "ann", "management");
    ctl(&cluster.nodes[0], "publish my-q hello; publish other m; publish myself m");
    assert!(shell.prints("posthouse ctl --context ann browse_queue my-q").contains("hello"));
    for command in ["browse_queue", "purge_queue", "delete_queue"] {
        shell.prints(&format!("posthouse ctl --context ann {command} my-q"));
        shell.refuses(&format!("posthouse ctl --context ann {command} other"), "user 'ann'");
        shell.refuses(&format!("posthouse ctl --context ann {command} myself"), "queue 'myself'");
    }
    assert_eq!(ctl(&cluster.nodes[1], "list_queues"), "myself\t1\nother\t1\n");
}
