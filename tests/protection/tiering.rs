//! The store of tiered streams: who may delete its objects, and what happens with wrong settings.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_testkit::s3::{KEY_ID, S3, SECRET};
use posthouse_testkit::{Broker, Options, program};
use serde_json::json;

use super::standbys::{Site, await_caught_up, await_problem};
use super::{Vault, alone, files, files_with, run, run_with, send};
use crate::durability::tiered::{Tier, await_local, declare, expect, keep};
use crate::management::eventually;

const MARKER: &str = "readable";

pub(crate) fn hasty(options: Options) -> Options {
    options.set("POSTHOUSE__TIERING__DELETE_AFTER", "1s")
}

pub(crate) fn publish(broker: &Broker, number: u32) {
    send(broker, "orders", [[&number.to_le_bytes(), MARKER.repeat(20_000).as_bytes()].concat()]);
}

/// Gives the stream `orders` an object with one message.
pub(crate) fn add_object(broker: &Broker, number: u32) {
    declare(broker);
    keep(broker, 0);
    publish(broker, number);
    await_local(broker, "orders", 0);
}

/// Waits for a problem in the overview.
pub(crate) fn await_reason(broker: &Broker, expected: &str) {
    eventually(|| {
        let problems = broker.http().get("problems");
        let mut rows = problems.as_array()?.iter().filter(|row| row["problem"] == "tiering");
        rows.any(|row| row["reason"].as_str().unwrap().contains(expected)).then_some(())
    });
}

/// Waits until the owners of these objects have deleted all that they could by now, as an unrecorded object shows.
pub(crate) fn await_sweep(beside: &[PathBuf]) {
    // An id that was used before may still be marked, and would be deleted without the delay.
    static NEXT_ID: AtomicU64 = AtomicU64::new(u64::MAX);
    let name = format!("1-{0:020}-{0:020}-{1:x}", 0, NEXT_ID.fetch_sub(1, Ordering::Relaxed));
    let strays = Vec::from_iter(beside.iter().map(|object| object.with_file_name(&name)));
    strays.iter().for_each(|stray| fs::write(stray, "?").unwrap());
    eventually(|| strays.iter().all(|stray| !stray.exists()).then_some(()));
}

fn copy_files(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    let paths = [&from.as_ref().join("."), to.as_ref()];
    assert!(std::process::Command::new("cp").arg("-a").args(paths).status().unwrap().success());
}

