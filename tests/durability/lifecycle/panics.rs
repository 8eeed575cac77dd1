//! A panic in a lasting thread or task ends the process, and the log names it.

use std::os::unix::process::ExitStatusExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::kafka::Record;
use posthouse_testkit::process::{Process, Signal};
use posthouse_testkit::{Broker, KafkaPeer, Method, Options, Publish, Queue, TIMEOUT, free_address, program};

use crate::audit::Audit;
use crate::protection::Vault;
use crate::protection::standbys::Site;

/// Has the threads and tasks of this name panic when they begin.
pub(crate) fn dooming(name: &str, options: &Options) -> Options {
    options.clone().set("POSTHOUSE_PANIC_IN", name)
}

#[track_caller]
pub(crate) fn assert_dies_of(name: &str, process: &mut Process) {
    let (status, log) = (process.wait(TIMEOUT), process.stderr());
    assert!(log.contains(&format!("the background thread or task '{name}' panicked")), "{log}");
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{log}");
}

/// `cause` may fail, since the broker dies under it.
#[track_caller]
pub(crate) fn assert_dies_after<T>(name: &str, broker: &mut Broker, cause: impl FnOnce(&Broker) -> T) {
    let _kept = catch_unwind(AssertUnwindSafe(|| cause(broker)));
    assert_dies_of(name, broker.process());
}

fn alone() -> Options {
    Options::log().http().standalone("it is about one process")
}

#[test]
fn those_that_begin_with_the_broker_end_it_and_no_message_is_lost() {
    let (audit, vault) = (Audit::new(), Vault::new());
    vault.add_key();
    let (sqlite, nobody) = (vault.path("queues.db"), free_address());
    let config = format!(
        "[database.local]\nurl = 'sqlite:{sqlite}'\n[bridge.far]\naddress = 'mqtt://{nobody}'\ntopics = ['a out']"
    );
    std::fs::write(vault.path("config.toml"), config).unwrap();
    let options = audit
        .of(0, vault.encrypting(alone()))
        .flag("--config", vault.path("config.toml"))
        .kafka()
        .set("POSTHOUSE__TELEMETRY__COLLECTOR", format!("http://{nobody}"))
        .set("POSTHOUSE__BACKUP__TO", vault.target())
        .set("POSTHOUSE__SERVER__EVENT_EXCHANGE", "/");
    let mut broker = Broker::start(options.clone());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("kept"));
    peer.select_confirms(1);
    peer.publish_with(1, &Publish { body: b"one", properties: persistent(), ..Publish::to("", "kept") });
    assert!(matches!(peer.method(1).get(), Method::BasicAck { .. }));
    broker.kill();

    let threads = "scrub posthouse-log posthouse-sync posthouse-files metadata checkpoint rewrite compaction watch \
        page-out page-in dead-letter schedule expiry events statistics rotation audit database backup-schedule";
    let tasks = "listener doorbell control http leases links bridge mqtt-sys coordinators spans certificates \
        mqtt-retained";
    for name in threads.split(' ').chain(tasks.split(' ')) {
        assert_dies_of(name, &mut broker.attempt_start(&dooming(name, &options)));
    }
    broker.start_again();
    assert_eq!(broker.peer().drain(1, "kept"), ["one"]);
}

#[test]
fn those_of_a_backup_end_the_broker() {
    for name in ["backup", "backup-image", "backup-lock"] {
        let (vault, mut broker) = (Vault::new(), Broker::start(dooming(name, &alone())));
        assert_dies_after(name, &mut broker, |broker| broker.ctl(&["backup", &vault.target()]));
    }
}

#[test]
fn that_of_a_standby_ends_its_primary() {
    let mut primary = Broker::start(dooming("standby", &alone()));
    let login = Site::of(&primary);
    let _standby = Broker::start(login.options([primary.http_address()]));
    assert_dies_of("standby", primary.process());
}

#[test]
fn that_of_a_shovel_ends_the_broker() {
    let shovel = r#"{"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"}"#;
    let mut broker = Broker::start(dooming("link", &alone()));
    assert_dies_after("link", &mut broker, |broker| broker.ctl(&["set_parameter", "shovel", "s", shovel]));
}

#[test]
fn that_which_forwards_records_ends_the_broker() {
    let mut broker = Broker::start(dooming("forward", &alone().kafka()));
    let (mut producer, mut peer) =
        (KafkaPeer::log_in(broker.kafka_address(), "guest", "guest"), broker.peer());
    producer.describe("orders").unwrap();
    peer.declare(1, &Queue::durable("copies"));
    peer.bind(1, "copies", "orders", "0");
    assert_dies_after("forward", &mut broker, |_| producer.produce("orders", &Record::of("one")));
}

#[test]
fn full_disk_under_standard_error_causes_no_panic() {
    let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new("sh"));
    command.args(["-c", r#"exec "$0" "$@" 2>/dev/full"#]).arg(program().get_program());
    command.args("serve --amqp 127.0.0.1:0 --http off --metrics off --mqtt off --web-mqtt off".split(' '));
    let mut process = Process::spawn(command.arg("--data-dir").arg(dir.path()));
    assert!(process.line(TIMEOUT).is_some_and(|line| line.starts_with("listening")));
    process.signal(Signal::TERM);
    assert!(process.wait(TIMEOUT).success());
}
