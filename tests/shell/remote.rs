//! `ctl`, `top`, `pub` and `sub` with a remote broker: TLS, contexts, permissions and audit records.

use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use posthouse_testkit::{Broker, Options, Queue, program};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::dry_runs::ctl;
use crate::audit::{Audit, lines, search};

/// A user's shell with a home of its own, in which `posthouse` and `rabbitmqctl` are the program.
pub(crate) struct Shell(TempDir);

impl Shell {
    pub(crate) fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        for name in ["posthouse", "rabbitmqctl"] {
            let program = std::path::absolute(program().get_program()).unwrap();
            std::os::unix::fs::symlink(program, home.path().join(name)).unwrap();
        }
        Self(home)
    }

    fn run(&self, line: &str) -> Output {
        let (mut shell, home) = (Command::new("sh"), self.0.path());
        shell.args(["-ec", line]).current_dir(home).env_clear().env("HOME", home);
        shell.env("PATH", format!("{}:/usr/bin:/bin", home.display())).output().unwrap()
    }

    #[track_caller]
    pub(crate) fn prints(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub(crate) fn refuses(&self, line: &str, reason: &str) {
        let output = self.run(line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(reason), "{line}: {}: {said}", output.status);
    }

    /// Starts a broker whose authority is `ca.pem`, and returns it with the host and port of its HTTPS.
    pub(super) fn start_with_tls(&self, options: Options) -> (Broker, String) {
        self.prints("posthouse ctl make_certificates tls --client ann; cp tls/ca_certificate.pem ca.pem");
        let file = |name: &str| format!("{}/tls/{name}.pem", self.0.path().display());
        let broker = Broker::start(
            options
                .http()
                .listen("--https", "127.0.0.1:0")
                .set("POSTHOUSE__TLS__CERTFILE", file("server_certificate"))
                .set("POSTHOUSE__TLS__KEYFILE", file("server_key")),
        );
        let overview = broker.http().get("overview");
        let https = overview["listeners"].as_array().unwrap().iter().find(|it| it["protocol"] == "https");
        (broker, format!("localhost:{}", https.unwrap()["port"]))
    }

    /// Adds a user who may use the names that begin with `my`, and a context of the user's name.
    pub(crate) fn add_user(&self, broker: &Broker, name: &str, tag: &str) {
        ctl(
            broker,
            &format!(
                "add_user {name} s3cret; set_user_tags {name} {tag}; set_permissions {name} ^my ^my ^my"
            ),
        );
        self.prints(&format!(
            "echo s3cret | posthouse context add {name} http://{name}@{}",
            broker.http_address()
        ));
    }
}

#[test]
fn context_is_private_and_carries_the_login_the_authority_and_the_virtual_host() {
    let shell = Shell::new();
    let (broker, https) = shell.start_with_tls(Options::log());
    ctl(
        &broker,
        "add_vhost v; add_user ann s3cret; set_user_tags ann management; set_permissions -p v ann .* .* .*",
    );
    shell.refuses(&format!("posthouse ctl --url https://ann:s3cret@{https} ping"), "certificate");
    let ping = format!("posthouse ctl --url https://ann@{https} --ca-file ca.pem ping");
    shell.refuses(&ping, "in POSTHOUSE_PASSWORD");
    shell.refuses(&format!("POSTHOUSE_PASSWORD=wrong {ping}"), "check the password");
    let add =
        format!("umask 0; echo s3cret | posthouse context add c https://ann@{https}/v --ca-file ca.pem");
    shell.prints(&add);
    shell.refuses(&add, "--replace");
    shell.prints(
        "cd tls; posthouse ctl --context c declare_queue q; posthouse pub --context c --queue q -m hello",
    );
    assert_eq!(ctl(&broker, "list_queues -p v"), "q\t1\n");
    assert_eq!(
        shell.prints("posthouse context list").lines().last().unwrap(),
        format!("c\thttps://{https}\tann\tv\t")
    );
    shell.prints(&format!("{add} --replace --messages mqtt://{}", broker.mqtt_address()));
    assert_eq!(shell.prints("posthouse sub --context c -t '$queue/q' -c 1 -W 30"), "hello\n");

    let file = shell.0.path().join(".config/posthouse/contexts/c.toml");
    let modes =
        [&*file, file.parent().unwrap()].map(|path| path.metadata().unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o600, 0o700]);
    shell.refuses(&format!("chmod 640 {}; posthouse ctl --context c ping", file.display()), "chmod 600");
    shell.refuses("posthouse context delete ../c", "only letters");
    shell.refuses("posthouse context delete c; posthouse ctl --context c ping", "there is no context");
}

