//! `posthouse ctl list_...`: every column that is offered is there.

use posthouse_testkit::{Broker, Consume, Options, Queue};

#[test]
fn rows_have_the_columns_that_help_names() {
    let broker = Broker::start(Options::memory());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    peer.publish(1, "", "q", "x");
    peer.publish(1, "", "q", "x");
    peer.consume(1, &Consume::from("q"));
    peer.message(1);
    broker.ctl(&["set_policy", "p", "^q$", r#"{"max-length": 5}"#]);
    broker.ctl(&["set_user_limits", "guest", r#"{"max-channels": 50}"#]);
    let commands = [
        "list_users",
        "list_permissions",
        "list_user_limits",
        "list_vhosts",
        "list_queues",
        "list_exchanges",
        "list_bindings",
        "list_consumers",
        "list_connections",
        "list_channels",
        "list_policies",
    ];
    for command in commands {
        let help = broker.ctl(&[command, "--help"]);
        let columns = help.lines().find_map(|line| line.strip_prefix("Columns: ")).unwrap();
        // A debug build refuses a column that rows lack.
        let rows = broker.ctl(&[command, "--columns", &columns.replace(", ", ",")]);
        assert!(!rows.trim().is_empty(), "{command}");
    }
}
