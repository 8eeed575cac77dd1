//! Containers of the drop-in image form a cluster by RabbitMQ's commands. Each has a loopback address as its host.

use std::process::Command;

use posthouse_testkit::process::Signal;
use posthouse_testkit::{Broker, Handshake, Options, Peer, Process, TIMEOUT, free_address, program};
use tempfile::TempDir;

const COOKIE: &str = "SHAREDBYALLCONTAINERS";
const SERVER: &str = "rabbitmq-server --amqp 127.0.0.1:0 --mqtt off --web-mqtt off --http off --metrics off";
const JOIN: &str = "ctl join_cluster rabbit@127.0.0.1";

struct Container {
    root: TempDir,
    host: String,
    address: String,
    cookie: &'static str,
}

impl Container {
    fn several<const N: usize>() -> [Self; N] {
        let first = free_address();
        std::array::from_fn(|index| {
            let (root, host) = (tempfile::tempdir().unwrap(), format!("127.0.0.{}", index + 1));
            std::fs::create_dir_all(root.path().join("etc/rabbitmq")).unwrap();
            for name in ["rabbitmqctl", "rabbitmq-server"] {
                std::os::unix::fs::symlink(program().get_program(), root.path().join(name)).unwrap();
            }
            Self { root, address: first.replace("127.0.0.1", &host), host, cookie: COOKIE }
        })
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("PATH=$PWD:$PATH; ctl() {{ rabbitmqctl \"$@\"; }}; {script}")]);
        shell.current_dir(self.root.path()).envs([
            ("POSTHOUSE_RABBITMQ_ROOT", "."),
            ("POSTHOUSE__SERVER__CONTROL_SOCKET", "control"),
            ("POSTHOUSE__CLUSTER__LISTEN_FOR_JOINS", &self.address),
            ("POSTHOUSE__CLUSTER__ADVERTISE", &self.address),
            ("RABBITMQ_NODENAME", &format!("rabbit@{}", self.host)),
            ("RABBITMQ_ERLANG_COOKIE", self.cookie),
        ]);
        shell
    }

    /// Starts the broker as the container's first process.
    fn start(&self) -> Process {
        Process::spawn(&mut self.shell(&format!("exec {SERVER}")))
    }

    /// Runs a script as `docker exec` does, and checks its success and a part of its output.
    #[track_caller]
    fn check(&self, script: &str, succeeds: bool, expected: &str) {
        let output = self.shell(&format!("exec 2>&1; {script}")).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() == succeeds && said.contains(expected), "{script}: {said}");
    }
}

fn stop(mut process: Process) {
    process.signal(Signal::TERM);
    assert!(process.wait(TIMEOUT).success(), "{}", process.stderr());
}

#[test]
fn usual_scripts_form_a_cluster_and_may_run_at_every_start() {
    let all = Container::several();
    let ([first, second, third], [one, two, mut three]) = (&all, all.each_ref().map(Container::start));
    first.check("ctl await_startup; ctl declare_queue safe --type quorum; ctl publish safe before", true, "");
    let usual = format!("ctl stop_app; ctl reset; {JOIN}; ctl start_app");
    std::thread::scope(|scope| {
        scope.spawn(|| second.check(&usual, true, "is running"));
        // Entry points that join in the background stop the broker, and start it again in the foreground.
        third.check(&format!("ctl stop_app; {JOIN} --ram; ctl stop"), true, "deleted users (1)");
    });
    assert!(three.wait(TIMEOUT).success());
    let three = third.start();
    third.check(&format!("{JOIN}; ctl await_online_nodes 3"), true, "");
    second.check("ctl declare_queue own; ctl publish own after", true, "");
    first.check("ctl -n rabbit@127.0.0.2 stop_app", false, "on the node itself");
    for (container, process) in [(first, &one), (second, &two)] {
        container.check("ctl status", true, &format!("OS PID: {}\n", process.id()));
    }

    drop((one, two, three));
    let _running = all.each_ref().map(Container::start);
    std::thread::scope(|scope| {
        for container in [second, third] {
            scope.spawn(|| container.check(&usual, true, "NOT reset"));
        }
    });
    third.check("ctl await_online_nodes 3; ctl get safe", true, "before");
    second.check("ctl get own", true, "after");
    third.check("ctl stop_app; ctl join_cluster rabbit@127.0.0.4", false, "is in another cluster");
    third.check("ctl reset --data-dir var/lib/rabbitmq/mnesia/posthouse; ctl start_app", true, "");
    third.check("ctl cluster_status", true, "Disk Nodes\n\nrabbit@127.0.0.3\n\n");
}

