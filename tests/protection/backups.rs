//! Backups of one broker in a directory.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;

use posthouse_testkit::process::Process;
use posthouse_testkit::{Broker, Options, Queue, TIMEOUT, program, table, text};

use super::{Vault, alone, contents, files, restored, run, send};
use crate::audit::{Audit, lines, search};
use crate::conversions::originals;
use crate::management::eventually;

/// A broker with about 20 MB in the queue `q`.
fn loaded(options: Options) -> Broker {
    let broker = Broker::start(options);
    broker.peer().declare(1, &Queue::durable("q"));
    send(&broker, "q", (0..200).map(|number| vec![number as u8; 100_000]));
    broker
}

/// Flips a bit of the last segment file, at a place that may depend on its length.
fn damage_segment(broker: &Broker, at: fn(usize) -> usize) -> PathBuf {
    let segment = files(broker.data_dir().join("segments")).pop().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 1;
    fs::write(&segment, bytes).unwrap();
    segment
}

#[test]
fn restore_has_definitions_offsets_schedules_and_sessions() {
    let (brokers, vault) = ([Broker::start(alone())], Vault::new());
    contents::fill(&brokers);
    brokers[0].ctl(&["backup", &vault.target()]);
    let mut copy = vault.restored(alone(), &[]);
    let mut peer = copy.peer();
    assert!(peer.get(1, "plaintext-classic", false).unwrap().redelivered);
    peer.close();
    assert!(!copy.ctl(&["list_queues"]).contains("transient"));
    copy.restart();
    contents::check(&copy);
    copy.stop();
    copy.check();
}

#[test]
fn restore_has_the_sections_of_records_and_their_format() {
    let (broker, vault) = (Broker::start(alone()), Vault::new());
    broker.peer().declare(1, &Queue::durable("q"));
    originals::import(&broker, "q");
    broker.ctl(&["backup", &vault.target()]);
    let mut copy = vault.restored(alone(), &[]);
    originals::check(&copy, "q");
    copy.stop();
    assert!(originals::allows_sections(&copy));
}

/// `stored/` has the backup of a cluster with the same contents, of format 1, and `stored_encrypted/` that of one
/// encrypted broker. Their scheduled message is due in 2036.
#[test]
fn backup_of_format_1_is_restored() {
    let target = concat!(env!("CARGO_MANIFEST_DIR"), "/protection/stored");
    contents::check(&restored(target, alone(), &[]));
    let target = format!("{target}_encrypted");
    let with_key = alone().set("POSTHOUSE__ENCRYPTION__KEY_FILE", format!("{target}/keys"));
    contents::check(&restored(&target, with_key, &[]));
}

#[test]
fn second_backup_writes_little_and_old_ones_are_pruned() {
    let (broker, vault) = (loaded(alone()), Vault::new());
    (0..2).for_each(|_| _ = broker.ctl(&["backup", &vault.target()]));
    let written: Vec<_> = vault.list().iter().map(|row| row["written_bytes"].as_u64().unwrap()).collect();
    assert!(written[0] > 20_000_000 && written[1] < 10_000, "{written:?}");
    broker.ctl(&["purge_queue", "q"]);
    broker.ctl(&["backup", &vault.target(), "--keep", "1"]);
    assert_eq!(vault.list().len(), 1);
    let stored: u64 = files(vault.target()).iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!(stored < 100_000, "{stored}");
    run(&["backup", "verify", &vault.target()]).unwrap();
}

