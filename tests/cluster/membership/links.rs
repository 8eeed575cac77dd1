//! How nodes find each other, and encrypt their links.

use posthouse_testkit::{Options, program};

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::{await_confirm, publish, quorum};
use crate::management::eventually;

#[test]
fn nodes_are_found_by_name_and_refuse_one_without_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path().to_str().unwrap();
    assert!(program().args(["ctl", "make_certificates", folder]).output().unwrap().status.success());
    let by_name = |_, mut options: Options| {
        for (_, peers) in options.listeners.iter_mut().filter(|(flag, _)| *flag == "--cluster-peers") {
            // The C library refuses a name with an empty label without asking a name server.
            *peers = format!("{},no..name", peers.replace("127.0.0.1", "localhost"));
        }
        options
            .set("POSTHOUSE__CLUSTER__EXPECT", 3)
            .set("POSTHOUSE__TLS__CERTFILE", format!("{folder}/server_certificate.pem"))
            .set("POSTHOUSE__TLS__KEYFILE", format!("{folder}/server_key.pem"))
    };
    let mut cluster = Cluster::start_nodes(3, by_name);
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    peer.select_confirms(1);
    publish(&mut peer, "encrypted");
    await_confirm(&mut peer, 1);
    assert_eq!(cluster.nodes[1].peer().drain(1, "orders"), ["encrypted"]);

    let plain = cluster.start_stranger(&directory.path().join("plain"), &[]);
    let member = &*cluster.nodes[0].process();
    for (process, text) in [
        (&plain, "the other does not"),
        (member, "the other does not"),
        (member, "cannot resolve a node's name"),
    ] {
        eventually(|| process.stderr().lines().any(|line| line.contains(text)).then_some(()));
    }
}