#[test]
fn context_redirects_no_script_silently() {
    let (shell, remote, local) =
        (Shell::new(), Broker::start(Options::log().http()), Broker::start(Options::log()));
    ctl(&remote, "declare_queue far");
    ctl(&local, "declare_queue near");
    shell.add_user(&remote, "ann", "management");
    std::os::unix::fs::symlink(local.data_dir(), shell.0.path().join("posthouse-data")).unwrap();
    let listed = |start: &str| shell.prints(&format!("{start} -s list_queues name 2>&1"));
    for start in [
        "posthouse ctl",
        "POSTHOUSE_CONTEXT=ann posthouse ctl --data-dir posthouse-data",
        "POSTHOUSE_CONTEXT=ann POSTHOUSE__SERVER__DATA_DIR=posthouse-data posthouse ctl",
    ] {
        assert_eq!(listed(start), "near\n", "{start}");
    }
    let notice = format!("posthouse: using http://{} (POSTHOUSE_CONTEXT=ann)\n", remote.http_address());
    assert_eq!(listed("POSTHOUSE_CONTEXT=ann posthouse ctl"), notice + "far\n");
    shell.refuses("POSTHOUSE_CONTEXT=missing posthouse ctl version", "there is no context");
    shell.prints("POSTHOUSE_CONTEXT=missing rabbitmqctl version");
    shell.refuses("posthouse ctl --context ann --data-dir posthouse-data ping", "without --data-dir");
    shell.refuses("posthouse ctl --context ann stop", "only on the broker's own machine");
}

#[test]
fn even_an_administrator_has_only_the_permissions_of_the_api_and_is_named_in_the_audit_log() {
    let (shell, audit) = (Shell::new(), Audit::new());
    let broker = Broker::start(audit.of(0, Options::log().http().kafka()));
    shell.add_user(&broker, "ann", "administrator");
    shell.add_user(&broker, "bob", "policymaker");
    ctl(&broker, "declare_queue q; publish q m; declare_exchange x; declare_binding x q; create_topic t");
    ctl(&broker, "create_topic mytopic; add_acl --deny bob all topic mytopic; add_vhost v");
    shell.prints("posthouse ctl --context ann declare_queue my-q");
    ctl(&broker, "publish my-q m");
    shell.prints("posthouse ctl --context ann export_messages my-q saved");
    let state = || ctl(&broker, "export_definitions -; list_queues name messages state");
    let before = state();
    let commands = "declare_queue new; delete_queue q; delete_queue q --dry-run; purge_queue q; pause_queue q; \
        resume_queue q; get q; browse_queue q; list_unacknowledged q; export_messages q; import_messages q saved; \
        publish q m; publish --exchange x m; purge_messages q; purge_messages q --dry-run; redrive_queue q; \
        move_messages q my-q; move_messages my-q q; copy_messages q my-q; copy_messages my-q q; declare_exchange y; \
        delete_exchange x; declare_binding x my-q; delete_binding x q; list_stream_tracking t-0; \
        reset_offset --stream t-0 --reference r; declare_queue -p v my-q; list_scheduled -p v; create_topic u; \
        delete_topic t; browse_topic t; send_record t v; delete_binding x q --dry-run";
    for command in commands.split("; ") {
        shell.refuses(&format!("posthouse ctl --context ann -q {command}"), "user 'ann'");
    }
    // Administrators are exempt from ACLs that deny.
    let denied = "browse_topic mytopic; send_record mytopic v; delete_topic mytopic; browse_queue mytopic-0; \
        delete_queue mytopic-0; clear_policy p";
    for command in denied.split("; ") {
        shell.refuses(&format!("posthouse ctl --context bob -q {command}"), "user 'bob'");
    }
    assert_eq!(state(), before);
    let mut owner = broker.peer();
    owner.declare(1, &Queue::exclusive("myself"));
    for command in ["get", "purge_queue", "delete_queue"] {
        shell.refuses(&format!("posthouse ctl --context ann {command} myself"), "exclusive");
    }
    let records = lines(&search(&broker, "user=ann"), "interface address action object outcome");
    for expected in ["declare_queue my-q succeeded", "purge_queue q denied", "delete_topic t denied"] {
        assert!(records.contains(&format!("control 127.0.0.1 {expected}")), "{expected}: {records:#?}");
    }
}

