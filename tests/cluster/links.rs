//! How nodes find each other, and encrypt their links.

use posthouse_testkit::process::Process;
use posthouse_testkit::{Options, free_address, program};

use super::Cluster;
use super::replicated::{await_confirm, publish, quorum};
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

    let mut command = program();
    command.args(["serve", "--amqp", &free_address(), "--http", "off", "--mqtt", "off", "--metrics", "off"]);
    command.arg("--data-dir").arg(directory.path().join("plain"));
    let flags = cluster.options_of("rabbit-4@test", 0).listeners;
    let plain = Process::spawn(command.args(flags.iter().flat_map(|(flag, value)| [flag, value.as_str()])));
    let member = &*cluster.nodes[0].process();
    for (process, text) in [
        (&plain, "the other does not"),
        (member, "the other does not"),
        (member, "cannot resolve a node's name"),
    ] {
        eventually(|| process.stderr().lines().any(|line| line.contains(text)).then_some(()));
    }
}