#[test]
fn no_step_loses_a_message_silently() {
    let all = Container::several();
    let ([first, second], [_one, two]) = (&all, all.each_ref().map(Container::start));
    for container in &all {
        container.check("ctl await_startup; ctl declare_queue q; ctl publish q kept", true, "");
        container.check("ctl publish q fleeting --transient", true, "");
    }
    second.check("ctl reset", false, "stop_app");
    second.check("ctl stop_app", true, "about to lose transient messages (1)");
    second.check("ctl stop_app; ctl list_queues", false, "is stopped: run start_app");
    second.check(JOIN, false, "would delete this node's messages (1)");
    second.check("ctl reset --dry-run", true, "1\tmessages");
    second.check("ctl start_app; ctl list_queues", true, "q\t1");
    second.check("ctl stop_app; ctl -q reset", true, "deleted messages (1)");
    second.check(JOIN, false, "would lose transient messages of queue 'q'");
    first.check("ctl list_queues", true, "q\t2");
    assert!(two.stderr().contains("stopping the broker loses transient messages"), "{}", two.stderr());
    stop(two);
}

#[test]
fn open_publisher_prevents_the_first_join() {
    let ([first, second], address) = (Container::several(), free_address());
    let server = format!("exec {}", SERVER.replace("127.0.0.1:0", &address));
    let _running = (Process::spawn(&mut first.shell(&server)), second.start());
    first.check("ctl await_startup", true, "");
    let mut peer = Peer::open(address.parse().unwrap(), &Handshake::default());
    peer.open_channel(1);
    peer.publish(1, "", "nowhere", "m");
    // The answer shows that the broker has read the message.
    peer.open_channel(2);
    second.check(&format!("ctl await_startup; ctl stop_app; {JOIN}"), false, "disconnect all publishers");
}

#[test]
fn wrong_cookie_or_name_changes_nothing() {
    let [first, mut second] = Container::several();
    let one = first.start();
    for (cookie, cause) in [("short", "at least 16 characters"), ("THECOOKIEOFANOTHERCLUSTER", "different")] {
        second.cookie = cookie;
        let two = second.start();
        second.check(
            &format!("ctl await_startup; ctl add_vhost {cookie}; ctl stop_app; {JOIN}"),
            false,
            cause,
        );
        second.check("ctl join_cluster rabbit@127.0.0.2", false, "expected another node");
        second.check("ctl start_app; ctl list_vhosts", true, cookie);
        stop(two);
    }
    assert!(!one.stderr().contains("first member"), "{}", one.stderr());
}

#[test]
fn cookie_opens_no_port_with_the_hardened_profile() {
    let [container] = Container::several();
    let program = program().get_program().to_string_lossy().into_owned();
    let flags = SERVER.trim_start_matches("rabbitmq-server");
    let config = format!("unset POSTHOUSE__CLUSTER__LISTEN_FOR_JOINS; {program} config{flags}");
    container.check(&config, true, ":25672\"");
    container.check(&format!("{config} --profile hardened"), true, "listen_for_joins = \"off\"");
}

#[test]
fn stop_app_is_refused_outside_the_image() {
    let broker = Broker::start(Options::log());
    assert!(broker.ctl_refused(&["stop_app"]).contains("only in the drop-in image"));
    broker.ctl(&["start_app"]);
}
