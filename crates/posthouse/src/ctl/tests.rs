//! Parsing of command lines, their errors, and the output.

use serde_json::json;

use std::time::Duration;

use super::command_line::parse;
use super::*;

fn request(line: &str) -> Request {
    match parse(line.split(' ').map(str::to_owned).collect()).unwrap() {
        Asked::Request(request) => *request,
        Asked::Help(about) => panic!("help about {about:?}"),
    }
}

fn refusal(line: &str) -> String {
    parse(line.split(' ').map(str::to_owned).collect()).expect_err("must be refused")
}

fn args(line: &str) -> Value {
    Value::Object(request(line).args)
}

#[test]
fn arguments_are_sent_by_name() {
    assert_eq!(args("add_user bob pw"), json!({"name": "bob", "password": "pw"}));
    assert_eq!(args("add_user bob"), json!({"name": "bob"}), "the password comes from standard input");
    assert_eq!(args("set_user_tags bob a b"), json!({"name": "bob", "tags": ["a", "b"]}));
    assert_eq!(args("set_user_tags bob"), json!({"name": "bob", "tags": []}));
    let expected = json!({"user": "bob", "vhost": "v", "configure": "c", "write": "w", "read": "r"});
    for line in [
        "set_permissions -p v bob c w r",
        "-p v set_permissions bob c w r",
        "set_permissions bob c w r --vhost=v",
        "--data-dir x set_permissions bob -p v -- c w r",
    ] {
        assert_eq!(args(line), expected, "{line}");
    }
    let expected =
        json!({"name": "n", "pattern": "^a", "definition": "{}", "priority": -2, "apply_to": "all"});
    for line in ["set_policy n ^a {} --priority -2", "--priority=-2 set_policy n ^a {} --apply-to all"] {
        assert_eq!(args(line), expected, "{line}");
    }
    assert_eq!(args("add_user -- -b -c"), json!({"name": "-b", "password": "-c"}));
    assert_eq!(args("delete_queue --if-empty q"), json!({"name": "q", "if_empty": true}));
}

#[test]
fn every_command_is_in_the_table_of_remote_commands() {
    let names = commands::all().map(|command| command.name);
    let missing: Vec<_> =
        names.filter(|name| posthouse_control::remote::table::reach(name).is_none()).collect();
    assert!(missing.is_empty(), "add {missing:?} to crates/control/src/remote/commands.txt");
}

#[test]
fn options_may_stand_anywhere() {
    let request = request("-q list_queues --data-dir=/d messages,name consumers --formatter json");
    assert_eq!(request.columns, ["messages", "name", "consumers"]);
    assert_eq!(request.formatter, Formatter::Json);
    assert!(request.quiet && request.headers);
    assert_eq!(socket_path(&request).ok(), Some("/d/control.sock".into()));
    assert_eq!(super::tests::request("list_queues").columns, ["name", "messages"]);
    assert_eq!(super::tests::request("list_queues --columns name").columns, ["name"]);
    let given = super::tests::request("ping --control-socket /s --data-dir /d");
    assert_eq!(socket_path(&given).ok(), Some("/s".into()));
}

/// Monitoring scripts call it like this.
#[test]
fn options_of_rabbitmqctl_may_stand_before_the_command() {
    let own = rustix::system::uname().nodename().to_string_lossy().into_owned();
    for line in [
        format!("-n rabbit@{own} -t 10 -q list_queues name"),
        format!("--node=rabbit@{own}.example.org --longnames --timeout 10 -s list_queues name"),
        "-n rabbit@localhost -l --timeout=10 list_queues name --quiet".to_owned(),
        "--node rabbit -q -t 10 list_queues name".to_owned(),
    ] {
        let request = request(&line);
        assert_eq!((request.command.name, request.timeout), ("list_queues", Some(Duration::from_secs(10))));
        assert!(request.quiet && request.columns == ["name"], "{line}");
        assert!(request.node.unwrap().is_local, "{line}");
    }
    assert!(!request("-n rabbit@elsewhere purge_queue q").node.unwrap().is_local);
}