#[test]
fn snapshot_deletes_no_object_that_the_original_has_recorded_since() {
    let (tier, snapshot) = (Tier::new(), tempfile::tempdir().unwrap());
    let mut original = Broker::start(tier.of(alone()));
    declare(&original);
    publish(&original, 0);
    eventually(|| tier.path().join("stamps").exists().then_some(()));
    copy_files(original.data_dir(), &snapshot);
    original.fail_at("tiering.committed", "pause");
    keep(&original, 0);
    original.await_fail_point("tiering.committed");
    original.kill();
    // As if the original had been stopped for long.
    for hold in files(tier.path().join("holds")) {
        fs::File::open(hold).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let mut copy = Broker::start_on(hasty(tier.of(alone())), snapshot);
    await_sweep(&tier.objects());
    assert_eq!(tier.objects().len(), 1);
    copy.kill();

    // Now the original is the one that is behind, and its new objects are safe too.
    original.start_again_with(hasty(tier.of(alone())));
    await_reason(&original, "a newer copy");
    add_object(&original, 1);
    expect(&original, 0..2);
    original.kill();
    copy.start_again();
    await_sweep(&tier.objects());
    assert_eq!(tier.objects().len(), 2);
    let holds = copy.ctl(&["list_tiering_holds", "name"]);
    copy.ctl(&["release_tiering_hold", holds.lines().find(|it| it.starts_with("uploads-")).unwrap()]);
    eventually(|| tier.objects().is_empty().then_some(()));
}

#[test]
fn objects_stay_for_a_backup_and_then_for_its_restore() {
    let (tier, vault, dir) = (Tier::new(), Vault::new(), tempfile::tempdir().unwrap());
    let original = Broker::start(hasty(tier.of(alone())));
    add_object(&original, 0);
    original.ctl(&["backup", &vault.target()]);
    original.ctl(&["delete_queue", "orders"]);
    let objects = tier.objects();
    await_sweep(&objects);

    let (target, sound) = (vault.target(), fs::read(&objects[0]).unwrap());
    let restore = || run(&["restore", &target, "--data-dir", dir.path().to_str().unwrap()]);
    fs::write(&objects[0], &sound[..1000]).unwrap();
    for refusal in [run(&["backup", "verify", &target]), restore()] {
        assert!(refusal.unwrap_err().contains(objects[0].to_str().unwrap()));
    }
    fs::write(&objects[0], sound).unwrap();
    run(&["backup", "verify", &target]).unwrap();
    assert!(restore().unwrap().contains("1 queue, 1 message."));
    original.ctl(&["backup", &target, "--keep", "1"]);
    await_sweep(&objects);

    let copy = Broker::start_on(hasty(tier.of(alone())), dir);
    add_object(&copy, 1);
    await_sweep(&tier.objects());
    expect(&copy, 0..2);
    copy.ctl(&["delete_queue", "orders"]);
    eventually(|| tier.objects().is_empty().then_some(()));
}

fn backup_holds(broker: &Broker) -> usize {
    broker.ctl(&["list_tiering_holds", "name"]).matches("backup-").count()
}

/// Runs a command that must succeed, and returns its warnings.
pub(super) fn warnings(words: &[&str]) -> String {
    let output = program().args(words).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn copy_of_a_backup_outlives_the_original_only_with_its_own_hold() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let broker = Broker::start(hasty(tier.of(alone())));
    let [target, held, unheld, dir] = ["target", "held", "unheld", "data"].map(|name| vault.path(name));
    (0..2).for_each(|number| add_object(&broker, number));
    let objects = tier.objects();
    broker.ctl(&["backup", &target]);
    copy_files(&target, &held);
    (0..2).for_each(|_| assert!(run(&["backup", "hold", &held]).unwrap().contains(": held")));
    assert_eq!(backup_holds(&broker), 2);
    copy_files(&held, &unheld);
    assert!(warnings(&["backup", "verify", &unheld]).contains("posthouse backup hold"));
    broker.ctl(&["delete_queue", "orders"]);
    broker.ctl(&["backup", &target, "--keep", "1"]);
    await_sweep(&objects);
    assert_eq!(warnings(&["backup", "verify", &held]), "");

    broker.ctl(&["backup", &held, "--keep", "1"]);
    eventually(|| tier.objects().is_empty().then_some(()));
    for words in [&["backup", "verify"][..], &["restore", "--data-dir", &dir], &["backup", "hold"]] {
        let refusal = run(&[words, &[unheld.as_str()]].concat()).unwrap_err();
        assert!(objects.iter().all(|object| refusal.contains(object.to_str().unwrap())), "{refusal}");
    }
}

#[test]
fn pruning_needs_no_store_and_releases_only_the_holds_of_backups_that_are_gone() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let (broker, target) = (Broker::start(tier.of(alone())), vault.target());
    add_object(&broker, 0);
    (0..3).for_each(|_| _ = broker.ctl(&["backup", &target]));
    let oldest = files(vault.path("target/backups")).remove(0);
    let manifest = fs::read(&oldest).unwrap();
    let prune = |keep| warnings(&["backup", "prune", &target, "--keep", keep]);
    fs::rename(tier.path(), vault.path("away")).unwrap();
    assert!(prune("1").contains("keep their holds"));
    fs::create_dir(tier.path()).unwrap();
    assert!(prune("1").contains("may not be mounted"));
    fs::rename(vault.path("away"), tier.path()).unwrap();
    assert_eq!((vault.list().len(), backup_holds(&broker)), (1, 3));
    // As if the pruning had crashed just before it deleted this manifest.
    fs::write(oldest, manifest).unwrap();
    for (keep, holds) in [("2", 2), ("1", 1)] {
        assert_eq!((prune(keep).contains("warning"), backup_holds(&broker)), (false, holds));
    }
    assert!(files(vault.path("target/receipts")).is_empty());
}

#[test]
fn hold_belongs_to_the_original_directory_and_not_to_its_path() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let (broker, target, aside) = (Broker::start(tier.of(alone())), vault.target(), vault.path("aside"));
    add_object(&broker, 0);
    (0..2).for_each(|_| _ = broker.ctl(&["backup", &target]));
    run(&["backup", "hold", &target]).unwrap();
    let holds_after_pruning = || {
        run(&["backup", "prune", &target, "--keep", "1"]).unwrap();
        backup_holds(&broker)
    };
    fs::rename(&target, &aside).unwrap();
    copy_files(&aside, &target);
    assert_eq!(holds_after_pruning(), 2);
    fs::remove_dir_all(&target).and_then(|()| fs::rename(&aside, &target)).unwrap();
    assert_eq!(holds_after_pruning(), 1);
}