#[test]
fn damaged_object_is_named_never_restored_and_written_anew() {
    let (broker, vault) = (loaded(alone()), Vault::new());
    broker.ctl(&["backup", &vault.target()]);
    let object = files(vault.path("target/objects"))
        .into_iter()
        .max_by_key(|file| file.metadata().unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&object).unwrap();
    bytes[1000] ^= 1;
    fs::write(&object, bytes).unwrap();
    let named = format!("{} is damaged", object.display());
    assert!(run(&["backup", "verify", &vault.target()]).unwrap_err().contains(&named));
    let restore = ["restore", &vault.target(), "--data-dir", &vault.path("copy")];
    assert!(run(&restore).unwrap_err().contains(&named));
    assert!(!fs::exists(vault.path("copy")).unwrap());
    broker.ctl(&["backup", &vault.target()]);
    run(&["backup", "verify", &vault.target()]).unwrap();
    assert!(run(&restore).unwrap().contains("1 queue, 200 messages"));
    assert!(run(&restore).unwrap_err().contains("expected an empty directory"));
}

#[test]
fn restore_does_not_guess_among_brokers_or_past_a_damaged_manifest() {
    let vault = Vault::new();
    (0..2).for_each(|_| _ = Broker::start(alone()).ctl(&["backup", &vault.target()]));
    let restore = ["restore", &vault.target(), "--data-dir", &vault.path("copy")];
    assert!(run(&restore).unwrap_err().contains("has backups of several brokers"));
    assert!(run(&["backup", "prune", &vault.target(), "--keep", "1"]).unwrap().contains("Deleted 0 backups"));
    let newest = vault.list()[1]["id"].as_str().unwrap().to_owned();
    fs::write(vault.path(&format!("target/backups/{newest}.json")), "{").unwrap();
    assert!(run(&["backup", "list", &vault.target()]).unwrap().contains("unreadable"));
    assert!(run(&restore).unwrap_err().contains("is damaged"));
}

#[test]
fn audit_log_has_the_end_of_each_backup_and_a_backup_has_its_head() {
    let (vault, audit) = (Vault::new(), Audit::new());
    let broker = Broker::start(audit.of(0, Options::log().http()));
    broker.ctl_refused(&["backup", broker.data_dir().to_str().unwrap()]);
    broker.ctl(&["backup", &vault.target()]);
    let ends = || lines(&search(&broker, "action=backup&interface=broker"), "outcome");
    assert_eq!(eventually(|| Some(ends()).filter(|ends| ends.len() > 1)), ["failed", "succeeded"]);
    let heads = vault.list()[0]["audit_heads"].clone();
    let head = heads.as_object().unwrap().values().next().unwrap();
    audit.verify(0, &["--head", head.as_str().unwrap()]).unwrap();
}

#[test]
fn damaged_segment_fails_a_backup_unless_that_may_be_partial() {
    let (mut broker, vault) = (loaded(alone()), Vault::new());
    broker.restart();
    let segment = damage_segment(&broker, |length| length - 1);
    assert!(
        broker
            .ctl_refused(&["backup", &vault.target()])
            .contains(&format!("{} is damaged", segment.display()))
    );
    assert!(vault.list().is_empty());
    broker.ctl(&["backup", &vault.target(), "--partial"]);
    assert!(
        run(&["restore", &vault.target(), "--data-dir", &vault.path("copy")])
            .unwrap_err()
            .contains("is partial")
    );
    assert!((100..200).contains(&vault.restored(alone(), &["--partial"]).peer().counts(1, "q").0));
}

#[test]
fn damaged_summary_of_an_encrypted_block_fails_a_backup() {
    let vault = Vault::new();
    vault.add_key();
    let mut broker = loaded(vault.encrypting(alone()));
    broker.restart();
    // It follows the headers of the file and of its first block.
    damage_segment(&broker, |_| 69);
    assert!(broker.ctl_refused(&["backup", &vault.target()]).contains("is damaged"));
}

#[test]
fn backup_to_another_target_does_not_count_for_the_schedule() {
    let (own, other) = (Vault::new(), Vault::new());
    let broker = Broker::start(alone().set("POSTHOUSE__BACKUP__TO", own.target()));
    let has_succeeded = || {
        let metrics = broker.http().page("metrics").2;
        let mut values =
            metrics.lines().filter_map(|line| line.strip_prefix("posthouse_backup_last_success"));
        values.any(|value| !value.ends_with(" 0"))
    };
    broker.ctl(&["backup", &other.target()]);
    assert!(!has_succeeded());
    broker.ctl(&["backup"]);
    assert!(has_succeeded());
    std::os::unix::fs::symlink(broker.data_dir(), other.path("link")).unwrap();
    assert!(broker.ctl_refused(&["backup", &other.path("link/new")]).contains("outside the data directory"));
    assert_eq!(broker.http().get("problems").to_string(), "[]");
}