#[test]
fn help_has_a_line_for_each_command_and_a_page_for_one() {
    let overview = help::overview();
    for command in commands::all() {
        assert!((1..=80).contains(&command.about.len()), "{}: {}", command.name, command.about);
        assert_eq!(
            overview
                .lines()
                .filter(|line| line.trim_start().starts_with(&format!("{} ", command.name)))
                .count(),
            1
        );
    }
    for line in ["help set_policy", "set_policy --help", "-? set_policy", "set_policy n --help"] {
        let asked = parse(line.split(' ').map(str::to_owned).collect()).unwrap();
        assert!(matches!(asked, Asked::Help(Some(command)) if command.name == "set_policy"), "{line}");
    }
    assert!(matches!(parse(vec!["--help".into()]).unwrap(), Asked::Help(None)));
    let page = help::of(commands::find("convert_queue").unwrap());
    assert!(page.starts_with("usage: posthouse ctl convert_queue [-p VHOST] --to TO NAME\n"), "{page}");
}

#[test]
fn missing_command_is_refused_and_help_is_named() {
    let refused = parse(Vec::new()).expect_err("must be refused");
    assert_eq!(refused, "expected a command, \"posthouse ctl help\" lists them");
}

#[test]
fn wrong_arguments_are_refused_in_one_line() {
    for (line, expected) in [
        ("-q", "expected a command, \"posthouse ctl help\" lists them"),
        (
            "sync_queue",
            "command \"sync_queue\" is not supported yet, \"posthouse ctl help\" lists those that are",
        ),
        ("lst_queus name", "there is no command \"lst_queus\", the nearest is list_queues"),
        ("help ad_user", "there is no command \"ad_user\", the nearest is add_user"),
        ("frobnicate", "there is no command \"frobnicate\", \"posthouse ctl help\" lists all"),
        ("convert_queue q", "usage: posthouse ctl convert_queue [-p VHOST] --to TO NAME, got no --to"),
        ("-t soon ping", "--timeout: expected a whole number of seconds from 1, got \"soon\""),
        (
            "add_user",
            "usage: posthouse ctl add_user [--pre-hashed-password] NAME [PASSWORD], got 0 arguments",
        ),
        (
            "add_user bob se cret",
            "usage: posthouse ctl add_user [--pre-hashed-password] NAME [PASSWORD], got 3 arguments",
        ),
        (
            "set_permissions u c w",
            "usage: posthouse ctl set_permissions [-p VHOST] USER CONFIGURE WRITE READ, got 3 arguments",
        ),
        ("list_users -p v", "list_users takes no -p"),
        ("list_users --fast", "list_users has no option --fast"),
        ("list_users --priority 3", "list_users has no option --priority"),
        ("set_policy n ^a {} --priority x", "--priority: expected a whole number, got \"x\""),
        ("set_policy n ^a {} --priority", "expected a value after --priority, got nothing"),
        (
            "set_policy n ^a",
            "usage: posthouse ctl set_policy [-p VHOST] [--priority PRIORITY] [--apply-to APPLY_TO] [--dry-run] NAME \
             PATTERN DEFINITION, got 2 arguments",
        ),
        ("list_users x", "list_users: no column \"x\", expected some of user, tags"),
        ("status --columns x", "status has no columns"),
        ("status --formatter csv", "--formatter: status has no table to write as csv"),
        ("status --formatter xml", "--formatter: expected table, json or csv, got \"xml\""),
        ("list_queues -p", "expected a value after -p, got nothing"),
        ("ping -q=1", "expected -q without a value"),
    ] {
        assert_eq!(refusal(line), expected);
    }
}

