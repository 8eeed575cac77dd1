//! Every node reads and sends the records of partitions that others lead.

use posthouse_testkit::HttpClient;
use serde_json::json;

use crate::cluster::Cluster;
use crate::management::eventually;
use crate::management::messages::records::{READ, SEND, post, values};
use crate::shell::dry_runs::ctl;

#[test]
fn records_are_sent_merged_and_followed_through_every_node_as_acls_allow() {
    let mut cluster = Cluster::start();
    ctl(
        &cluster.nodes[0],
        "add_super_stream t --partitions 3; add_user ann pw; set_user_tags ann management",
    );
    ctl(&cluster.nodes[0], "set_permissions ann ^t$ ^$ ^$");
    cluster.all_print(&[0, 1, 2], &["list_permissions"], "ann");
    let cursor = post(&cluster.nodes[0].http(), READ, &json!({"follow": true}))["cursor"].take();
    for number in 0..9 {
        ctl(&cluster.nodes[number / 3], &format!("send_record t {number} --partition {}", number % 3));
    }
    for node in &cluster.nodes {
        assert_eq!(values(&node.http(), json!({"count": 2})), Vec::from_iter((0..9).rev()));
        assert_eq!(values(&node.http(), json!({"count": 4, "from": "1h"})), Vec::from_iter(0..9));
        assert_eq!(ctl(node, "browse_topic t --partition 1 --from 1 offset value"), "1\t4\n2\t7\n");
        let step = post(&node.http(), READ, &json!({"follow": true, "cursor": cursor, "partition": 2}));
        assert_eq!(step["records"][0]["value"]["text"], "2");
    }
    let statuses = |node: usize| {
        let ann = HttpClient::new(cluster.nodes[node].http_address(), "ann", "pw");
        [(READ, json!({})), (SEND, json!({"value": "9", "partition": 0}))]
            .map(|it| ann.send("POST", it.0, &it.1).0)
    };
    assert_eq!([0, 1, 2].map(statuses), [[401; 2]; 3]);
    for (permission, operation, expected) in
        [("allow", "read", [200, 401]), ("allow", "write", [200, 200]), ("deny", "read", [401, 200])]
    {
        let acl = json!({
            "principal": "User:ann", "permission": permission, "operation": operation, "resource": "topic", "name": "t",
        });
        ctl(&cluster.nodes[0], &format!("set_parameter kafka-acl {permission}-{operation} {acl}"));
        eventually(|| ([0, 1, 2].map(statuses) == [expected; 3]).then_some(()));
    }
    cluster.nodes[0].kill();
    assert_eq!(values(&cluster.nodes[1].http(), json!({"from": "oldest"}))[..9], Vec::from_iter(0..9));
}

#[test]
fn commands_search_and_follow_through_every_node_and_explain_mistakes() {
    let cluster = Cluster::start();
    ctl(
        &cluster.nodes[0],
        "create_topic t; send_record t one --key a; send_record t two --key b --header h=1",
    );
    for node in &cluster.nodes {
        for (options, values) in [
            ("", "two\none\n"),
            ("--from 1h", "one\ntwo\n"),
            ("--key a", "one\n"),
            ("--header h=1", "two\n"),
            ("--value w", "two\n"),
            ("--key c", ""),
        ] {
            assert_eq!(ctl(node, &format!("browse_topic t {options} value")), values, "{options}");
        }
        for (line, reason) in [
            ("browse_topic t --from 3", "an offset from 0 to 2, got 3"),
            ("browse_topic t --from yesterday", "expected newest, oldest"),
            ("browse_topic t --partition 1", "a partition from 0 to 0"),
            ("send_record t v --partition 1", "a partition from 0 to 0"),
            ("send_record t v --schema 7", "the id of a schema"),
        ] {
            let said = node.ctl_refused(&Vec::from_iter(line.split(' ')));
            assert!(said.contains(reason), "{line}: {said}");
        }
    }
    std::thread::scope(|scope| {
        let follow = |node| scope.spawn(move || ctl(node, "browse_topic t --follow --count 1 value"));
        for follower in Vec::from_iter(cluster.nodes.iter().map(follow)) {
            while !follower.is_finished() {
                ctl(&cluster.nodes[0], "send_record t live");
            }
            assert_eq!(follower.join().unwrap(), "live\n");
        }
    });
}
