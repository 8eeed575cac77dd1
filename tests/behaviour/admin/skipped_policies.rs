//! Operators learn of queues to which a policy does not apply because of one of its keys.

use posthouse_testkit::{Broker, Options, Queue, program, table, text};
use serde_json::json;

use crate::management::eventually;

#[test]
fn skipped_queue_is_named_when_the_policy_is_set_at_the_start_and_among_the_problems() {
    const WARNING: &str =
        "no key of policy 'p' applies to the classic queues 'orders', because it has delivery-limit";
    let mut broker = Broker::start(Options::log().http());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("orders"));
    peer.declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("quorum"))]), ..Queue::durable("other") },
    );
    let definition = r#"{"delivery-limit":7,"dead-letter-exchange":"x","overflow":"reject-publish"}"#;
    let mut set = program();
    set.args(["ctl", "--data-dir"]).arg(broker.data_dir()).args(["set_policy", "p", "^o", definition]);
    let said = set.output().unwrap();
    assert!(said.status.success() && String::from_utf8_lossy(&said.stderr).contains(WARNING), "{said:?}");
    broker.restart();
    eventually(|| broker.log().contains(WARNING).then_some(()));
    let problem = || {
        let problems = broker.http().get("problems");
        problems.as_array().unwrap().iter().find(|row| row["problem"] == "skipped_policy").cloned()
    };
    let queues = json!([{"vhost": "/", "name": "orders", "policy": "p", "keys": ["delivery-limit"]}]);
    assert_eq!(eventually(problem), json!({"problem": "skipped_policy", "count": 1, "queues": queues}));
    broker.ctl(&["set_policy", "--apply-to", "classic_queues", "classic", "^o", definition]);
    eventually(|| problem().is_none().then_some(()));
}
