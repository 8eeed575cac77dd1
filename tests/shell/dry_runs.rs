//! Every command that can lose something counts it beforehand, and has a dry run that changes nothing.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use posthouse_mqtt::packet::{Qos, Version};
use posthouse_testkit::kafka::{ApiKey, read_partition, write_partition};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, Consume, FieldValue, KafkaPeer, MqttPeer, Options, Queue, table, text};
use serde_json::{Value, json};

use super::{printed, refused, run};
use crate::management::eventually;

/// The commands without a dry run, apart from listings and checks. Each only reads, adds or moves something, replaces
/// what it is given, or stops the broker as a signal does.
const HARMLESS: &str = "\
    add_encryption_key add_member add_super_stream add_user add_vhost alarms authenticate_user browse_queue \
    browse_topic send_record \
    change_password convert_queue copy_messages database_schema declare_binding declare_exchange declare_queue \
    delete_member disable_vhost_deletion_protection enable_feature_flag enable_vhost_deletion_protection eval \
    explain_login export_definitions export_messages grow hash_password import_messages \
    is_running join_cluster listeners make_certificates migrate move_messages node_health_check pause_link \
    pause_queue ping post_upgrade publish rebalance redrive_queue report restart_federation_link restart_shovel \
    resume_external resume_link resume_queue revive rotate_encryption_key scrub server_version set_cluster_name \
    set_disk_free_limit set_global_parameter set_log_level set_permissions set_permissions_globally \
    set_schema set_topic_permissions set_user_limits set_user_tags set_validation set_vhost_limits set_vhost_tags \
    diff_subject show_subject \
    set_vm_memory_high_watermark shrink shutdown start_app status stop trace_mqtt_client trace_off trace_on \
    add_acl create_topic describe_group describe_topic extend_topic search \
    resume_scheduled transfer_leadership update_vhost_metadata version wait";

/// Runs commands, which are separated by semicolons.
#[track_caller]
pub(crate) fn ctl(broker: &Broker, lines: &str) -> String {
    lines.split(';').map(|line| broker.ctl(&Vec::from_iter(line.split_whitespace()))).collect()
}

/// Returns the counts and kinds of a dry run, as in `3 ready messages, 1 queues`.
#[track_caller]
pub(crate) fn losses(broker: &Broker, line: &str) -> String {
    let rows = ctl(broker, &format!("{line} --dry-run"));
    Vec::from_iter(rows.lines().map(|row| row.rsplit_once('\t').unwrap().0.replace('\t', " "))).join(", ")
}

/// Checks these dry runs, and that they change nothing.
#[track_caller]
fn check(broker: &Broker, cases: &[(&str, &str)]) {
    let state = || ctl(broker, "export_definitions -; list_queues; list_scheduled; list_connections name");
    let before = state();
    let counted = Vec::from_iter(cases.iter().map(|(line, _)| (*line, losses(broker, line))));
    assert_eq!(counted, Vec::from_iter(cases.iter().map(|(line, lost)| (*line, (*lost).to_owned()))));
    assert_eq!(state(), before);
}

#[test]
fn every_command_has_a_dry_run_or_is_known_to_be_harmless() {
    let broker = Broker::start(Options::log().standalone("only the table of commands is tested"));
    let overview = printed(&["ctl", "help"], "");
    let names = overview.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut lacking = Vec::new();
    for name in names.filter(|name| !name.starts_with('-')) {
        let reads = ["list_", "check_", "await_"].iter().any(|verb| name.starts_with(verb));
        if reads || name.ends_with("_status") || HARMLESS.split(' ').any(|known| known == name) {
            continue;
        }
        // The broker must know the dry run too. The usage line says which arguments it takes to get that far.
        let (help, mut is_optional) = (printed(&["ctl", "help", name], ""), false);
        let mut words = vec!["ctl", "--data-dir", broker.data_dir().to_str().unwrap(), name, "--dry-run"];
        for word in help.lines().next().unwrap().split(' ').skip(4) {
            is_optional |= word.starts_with('[');
            words.extend((!is_optional).then_some(if word.starts_with("--") { word } else { "1" }));
            is_optional &= !word.contains(']');
        }
        let complaint = String::from_utf8(run(&words, "").stderr).unwrap();
        if ["has no option", "has no dry run", "mistyped arguments", "usage:"]
            .iter()
            .any(|it| complaint.contains(it))
        {
            lacking.push((name, complaint));
        }
    }
    assert!(overview.contains("\n  delete_queue ") && lacking.is_empty(), "{lacking:#?}");
}