#[test]
fn pruning_a_copy_of_backups_leaves_their_holds() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let (broker, target, copy) = (Broker::start(tier.of(alone())), vault.target(), vault.path("copy"));
    add_object(&broker, 0);
    broker.ctl(&["backup", &target]);
    broker.ctl(&["backup", &target]);
    copy_files(&target, &copy);
    for (pruned, holds) in [(copy.as_str(), 2), (target.as_str(), 1)] {
        run(&["backup", "prune", pruned, "--keep", "1"]).unwrap();
        assert_eq!(backup_holds(&broker), holds);
    }
}

#[test]
fn standby_keeps_its_history_and_deletes_that_of_the_primary_only_as_its_heir() {
    let tier = Tier::new();
    let mut east = Broker::start(hasty(tier.of(alone())));
    add_object(&east, 0);
    let (site, hold) = (Site::of(&east), east.ctl(&["list_tiering_holds", "name"]));
    let options = site.options([east.http_address()]);
    await_problem(&Broker::start(options.clone()), "give the standby its tiering.to");
    let mut west = Broker::start(hasty(tier.of(options)));
    await_caught_up(&west);
    add_object(&east, 1);
    eventually(|| east.ctl(&["list_tiering_holds", "objects"]).eq("2\n2\n").then_some(()));
    await_caught_up(&west);
    west.kill();
    east.ctl(&["delete_queue", "orders"]);
    let objects = tier.objects();
    await_sweep(&objects);
    assert!(east.ctl_refused(&["release_tiering_hold", hold.trim()]).contains("lately"));
    east.kill();

    west.start_again();
    west.promote(&["--force"]);
    add_object(&west, 2);
    expect(&west, 0..3);
    west.ctl(&["delete_queue", "orders"]);
    eventually(|| (tier.objects() == objects).then_some(()));
    eventually(|| west.ctl(&["list_tiering_holds", "running"]).contains("false").then_some(()));
    west.ctl(&["release_tiering_hold", hold.trim()]);
    eventually(|| tier.objects().is_empty().then_some(()));
}

#[test]
fn objects_are_encrypted_and_keep_their_keys_listed() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let old = vault.add_key();
    let mut broker = Broker::start(vault.encrypting(tier.of(alone())));
    add_object(&broker, 0);
    let new = vault.add_key();
    broker.ctl(&["rotate_encryption_key"]);
    add_object(&broker, 1);
    let rows = eventually(|| {
        Some(broker.ctl(&["encryption_status", "key", "state"])).filter(|it| !it.contains("replacing"))
    });
    assert!([&old, &new].iter().all(|key| rows.contains(&format!("{key}\ttiered"))), "{rows}");
    assert_eq!(files_with(tier.objects()[0].parent().unwrap(), MARKER), "");
    expect(&broker, 0..2);
    broker.ctl(&["backup", &vault.target()]);
    assert!(vault.list()[0]["keys"].as_str().unwrap().contains(&old));
    vault.drop_older_keys();
    assert!(broker.ctl_refused(&["rotate_encryption_key"]).contains(&old));
    let site = Site::of(&broker);
    let standby = Broker::start(vault.encrypting(tier.of(site.options([broker.http_address()]))));
    await_problem(&standby, &format!("needs the encryption key {old}"));
    assert!(standby.ctl_refused(&["promote_standby"]).contains("at risk"));
    broker.restart();
    await_reason(&broker, &old);
    expect(&broker, 1..2);
}

#[test]
fn settings_without_an_effect_are_refused_or_reported() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let tiering = Broker::start(tier.of(alone()));
    add_object(&tiering, 0);
    tiering.ctl(&["backup", &vault.target()]);
    let plain = vault.restored(alone(), &[]);
    await_reason(&plain, "'orders' in vhost '/' cannot read its tiered messages");
    let stream = |cleanup: &str| {
        let arguments = json!({"x-queue-type": "stream", "x-stream-cleanup-policy": cleanup});
        json!({"durable": true, "arguments": arguments})
    };
    for (broker, cleanup, reason) in [(&plain, "delete", "tiering.to"), (&tiering, "compact", "tiered")] {
        let policy = json!({"local-max-age": "1h", "stream-cleanup-policy": cleanup}).to_string();
        assert!(broker.ctl_refused(&["set_policy", "p", "s", &policy]).contains(reason));
    }
    assert_eq!(plain.http().send("POST", "definitions", &tiering.http().get("definitions")).0, 400);
    tiering.http().send("PUT", "queues/%2F/s", &stream("compact"));
    await_reason(&tiering, "'s' in vhost '/' is not tiered, because it is compacted");
}