#[test]
fn backup_to_a_silent_server_can_be_cancelled() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = alone()
        .set("POSTHOUSE__S3__ENDPOINT", format!("http://{}", server.local_addr().unwrap()))
        .set("AWS_ACCESS_KEY_ID", "a")
        .set("AWS_SECRET_ACCESS_KEY", "b");
    let broker = Broker::start(options);
    broker.ctl_refused(&["backup", "s3://backups/prod", "--timeout", "1"]);
    let _silent = server.accept().unwrap();
    broker.ctl(&["cancel_backup"]);
    eventually(|| broker.ctl(&["backup_status"]).contains("was cancelled").then_some(()));
    assert_eq!(broker.http().get("problems").to_string(), "[]");
    broker.ctl(&["backup", &Vault::new().target()]);
}

#[test]
fn segment_that_goes_bad_after_a_backup_fails_the_next_one_that_reads_it() {
    let (mut broker, first, second) = (loaded(alone()), Vault::new(), Vault::new());
    broker.restart();
    broker.ctl(&["backup", &first.target()]);
    damage_segment(&broker, |length| length - 1);
    // The first target has the file as it was.
    broker.ctl(&["backup", &first.target()]);
    assert_eq!(first.restored(alone(), &[]).peer().counts(1, "q").0, 200);
    assert!(broker.ctl_refused(&["backup", &second.target()]).contains("is damaged"));
    assert!(second.list().is_empty());
    broker.ctl(&["backup", &second.target(), "--partial"]);
    assert!((100..200).contains(&second.restored(alone(), &["--partial"]).peer().counts(1, "q").0));
}

#[test]
fn interrupted_or_refused_backup_harms_no_earlier_one() {
    let (mut broker, vault) = (Broker::start(alone()), Vault::new());
    broker.peer().declare(1, &Queue::durable("q"));
    send(&broker, "q", ["first"]);
    broker.ctl(&["backup", &vault.target()]);
    let (first, objects) = (vault.list()[0]["id"].as_str().unwrap().to_owned(), vault.path("target/objects"));
    send(&broker, "q", (0..600).map(|number| vec![number as u8; 100_000]));
    let (before, mut command) = (fs::read_dir(&objects).unwrap().count(), program());
    let mut backing_up =
        Process::spawn(command.args(["ctl", "backup", &vault.target(), "--data-dir"]).arg(broker.data_dir()));
    eventually(|| (fs::read_dir(&objects).unwrap().count() > before).then_some(()));
    broker.kill();
    backing_up.wait(TIMEOUT);
    run(&["backup", "verify", &vault.target()]).unwrap();
    broker.start_again();
    broker.ctl(&["backup", &vault.target()]);
    assert_eq!(vault.restored(alone(), &["--id", &first]).peer().drain(1, "q"), ["first"]);
    assert_eq!(vault.restored(alone(), &[]).peer().counts(1, "q").0, 601);

    fs::create_dir(vault.path("blocked")).unwrap();
    fs::write(vault.path("blocked/backups"), "").unwrap();
    assert!(broker.ctl_refused(&["backup", &vault.path("blocked")]).contains("cannot write"));
    assert!(broker.metrics().text("/metrics").1.contains("posthouse_backup_failures_total 1"));
    let inside = broker.data_dir().join("backups");
    assert!(broker.ctl_refused(&["backup", inside.to_str().unwrap()]).contains("outside the data directory"));
}