#[test]
fn messages_are_counted_for_every_type_of_queue() {
    let broker = Broker::start(Options::log());
    for kind in ["--type classic", "--type quorum", r#"--arguments {"x-database":"default"}"#] {
        ctl(&broker, &format!("declare_queue q {kind}; declare_exchange e --type fanout --auto-delete"));
        ctl(&broker, "declare_binding e q; publish q a --count 4; publish q b --count 2");
        ctl(&broker, "publish --exchange e later --header x-delay=3600000");
        let mut peer = broker.peer();
        peer.prefetch(1, 1, false);
        peer.consume(1, &Consume::from("q"));
        peer.message(1);
        let all = "5 ready messages, 1 unacknowledged messages, 1 consumers, 1 exchanges, 1 queues, 1 bindings, \
                   1 scheduled messages";
        let cases = [
            ("delete_queue q", all),
            ("purge_queue q", "5 ready messages"),
            ("purge_messages q --filter body:a --rate 1", "3 messages"),
            ("purge_messages q --count 2", "2 messages"),
            ("get q --ack --count 9", "5 ready messages"),
            ("get q", ""),
            ("cancel_scheduled --filter body:later", "1 scheduled messages"),
            ("cancel_scheduled --filter body:other", ""),
            ("delete_exchange e", "1 exchanges, 1 bindings, 1 scheduled messages"),
            ("delete_binding e q", "1 exchanges, 1 bindings"),
            ("delete_binding e q --routing-key other", ""),
        ];
        check(&broker, &cases);
        ctl(&broker, "cancel_scheduled --filter body:later; delete_queue q");
        assert!(ctl(&broker, "list_exchanges name").lines().all(|name| name != "e"));
    }
}

#[test]
fn streams_are_counted_with_their_offsets() {
    let broker =
        Broker::start(Options::log().kafka().standalone("the peer does not look for its coordinator"));
    ctl(&broker, "add_super_stream log --partitions 2; publish log-0 m --count 3");
    let mut kafka = KafkaPeer::log_in(broker.kafka_address(), "guest", "guest");
    eventually(|| {
        kafka.call((ApiKey::FindCoordinator, 0), |it| it.string("group"), |it| it.i16());
        let code = kafka.call(
            (ApiKey::OffsetCommit, 0),
            |it| write_partition(it.string("group"), "log").i64(1).string(""),
            read_partition,
        );
        (code == 0).then_some(())
    });
    let mut peer = broker.peer();
    peer.prefetch(1, 3, false);
    let arguments = table([
        ("x-stream-offset", text("first")),
        ("x-stream-consumer-name", text("app")),
        ("x-stream-automatic-offset-tracking", FieldValue::Bool(true)),
    ]);
    peer.consume(1, &Consume { arguments, ..Consume::from("log-0") });
    peer.messages(1, 3);
    peer.ack(1, 1);
    peer.close_channel(1);
    let (held, defined) =
        ("3 messages, 1 stored offsets, 1 offsets of consumer groups", "1 streams, 1 bindings");
    let cases = [
        ("reset_offset --stream log-0 --reference app", "1 stored offsets"),
        ("delete_queue log-0", &format!("{held}, {defined}")),
        ("delete_super_stream log", &format!("{held}, 1 exchanges, {defined}, {defined}")),
    ];
    check(&broker, &cases);
}