#[test]
fn arguments_that_release_0_3_ignored_are_accepted_with_a_warning() {
    let mut broker = Broker::start(alone());
    for (name, arguments) in [
        ("s", json!({"x-queue-type": "stream", "x-local-max-bytes": 1})),
        ("s", json!({"x-queue-type": "stream", "x-local-max-age": "1h"})),
        (
            "c",
            json!({"x-queue-type": "stream", "x-local-max-bytes": 1, "x-stream-cleanup-policy": "compact"}),
        ),
        ("invalid", json!({"x-queue-type": "stream", "x-local-max-age": "soon"})),
        ("classic", json!({"x-local-max-bytes": 1})),
        ("quorum", json!({"x-queue-type": "quorum", "x-kafka-remote-storage": true})),
    ] {
        let queue = json!({"durable": true, "arguments": arguments});
        let (status, body) = broker.http().send("PUT", &format!("queues/%2F/{name}"), &queue);
        assert!(status < 300, "{body}");
    }
    let other = Broker::start(alone());
    assert!(other.http().send("POST", "definitions", &broker.http().get("definitions")).0 < 300);
    await_reason(&other, "is not tiered, because tiering.to is not set");
    let log = broker.stop_for_log();
    assert!(log.contains("'s' in vhost '/' is not tiered"), "{log}");
    for name in ["invalid", "classic", "quorum"] {
        assert!(log.contains(&format!("'{name}' in vhost '/' has no effect")), "{log}");
    }
}

#[test]
fn store_that_was_exchanged_gets_no_uploads() {
    let vault = Vault::new();
    let (store, away) = (vault.path("store"), vault.path("away"));
    let mut broker = Broker::start(hasty(alone()).set("POSTHOUSE__TIERING__TO", &store));
    add_object(&broker, 0);
    broker.kill();
    fs::rename(&store, &away).unwrap();
    broker.start_again();
    publish(&broker, 1);
    await_reason(&broker, "not the store that the streams have used");
    assert!(broker.http().get("queues/%2F/orders")["upload_lag_bytes"].as_u64() > Some(160_000));
    assert!(broker.metrics().text("/metrics").1.contains("posthouse_tiering_failing 1"));
    assert!(broker.ctl_refused(&["backup", &vault.target()]).contains("is missing"));
    assert!(files(&store).is_empty());
    fs::remove_dir_all(&store).and_then(|()| fs::rename(&away, &store)).unwrap();
    let tiered = await_local(&broker, "orders", 0);
    expect(&broker, 0..2);
    let line = format!("posthouse_stream_tiered_bytes{{vhost=\"/\",queue=\"orders\"}} {tiered}\n");
    assert!(broker.metrics().text("/metrics/detailed?family=stream_tiering").1.contains(&line));
}

#[test]
#[ignore = "long: it waits until a frozen S3 server counts as silent"]
fn s3_takes_new_credentials_backups_and_deletions() {
    let (mut server, vault) = (S3::start(), Vault::new());
    let log_in = |secret: &str| {
        let file = format!("aws_access_key_id = {KEY_ID}\naws_secret_access_key = {secret}\n");
        fs::write(vault.path("credentials"), file).unwrap();
    };
    log_in("a-wrong-secret");
    vault.add_key();
    let options = vault
        .encrypting(hasty(alone()))
        .set("POSTHOUSE__TIERING__TO", "s3://streams/prod")
        .set("POSTHOUSE__S3__ENDPOINT", server.endpoint())
        .set("POSTHOUSE__S3__CREDENTIALS", vault.path("credentials"));
    let broker = Broker::start(options.clone());
    await_reason(&broker, "SignatureDoesNotMatch");
    log_in(SECRET);
    add_object(&broker, 0);
    server.frozen(|| await_reason(&broker, "no answer"));
    broker.ctl(&["backup", &vault.target()]);
    add_object(&broker, 1);
    broker.ctl(&["delete_queue", "orders"]);
    eventually(|| (broker.http().get("tiering")[0]["deleted"] == 1).then_some(()));
    run_with(&options, &["backup", "verify", &vault.target()]).unwrap();
    expect(&vault.restored(options, &[]), 0..1);
    assert!(!broker.log().contains(SECRET) && !broker.log().contains("a-wrong-secret"));
}
