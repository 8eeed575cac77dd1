//! The commands that scripts and probes use, and what the log says of them.

use std::io::Write;
use std::process::{Command, Stdio};

use posthouse_testkit::{Broker, Handshake, Method, Options, Queue, expect_method, program};
use serde_json::json;

use super::printed;

#[test]
fn thresholds_block_and_resume_publishers_at_once() {
    let broker = Broker::start(Options::log().http());
    for (tight, loose, resource) in [
        (
            &["set_vm_memory_high_watermark", "0"][..],
            &["set_vm_memory_high_watermark", "absolute", "1.5GB"][..],
            "memory",
        ),
        (&["set_disk_free_limit", "900TB"], &["set_disk_free_limit", "1MB"], "disk"),
    ] {
        broker.ctl(tight);
        assert_eq!(broker.ctl(&["alarms", "resource"]), format!("{resource}\n"));
        for check in ["check_alarms", "check_local_alarms"] {
            assert!(broker.ctl_refused(&[check]).starts_with(&format!("{resource} alarm on node ")));
        }
        broker.ctl(loose);
        broker.ctl(&["check_alarms"]);
    }
    let node = &broker.http().get("nodes")[0];
    assert_eq!([&node["mem_limit"], &node["disk_free_limit"]], [1_500_000_000, 1_000_000]);
    assert!(
        broker
            .ctl_refused(&["set_vm_memory_high_watermark", "40"])
            .starts_with("expected a fraction from 0 to 1")
    );
}

#[test]
fn exchanges_and_bindings_are_declared_and_deleted() {
    let broker = Broker::start(Options::log());
    let ctl = |line: &str| broker.ctl(&line.split(' ').collect::<Vec<_>>());
    for line in [
        "declare_queue q",
        "declare_exchange front --type topic",
        "declare_exchange back --type fanout --internal",
        "declare_binding front back --to-exchange --routing-key a.*",
        "declare_binding back q",
        "publish --exchange front --routing-key a.b hello",
    ] {
        ctl(line);
    }
    assert_eq!(ctl("list_queues name messages --formatter csv"), "\"q\",\"1\"\r\n");
    assert!(broker.ctl_refused(&["declare_exchange", "front"]).contains("inequivalent arg 'type'"));
    ctl("delete_binding back q");
    ctl("delete_exchange front");
    assert_eq!(ctl("list_bindings source_name destination_name"), "\tq\n");
    assert!(broker.ctl_refused(&["delete_exchange", "front"]).starts_with("no exchange 'front'"));
}

#[test]
fn user_is_hashed_permitted_everywhere_closed_and_logged() {
    let mut broker = Broker::start(Options::log().flag("--log", "info"));
    let hash = printed(&["ctl", "hash_password", "s3cret"], "");
    let users = json!({"users": [{"name": "ann", "password_hash": hash.trim_end(), "tags": []}]}).to_string();
    printed(&["ctl", "--data-dir", broker.data_dir().to_str().unwrap(), "import_definitions"], &users);
    broker.ctl(&["add_vhost", "v"]);
    broker.ctl(&["set_permissions_globally", "ann", ".*", ".*", ".*"]);
    assert_eq!(broker.ctl(&["list_user_permissions", "ann", "vhost"]), "/\nv\n");
    let (mut ann, mut other) = (broker.peer_with(&Handshake::plain("ann", "s3cret")), broker.peer());
    let report = broker.ctl(&["report"]);
    assert!(
        report.contains("Listing permissions for vhost \"v\"") && !report.contains(hash.trim_end()),
        "{report}"
    );
    broker.ctl(&["close_all_user_connections", "ann", "enough"]);
    expect_method!(ann, 0, Method::ConnectionClose { reply_code, .. } => assert_eq!(reply_code, 320));
    other.declare(1, &Queue::durable("q"));
    broker.ctl(&["change_password", "ann", "s3cret2"]);
    broker.ctl(&["set_policy", "short", "^q", r#"{"max-length": 1}"#]);
    drop((ann, other));
    let log = broker.stop_for_log();
    for part in [
        "Posthouse is starting version=",
        "permission created",
        "user password changed",
        "policy set",
        "connection opened",
    ] {
        assert!(log.contains(part), "{part} in {log}");
    }
    assert!(!log.contains("s3cret"), "{log}");
}

#[test]
fn interrupted_command_says_what_it_has_done() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    let mut command = program();
    command.args(["ctl", "publish", "--lines", "q", "--data-dir"]).arg(broker.data_dir());
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"1\n2\n3\n").unwrap();
    peer.await_counts(1, "q", (3, 0));
    assert!(
        Command::new("sh").args(["-c", &format!("kill -INT {}", child.id())]).status().unwrap().success()
    );
    let output = child.wait_with_output().unwrap();
    let said = "posthouse: ctl: interrupted; 3 messages were processed before that\n";
    assert_eq!((output.status.code(), &*String::from_utf8_lossy(&output.stderr)), (Some(130), said));
}

#[test]
fn completions_know_the_commands_of_ctl() {
    for shell in ["bash", "zsh", "fish"] {
        let script = printed(&["completions", shell], "");
        assert!(
            ["list_queues", "if-empty", "cluster-peers"].iter().all(|word| script.contains(word)),
            "{shell}"
        );
    }
    let dir = tempfile::tempdir().unwrap();
    printed(&["man_pages", dir.path().to_str().unwrap()], "");
    assert!(std::fs::read_to_string(dir.path().join("posthouse-ctl.1")).unwrap().contains("list_queues"));
    let page = std::fs::read_to_string(dir.path().join("posthouse-ctl-add_user.1")).unwrap();
    assert!(page.contains("[PASSWORD]"), "{page}");
}