#[test]
fn every_command_is_accepted_by_the_control_socket() {
    // `publish` and `browse_topic` do not send their options as they are. Tests with a broker run them.
    let is_sent = |command: &&commands::Command| {
        !matches!(command.answer, Answer::Published | Answer::Certificates)
            && command.by_ctl.is_none()
            && !["reset", "force_standalone_boot", "browse_topic"].contains(&command.name)
    };
    for command in commands::all().filter(is_sent) {
        let mut fields = serde_json::Map::new();
        let has_file = matches!(
            command.answer,
            Answer::Document | Answer::Imported | Answer::MessagesExported | Answer::MessagesImported
        );
        let is_file = |name: &str| name == "file" && has_file;
        for name in command.positional.iter().filter(|name| !is_file(name)) {
            fields.insert((*name).to_owned(), Value::from("x"));
        }
        if let commands::Rest::List(name) = command.rest {
            fields.insert(name.to_owned(), json!(["x"]));
        }
        if command.vhost {
            fields.insert("vhost".to_owned(), Value::from("x"));
        }
        if matches!(command.answer, Answer::Imported | Answer::MessagesImported) {
            fields.insert("bytes".to_owned(), json!(1));
        }
        // Handled by the command itself and not sent to the broker.
        let own = if matches!(command.answer, Answer::Steps(_)) { "rate" } else { "format" };
        for option in command.options.iter().filter(|option| option.name != own) {
            let value = match option.kind {
                commands::OptionKind::Number => json!(1),
                commands::OptionKind::Pairs => json!({"x": "x"}),
                _ => json!("x"),
            };
            fields.insert(option.name.to_owned(), value);
        }
        fields.extend(command.flags.iter().map(|flag| ((*flag).to_owned(), Value::from(true))));
        let ask = |fields: &serde_json::Map<String, Value>| {
            posthouse_control::commands::Command::new(command.name, &Value::Object(fields.clone()))
        };
        assert!(ask(&fields).is_ok(), "{}: {:?}", command.name, ask(&fields).err());
        for option in command.options.iter().filter(|option| option.default.is_none()) {
            let mut fields = fields.clone();
            fields.remove(option.name);
            let required = command.required.contains(&option.name);
            assert_eq!(ask(&fields).is_err(), required, "{} without {}", command.name, option.flag());
        }
        if let Answer::Rows { shown, columns, .. } = command.answer {
            assert!(shown.iter().all(|name| columns.contains(name)), "{}", command.name);
        }
    }
}

#[test]
fn tables_have_tabs_and_names_cannot_forge_rows() {
    let rows = json!([
        {"name": "a\nb\t", "n": 1, "x": {"k": [true, null]}},
        {"name": "longer", "n": 23, "x": {}},
    ]);
    let columns = ["name", "n", "x"].map(str::to_owned);
    assert_eq!(
        table::table(&columns, &rows, true, false),
        "name\tn\tx\na\\nb\\t\t1\t[{k,[true, ]}]\nlonger\t23\t[]\n"
    );
    assert_eq!(
        table::table(&columns[..2], &rows, true, true),
        "name  \tn\na\\nb\\t\t1\nlonger\t23\n",
        "the last column is not padded"
    );
    assert_eq!(table::table(&columns[1..2], &rows, false, false), "1\n23\n");
    assert_eq!(table::table(&columns, &json!([]), true, true), "");
    assert_eq!(table::selected(&columns[1..2], &rows), json!([{"n": 1}, {"n": 23}]));
}

#[test]
fn csv_keeps_names_as_text() {
    let rows = json!([{"name": "=1+1", "n": -1}, {"name": "a,\"b\"\n", "n": 2}, {"name": " @x", "n": null}]);
    let expected = "\"name\",\"n\"\r\n\"'=1+1\",\"-1\"\r\n\"a,\"\"b\"\"\\n\",\"2\"\r\n\"' @x\",\"\"\r\n";
    assert_eq!(table::csv(&["name", "n"].map(str::to_owned), &rows, true), expected);
}

#[test]
fn sentences_name_the_change_and_no_password() {
    let said = |line: &str, answer: Value| show(&request(line), &answer);
    let text = said("add_user bob {password}secret", Value::Null);
    assert!(text.starts_with("Adding user \"bob\" ...\n") && !text.contains("secret"), "{text}");
    assert_eq!(
        said("purge_queue q", json!({"messages": 3})),
        "Purged 3 messages from queue 'q' in vhost '/'\n"
    );
    assert_eq!(
        said("convert_queue q --to quorum", json!({"from": "classic"})),
        "Queue 'q' in vhost '/' is a quorum queue now; it was a classic queue\n"
    );
    assert_eq!(
        said("delete_mqtt_sessions --client lamp", json!({"sessions": 2})),
        "Deleted 2 MQTT sessions on vhost '/'\n"
    );
    assert_eq!(said("-q purge_queue q", json!({"messages": 3})), "");
    assert_eq!(said("purge_queue q --formatter json", json!({"messages": 3})), "{\"messages\":3}\n");
    assert_eq!(said("ping --formatter json", Value::Null), "{}\n");
    assert_eq!(said("list_users -s", json!([{"user": "u", "tags": ["a", "b"]}])), "u\t[a, b]\n");
    assert!(said("status", json!({"version": "1"})).starts_with("version: 1\n"));
}