#[test]
fn definitions_are_counted_with_what_depends_on_them() {
    let broker = Broker::start(Options::log());
    let schema = r#"{"type":"json","source":"{}"}"#;
    let shovel =
        r#"{"src-uri":"amqp:///w","src-exchange":"amq.topic","dest-uri":"amqp:///w","dest-queue":"q"}"#;
    ctl(
        &broker,
        r#"add_vhost v; add_user u pw; set_permissions -p v u a a a; set_topic_permissions -p v u amq.topic a a;
        set_user_limits u {"max-connections":1,"max-channels":2}; set_vhost_limits -p v {"max-queues":9};
        set_global_parameter g 1; declare_queue -p v q; declare_exchange -p v h --type x-recent-history;
        set_policy -p v wide q {"max-length":9} --priority 1; set_policy -p v narrow q {"max-length":1};
        set_operator_policy -p v cap q {"max-length":99}; declare_binding -p v h q;
        publish -p v --exchange h m --count 3; publish -p v q m --header x-delay=3600000"#,
    );
    ctl(&broker, &format!("set_parameter schema s {schema}; set_parameter schema unused {schema}"));
    ctl(&broker, "set_validation r --exchange amq.topic --schema s");
    let vhost = "1 virtual hosts, 1 queues, 1 exchanges, 1 bindings, 2 policies, 1 permissions, 1 topic permissions, \
                 1 scheduled messages, 3 ready messages, 3 recent messages, 1 operator_policy parameters, \
                 1 vhost-limits parameters";
    let cases = [
        ("delete_vhost v", vhost),
        ("delete_exchange -p v h", "3 recent messages, 1 exchanges, 1 bindings"),
        ("delete_binding -p v h q", "1 bindings"),
        ("delete_user u", "1 users, 1 permissions, 1 topic permissions, 1 limits, 1 limits"),
        ("clear_password u", "1 passwords"),
        ("clear_permissions -p v u", "1 permissions"),
        ("clear_permissions u", ""),
        ("clear_topic_permissions -p v u", "1 topic permissions"),
        ("clear_user_limits u max-channels", "1 limits"),
        ("clear_vhost_limits -p v", "1 limits"),
        ("clear_policy -p v narrow", "1 policies"),
        ("clear_policy -p v wide", "1 policies, unknown messages beyond max-length 1"),
        ("clear_operator_policy -p v cap", "1 policies"),
        (r#"set_policy -p v wide q {"max-length":3} --priority 1"#, ""),
        (r#"set_policy -p v wide q {"max-length":1,"overflow":"reject-publish"} --priority 1"#, ""),
        (r#"set_operator_policy -p v cap q {"message-ttl":5}"#, "unknown messages beyond message-ttl 5"),
        (
            r#"set_parameter -p v operator_policy cap {"pattern":"q","definition":{"max-length":1}}"#,
            "unknown messages beyond max-length 1",
        ),
        (r#"set_parameter -p v vhost-limits limits {"max-queues":8}"#, "1 parameters"),
        (r#"set_parameter -p v vhost-limits limits {"max-queues":9}"#, ""),
        ("clear_global_parameter g", "1 parameters"),
        ("clear_parameter -p v vhost-limits limits", "1 parameters"),
        ("clear_schema unused", "1 parameters"),
        ("clear_validation r", "1 parameters"),
    ];
    check(&broker, &cases);
    assert!(broker.ctl_refused(&["clear_schema", "s", "--dry-run"]).contains("is in use"));
    ctl(&broker, &format!("add_vhost w; set_parameter -p w shovel s {shovel}"));
    assert_eq!(
        losses(&broker, "delete_shovel -p w s"),
        "1 parameters, unknown messages that wait at the source"
    );
}

#[test]
fn import_names_what_it_replaces() {
    let (broker, file) = (Broker::start(Options::log()), tempfile::NamedTempFile::new().unwrap());
    let define = |n: u8| {
        let lines = format!(
            r#"change_password u pw{n}; set_user_tags u t{n}; set_user_limits u {{"max-channels":{n}}};
            set_permissions u a a {n}; set_topic_permissions u amq.topic a {n}; set_global_parameter g {n};
            set_policy p q {{"max-length":{n}}}; update_vhost_metadata / --description {n};
            set_parameter schema s {{"type":"json","source":"{{\"minimum\":{n}}}"}}"#
        );
        ctl(&broker, &lines);
    };
    ctl(&broker, "add_user u pw; declare_queue q");
    define(1);
    let document = ctl(&broker, "export_definitions -");
    std::fs::write(&file, &document).unwrap();
    let import = format!("import_definitions {}", file.path().display());
    check(&broker, &[(&import, "")]);
    define(9);
    ctl(&broker, "publish q m --count 3");
    let all = "unknown messages beyond max-length 1, 1 policies, 1 password hashes, 1 tags, 1 limits, 1 permissions, \
               1 topic permissions, 1 parameters, 1 metadata, 1 parameters";
    check(&broker, &[(&import, all)]);
    let output =
        run(&["ctl", "--data-dir", broker.data_dir().to_str().unwrap(), "import_definitions"], &document);
    assert!(String::from_utf8_lossy(&output.stderr).contains("about to lose tags (1): t9 of"), "{output:?}");
    assert_eq!(losses(&broker, &import), "");
}

#[test]
fn clients_are_counted_with_the_queues_that_end_with_them() {
    let broker = Broker::start(Options::log());
    let (mut lamp, _) = MqttPeer::open(broker.mqtt_address(), &connect("lamp", Version::V311, false));
    lamp.subscribe("own", Qos::AtLeastOnce);
    lamp.subscribe("$share/g/common", Qos::AtLeastOnce);
    lamp.disconnect();
    eventually(|| ctl(&broker, "list_connections").is_empty().then_some(()));
    ctl(&broker, "publish --exchange amq.topic --routing-key own m --count 2");
    ctl(&broker, "publish --exchange amq.topic --routing-key common m --count 3");
    let mut peer = broker.peer();
    peer.declare_here(1, &Queue::exclusive("mine"));
    peer.declare(1, &Queue { auto_delete: true, ..Queue::durable("passing") });
    peer.consume(1, &Consume::from("passing"));
    ctl(&broker, "publish mine m");
    let closed = "1 connections, 1 ready messages, 1 consumers, 1 queues, 1 queues";
    let by_pid = format!("close_connection {} why", ctl(&broker, "list_connections pid"));
    let cases = [
        (
            "delete_mqtt_sessions --client lamp",
            "3 ready messages, 2 ready messages, 1 MQTT sessions, 2 subscriptions",
        ),
        ("close_all_connections why", closed),
        ("close_all_user_connections guest why", closed),
        ("close_all_user_connections other why", ""),
        (&by_pid, closed),
    ];
    check(&broker, &cases);
}

#[test]
fn dry_run_is_refused_like_the_real_command() {
    let broker = Broker::start(Options::log());
    ctl(
        &broker,
        "declare_queue q; publish q m; declare_queue s --type stream; declare_exchange e --type fanout",
    );
    ctl(&broker, "declare_binding e q; enable_vhost_deletion_protection /");
    let lines = "delete_queue no; delete_queue q --if-empty; purge_queue s; purge_messages s; delete_vhost /; \
                 delete_exchange e --if-unused; delete_exchange amq.topic; delete_exchange no; delete_user no; \
                 clear_policy no; clear_schema no; cancel_scheduled; cancel_scheduled --id 2; close_connection no why";
    for line in lines.split(';') {
        let words = Vec::from_iter(line.split_whitespace().chain(["--dry-run"]));
        assert_eq!(broker.ctl_refused(&words), broker.ctl_refused(&words[..words.len() - 1]), "{line}");
    }
}

#[test]
fn real_commands_give_notice_on_standard_error_only() {
    let mut broker = Broker::start(Options::log().standalone("its directory is reset"));
    ctl(&broker, r#"declare_queue q; declare_queue d --arguments {"x-database":"default"}; publish d m"#);
    let dir = broker.data_dir().to_str().unwrap().to_owned();
    let said = |line: &str| {
        let output = run(&Vec::from_iter(["ctl", "--data-dir", &dir].into_iter().chain(line.split(' '))), "");
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    said("publish q m --count 3");
    let rows: Value = serde_json::from_str(&said("purge_queue q --dry-run --formatter json")[0]).unwrap();
    assert_eq!(rows, json!([{"count": 3, "what": "ready messages", "of": "queue 'q' in vhost '/'"}]));
    let notice = "posthouse: about to lose ready messages (3): queue 'q' in vhost '/'\n";
    assert_eq!(said("purge_queue q"), ["Purged 3 messages from queue 'q' in vhost '/'\n", notice]);
    said("publish q m --count 3");
    assert_eq!(said("-q purge_messages q --count 1"), ["", ""]);

    assert!(broker.ctl_refused(&["reset", "--dry-run"]).ends_with("stop the node first"));
    broker.stop();
    let stored =
        "2 messages, 1 messages in the default database, 2 queues and streams, 1 virtual hosts, 1 users";
    assert_eq!(losses(&broker, "reset"), stored);
    broker.start_again();
    eventually(|| (ctl(&broker, "list_queues") == "d\t1\nq\t2\n").then_some(()));
    broker.stop();
    assert!(said("reset")[1].contains("about to lose messages (2)"));
    assert_eq!(losses(&broker, "reset"), "");
}

#[test]
fn earlier_broker_is_never_sent_the_real_command_for_a_dry_run() {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("control.sock")).unwrap();
    let earlier = std::thread::spawn(move || {
        [(); 3].map(|()| {
            let (mut socket, mut line) = (listener.accept().unwrap().0, String::new());
            BufReader::new(&socket).read_line(&mut line).unwrap();
            let command = serde_json::from_str::<Value>(&line).unwrap()["command"].take();
            let answer = match command == "purge_queue" {
                true => json!({"v": 1, "ok": {"messages": 2}}),
                false => json!({"v": 1, "kind": "usage", "error": format!("command {command} is not supported yet")}),
            };
            writeln!(socket, "{answer}").unwrap();
            command
        })
    });
    let words = ["ctl", "--data-dir", dir.path().to_str().unwrap(), "purge_queue", "q", "--dry-run"];
    let (code, complaint) = refused(&words);
    assert!(code == 1 && complaint.ends_with("release 0.5 or later; nothing was changed"), "{complaint}");
    assert_eq!(printed(&words[..5], ""), "Purged 2 messages from queue 'q' in vhost '/'\n");
    assert_eq!(earlier.join().unwrap(), ["dry_run", "dry_run", "purge_queue"]);
}