#[test]
fn tags_and_virtual_hosts_limit_remote_commands() {
    let (shell, audit) = (Shell::new(), Audit::new());
    let broker = Broker::start(audit.of(0, Options::log().http()));
    ctl(&broker, "add_vhost v");
    let tags = ["none", "management", "policymaker", "monitoring"];
    tags.iter().for_each(|tag| shell.add_user(&broker, tag, tag));
    for (command, allowed) in [
        ("list_queues", &tags[1..]),
        ("list_queues -p v", &["monitoring"]),
        ("list_connections", &["monitoring"]),
        ("set_policy p x '{\"max-length\":1}'", &["policymaker"]),
        ("set_policy -p v p x '{\"max-length\":1}'", &[]),
        ("list_users", &[]),
        ("delete_vhost v --dry-run", &[]),
    ] {
        let may =
            |tag: &&str| shell.run(&format!("posthouse ctl --context {tag} {command}")).status.success();
        assert_eq!(Vec::from_iter(tags.into_iter().filter(may)), allowed, "{command}");
    }
    assert_eq!(shell.prints("posthouse ctl --context management -s list_vhosts name"), "/\n");
    let mut owner = broker.peer();
    owner.declare(1, &Queue::exclusive("q"));
    assert_eq!(
        shell.prints("posthouse ctl --context management -s list_queues name owner_connection"),
        "q\t\n"
    );
    let records = lines(&search(&broker, "user=management&action=list_queues"), "vhost outcome");
    assert_eq!(records, ["v denied"]);
}

#[test]
fn broker_itself_refuses_local_and_locked_commands() {
    let options = Options::memory().http().set("POSTHOUSE__HTTP__LOCK_OPERATOR_POLICIES", true);
    let broker = Broker::start(options.set("POSTHOUSE__HTTP__LOCK_REPLICAS", true));
    let send = |request: Value| {
        broker.http().call("POST", "ctl", Some(("text/plain", &format!("{request}\n")))).body
    };
    assert_eq!(send(json!({"v": 1, "command": "ping"})), json!({"v": 1, "ok": null}));
    for (command, args) in [
        ("stop", json!({})),
        ("set_log_level", json!({"level": "debug"})),
        ("begin_backup", json!({})),
        ("dry_run", json!({"command": "drain"})),
        ("dry_run", json!({"command": "dry_run", "args": {"command": "ping"}})),
        ("clear_operator_policy", json!({"name": "p"})),
        ("clear_parameter", json!({"component": "operator_policy", "name": "p"})),
        ("shrink", json!({"node": "n"})),
        ("get", json!({"name": "q", "hold": true})),
        ("publish", json!({"bytes": 0, "count": 100_001})),
    ] {
        let answer = send(json!({"v": 1, "command": command, "args": args})).to_string();
        assert!(answer.contains("only on the broker's own machine"), "{command}: {answer}");
    }
    let answer = send(json!({"v": 1, "command": "ping", "node": {"name": "other"}})).to_string();
    assert!(answer.contains("--node works only"), "{answer}");
    let from_page = broker.http().with_header("Origin: http://other.example");
    assert_eq!(from_page.send("POST", "ctl", &json!({})).0, 401);
}

#[test]
fn request_is_limited_by_lines_times_count_and_ctl_splits_long_files() {
    let (shell, broker) = (Shell::new(), Broker::start(Options::memory().http()));
    let request = json!({"v": 1, "command": "publish", "args": {"bytes": 3, "lines": true, "count": 50_001}});
    let answer = broker.http().call("POST", "ctl", Some(("text/plain", &format!("{request}\na\nb")))).body;
    assert!(answer.to_string().contains("more than 100000 messages"), "{answer}");
    ctl(&broker, "declare_queue q");
    let address = broker.http_address();
    shell
        .prints(&format!("seq 100001 >lines; posthouse ctl --url http://{address} publish q --lines <lines"));
    assert_eq!(ctl(&broker, "list_queues"), "q\t100001\n");
}

#[test]
fn top_adds_up_partitions_and_shows_names_as_text() {
    let (shell, broker) = (Shell::new(), Broker::start(Options::log().http().kafka()));
    ctl(
        &broker,
        "declare_queue a\x1b[2J; declare_queue b; publish b m --count 3; create_topic t --partitions 2",
    );
    ctl(&broker, "send_record t v --partition 0; send_record t v --partition 1");
    ctl(&broker, "declare_queue t-2027 --type stream; publish t-2027 m");
    let screen = shell.prints(&format!("posthouse top --url http://{}", broker.http_address()));
    let ends =
        |line: &str| Some(format!("{} {}", line.split_whitespace().next()?, line.rsplit("  ").next()?));
    let expected = ["LENGTH QUEUE", "3 b", "0 a\\u{1b}[2J", "RECORDS TOPIC OR STREAM", "2 t", "1 t-2027"];
    assert_eq!(Vec::from_iter(screen.lines().skip(1).filter_map(ends)), expected, "{screen}");
}
