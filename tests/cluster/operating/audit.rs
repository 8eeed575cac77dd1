//! Each node has its own audit log, and any node searches all of them.

use posthouse_testkit::Queue;
use serde_json::json;

use crate::audit::{Audit, lines, search};
use crate::cluster::{Cluster, name};

#[test]
fn any_node_finds_the_records_of_all_and_names_those_that_are_down() {
    let audit = Audit::new();
    let mut cluster = Cluster::start_nodes(3, |node, options| audit.of(node, options));
    let nodes = &mut cluster.nodes;
    nodes[0].ctl(&["-n", &name(1), "add_vhost", "shop"]);
    nodes[2].peer().declare_here(1, &Queue::durable("orders"));
    assert_eq!(nodes[1].http().send("POST", "queues/%2F/orders/leases", &json!({})).0, 200);

    let relayed = search(&nodes[2], "action=add_vhost&outcome=succeeded");
    let mut places = lines(&relayed, "node address");
    places.sort();
    assert_eq!(places, [0, 1].map(|node| format!("{} {}", name(node), name(0))));
    assert_eq!(lines(&relayed, "user"), [format!("uid={}", rustix::process::geteuid().as_raw())]);
    let expected = [
        format!("{} amqp succeeded", name(2)),
        format!("{} http begun", name(1)),
        format!("{} http succeeded", name(1)),
    ];
    assert_eq!(lines(&search(&nodes[0], "object=orders"), "node interface outcome"), expected);
    let listed = nodes[0].ctl(&["list_audit", "-s", "--object", "orders", "--of-node", &name(2), "action"]);
    assert_eq!(listed, "declare_queue\n");

    let (mut after, mut starts) = (String::new(), Vec::new());
    for node in (0..3).cycle() {
        let page = nodes[node].http().get(&format!("audit?action=start&count=1&after={after}"));
        starts.extend(lines(page["records"].as_array().unwrap(), "node"));
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    starts.sort();
    assert_eq!(starts, [0, 1, 2].map(name));

    nodes[2].kill();
    let answer = nodes[0].http().call("GET", "audit", None);
    assert!(answer.head.contains(&format!("x-silent-nodes: {}", name(2))), "{}", answer.head);
    (0..3).for_each(|node| assert_eq!(audit.verify(node, &[]), Ok(())));
}