#[test]
fn restored_broker_stays_away_from_the_target_and_from_bridges_until_it_is_resumed() {
    let (vault, remote) = (Vault::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let scheduled =
        alone().set("POSTHOUSE__BACKUP__TO", vault.target()).set("POSTHOUSE__BACKUP__EVERY", "1s");
    let scheduled = scheduled.set("POSTHOUSE__BACKUP__KEEP", 2);
    let mut original = Broker::start(scheduled.clone());
    eventually(|| original.ctl(&["backup_status", "state", "pruned"]).contains("done\t1").then_some(()));
    assert!(
        !original.metrics().text("/metrics").1.contains("posthouse_backup_last_success_timestamp_seconds 0")
    );
    original.stop();
    let bridge = format!(
        "[bridge.out]\naddress = \"mqtt://{}\"\ntopics = [\"# out 1\"]",
        remote.local_addr().unwrap()
    );
    fs::write(vault.path("bridge.toml"), bridge).unwrap();
    let (before, copy) =
        (vault.list(), vault.restored(scheduled.flag("--config", vault.path("bridge.toml")), &[]));
    eventually(|| copy.ctl(&["list_mqtt_bridges"]).contains("resume_external").then_some(()));
    assert!(copy.ctl_refused(&["backup"]).contains("resume_external"));
    assert!(!copy.http().get("definitions").to_string().contains("restored_from_backup"));
    remote.set_nonblocking(true).unwrap();
    assert!(remote.accept().is_err() && vault.list() == before);
    copy.ctl(&["resume_external"]);
    eventually(|| remote.accept().ok());
    eventually(|| copy.ctl(&["backup_status"]).contains("done").then_some(()));
}

#[test]
fn default_database_is_in_the_backup_and_others_are_left_alone() {
    let vault = Vault::new();
    fs::write(vault.path("own.toml"), format!("[database.own]\nurl = \"sqlite:{}\"", vault.path("own.db")))
        .unwrap();
    let options = alone().flag("--config", vault.path("own.toml"));
    let mut original = Broker::start(options.clone());
    for database in ["default", "own"] {
        original.peer().declare(
            1,
            &Queue { arguments: table([("x-database", text(database))]), ..Queue::durable(database) },
        );
        send(&original, database, ["before"]);
    }
    original.ctl(&["backup", &vault.target()]);
    let copy = vault.restored(options, &[]);
    assert_eq!(copy.peer().drain(1, "default"), ["before"]);
    assert!(copy.ctl(&["list_databases"]).contains("resume_external"));
    send(&original, "own", ["after"]);
    original.stop();
    copy.ctl(&["resume_external"]);
    eventually(|| (copy.ctl(&["list_databases", "state"]) == "running\nrunning\n").then_some(()));
    assert_eq!(copy.peer().drain(1, "own"), ["before", "after"]);
}

#[test]
fn backup_without_the_file_of_the_default_database_is_not_whole() {
    let (vault, mut broker) = (Vault::new(), Broker::start(alone()));
    let queue = Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable("orders") };
    broker.peer().declare(1, &queue);
    send(&broker, "orders", ["confirmed"]);
    broker.stop();
    fs::remove_dir_all(broker.data_dir().join("databases")).unwrap();
    broker.start_again();
    let refusal = broker.ctl_refused(&["backup", &vault.target()]);
    assert!(refusal.contains("default: see posthouse ctl list_databases; --partial skips it"), "{refusal}");
}

#[test]
fn restore_counts_the_messages_of_every_store() {
    let (vault, original) = (Vault::new(), Broker::start(alone()));
    let in_database =
        Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable("database") };
    original.peer().declare(1, &in_database);
    send(&original, "database", ["body"; 100]);
    for kind in ["classic", "quorum", "stream"] {
        original.peer().declare(1, &contents::typed(kind, kind));
        send(&original, kind, ["body"; 100]);
    }
    original.ctl(&["backup", &vault.target()]);
    let said = run(&["restore", &vault.target(), "--data-dir", &vault.path("restored")]).unwrap();
    assert!(said.contains(": 4 queues, 400 messages."), "{said}");
}
