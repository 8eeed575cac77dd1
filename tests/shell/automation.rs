//! What Ansible, Puppet, Chef and shell scripts ask of RabbitMQ's commands. `clients/ansible/` runs real plays.

use posthouse_testkit::{Broker, HttpClient, Options};

use super::rabbitmq_names::{called, outcome};

#[test]
fn empty_password_never_logs_in() {
    let broker = Broker::start(Options::log().http());
    let logs_in = |user: &str, password: &str| {
        HttpClient::new(broker.http_address(), user, password).ask("GET", "whoami").0 == 200
    };
    let hash = broker.ctl(&["hash_password", "secret"]);
    broker.ctl(&["add_user", "ann", hash.trim(), "--pre-hashed-password"]);
    broker.ctl(&["add_user", "bob", ""]);
    for user in ["ann", "bob"] {
        broker.ctl(&["set_user_tags", user, "management"]);
    }
    assert!(logs_in("ann", "secret") && !logs_in("ann", hash.trim()));
    broker.ctl(&["change_password", "ann", ""]);
    for (user, password) in [("ann", "secret"), ("ann", ""), ("bob", "")] {
        assert!(!logs_in(user, password), "{user} with {password:?}");
        broker.ctl_refused(&["authenticate_user", user, password]);
    }
}

#[test]
fn plugins_are_listed_as_they_were_enabled_without_a_broker() {
    let dir = tempfile::tempdir().unwrap();
    for (line, code, printed) in [
        ("enable --offline rabbitmq_shovel rabbitmq_web_stomp", 0, ""),
        ("enable --online rabbitmq_mqtt", 69, ""),
        ("enable rabbitmq_mqtt rabbitmq_top", 69, ""),
        ("-n rabbit@elsewhere enable rabbitmq_mqtt", 64, ""),
        ("list -E -m", 0, "rabbitmq_shovel\nrabbitmq_web_stomp\n"),
        ("list -e -m", 0, "rabbitmq_shovel\nrabbitmq_stomp\nrabbitmq_web_stomp\n"),
        ("is_enabled rabbitmq_stomp rabbitmq_federation", 0, ""),
        ("is_enabled rabbitmq_mqtt", 69, ""),
        ("disable rabbitmq_stomp", 0, ""),
        ("list -e -m", 0, "rabbitmq_shovel\n"),
        ("set rabbitmq_amqp1_0", 0, ""),
        ("list -e -m", 0, "rabbitmq_amqp1_0\n"),
        ("enable --all", 0, ""),
        ("is_enabled rabbitmq_mqtt", 0, ""),
        ("disable --all", 0, ""),
        ("list -e", 0, ""),
    ] {
        let mut command = called(&format!("rabbitmq-plugins -q {line}"), dir.path());
        command.env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.path().join("plugins"));
        assert_eq!(outcome(&mut command), (code, printed.to_owned()), "{line}");
    }
}

#[test]
fn output_has_the_forms_that_tools_parse() {
    let broker = Broker::start(Options::log().set("POSTHOUSE__SERVER__NODE_NAME", "rabbit@a-1"));
    broker.ctl(&["add_vhost", "v"]);
    broker.ctl(&["add_user", "ann", "a\"b"]);
    broker.ctl(&["set_vhost_limits", "-p", "v", r#"{"max-queues":-1}"#]);
    broker.ctl(&["set_user_limits", "ann", r#"{"max-channels":2}"#]);
    broker.ctl(&["declare_queue", "q", "--arguments", r#"{"x-max-length":5,"x-queue-type":"quorum"}"#]);
    let ctl = |line: &str| called(&format!("rabbitmqctl -s -n rabbit {line}"), broker.data_dir());
    for (line, code, expected) in [
        ("-p v list_vhost_limits", 0, r#"{"max-queues":-1}"#),
        ("-p / list_vhost_limits", 0, "{}"),
        ("-p nope list_vhost_limits", 69, ""),
        ("-p / list_vhost_limits --global", 0, "v\t{\"max-queues\":-1}"),
        ("list_user_limits --user ann", 0, r#"{"max-channels":2}"#),
        ("list_user_limits --user guest", 0, "{}"),
        ("list_user_limits --user nope", 67, ""),
        ("list_queues arguments", 0, r#"[{"x-max-length",5},{"x-queue-type","quorum"}]"#),
        ("enable_feature_flag all", 0, ""),
        ("enable_feature_flag nope", 64, ""),
        ("await_online_quorum_plus_one", 0, ""),
        ("rebalance quorum", 0, ""),
        ("eval node().", 0, "'rabbit@a-1'"),
        ("eval halt().", 64, ""),
    ] {
        let (got, printed) = outcome(&mut ctl(line));
        assert_eq!((got, printed.trim_end()), (code, expected), "{line}");
    }
    assert!(outcome(&mut ctl("list_feature_flags")).1.contains("\nmaintenance_mode_status\tenabled\n"));
    for (password, expected) in [("a\\\"b", "{ok,"), ("wrong", "{refused,")] {
        let login = format!("list_to_binary(\"ann\"), list_to_binary(\"{password}\")");
        let check = format!("rabbit_access_control:check_user_pass_login({login}).");
        assert!(outcome(ctl("eval").arg(check)).1.starts_with(expected), "{password}");
    }
}

#[test]
fn quiet_change_of_a_listener_says_that_it_needs_a_restart() {
    let (broker, dir) = (Broker::start(Options::log()), tempfile::tempdir().unwrap());
    for (line, warns) in [
        ("enable --offline rabbitmq_stomp", false),
        ("enable --online rabbitmq_mqtt", true),
        ("enable rabbitmq_shovel", false),
        ("disable rabbitmq_mqtt", true),
    ] {
        let mut command = called(&format!("rabbitmq-plugins -q {line}"), broker.data_dir());
        let output =
            command.env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.path().join("plugins")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("restart the broker"), warns, "{line}");
    }
}

#[test]
fn version_has_the_release_and_the_commit() {
    let (_, printed) = outcome(posthouse_testkit::program().arg("--version"));
    let rest = printed.strip_prefix(concat!("posthouse ", env!("CARGO_PKG_VERSION"))).expect(&printed);
    if std::fs::exists(concat!(env!("CARGO_MANIFEST_DIR"), "/../.git")).unwrap() {
        posthouse_testkit::needs::installed("git", "git");
        let commit = rest.strip_prefix(" (").and_then(|rest| rest.strip_suffix(")\n")).expect(&printed);
        assert!(commit.len() == 8 && u32::from_str_radix(commit, 16).is_ok(), "{printed}");
    }
}
