//! SQLite files that are deleted or replaced under the broker.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use posthouse_testkit::{Broker, Consume, table};

use super::{Shop, assert_unconfirmed, await_problem, await_state, publish, publish_confirmed, stored};

const DAMAGED: &str = "is damaged";

fn file(shop: &Shop, name: &str) -> PathBuf {
    shop.directory.path().join(name)
}

fn with_a_message() -> (Shop, Broker) {
    let shop = Shop::sqlite();
    let broker = shop.broker();
    broker.peer().declare(1, &stored("orders", table([])));
    publish_confirmed(&broker, "orders", &["before"]);
    (shop, broker)
}

#[track_caller]
fn assert_both_survive(shop: &Shop, mut broker: Broker) {
    broker.kill();
    let sql = shop.sql();
    assert_eq!(sql.column("PRAGMA integrity_check"), ["ok"]);
    assert_eq!(sql.column("SELECT body FROM posthouse_messages ORDER BY seq"), ["before", "after"]);
}

#[test]
fn confirms_go_into_the_file_that_has_replaced_the_database() {
    for deleted in [&[][..], &["shop.db-wal", "shop.db-shm"]] {
        let (shop, broker) = with_a_message();
        shop.sql().run(&format!("VACUUM INTO '{}'", file(&shop, "backup").display()));
        publish_confirmed(&broker, "orders", &["not in the backup"]);
        deleted.iter().for_each(|name| _ = fs::remove_file(file(&shop, name)));
        fs::rename(file(&shop, "backup"), file(&shop, "shop.db")).unwrap();
        publish_confirmed(&broker, "orders", &["after"]);
        assert_both_survive(&shop, broker);
    }
}

#[test]
fn nothing_is_confirmed_until_a_missing_file_is_back() {
    let (shop, broker) = with_a_message();
    let mut peer = broker.peer();
    peer.select_confirms(1);
    fs::rename(file(&shop, "shop.db"), file(&shop, "away")).unwrap();
    publish(&mut peer, "orders", &["after"]);
    await_problem(&broker, "shop.db was deleted or moved");
    assert_unconfirmed(&mut peer);
    fs::rename(file(&shop, "away"), file(&shop, "shop.db")).unwrap();
    peer.confirmed(1, 1);
    assert_both_survive(&shop, broker);
}

/// Moves the database with its log while no program has them open.
fn rename(shop: &Shop, from: &str, to: &str) {
    for end in ["", "-wal", "-shm"] {
        let [from, to] = [from, to].map(|name| file(shop, &format!("{name}{end}")));
        if from.exists() {
            fs::rename(from, to).unwrap();
        }
    }
}

/// Restarts a broker with a message, whose database has been renamed to `away`.
fn without_its_file() -> (Shop, Broker) {
    let (shop, mut broker) = with_a_message();
    broker.kill();
    rename(&shop, "shop.db", "away");
    broker.start_again();
    await_problem(&broker, "clear_global_parameter expected_database.shop");
    (shop, broker)
}

#[test]
fn restarted_broker_takes_no_empty_database_for_its_own() {
    let (shop, mut broker) = without_its_file();
    assert!(!file(&shop, "shop.db").exists());
    assert!(!broker.ctl(&["export_definitions", "-"]).contains("expected_database"));
    let schema = broker.ctl(&["database_schema", "sqlite"]);
    for statements in ["CREATE TABLE own (it)", &schema] {
        broker.kill();
        shop.sql().run(statements);
        broker.start_again();
        await_problem(&broker, "put the file there");
        assert_eq!(broker.ctl(&["list_queues", "state"]), "down\n");
    }
    broker.kill();
    rename(&shop, "shop.db", "empty");
    rename(&shop, "away", "shop.db");
    broker.start_again();
    publish_confirmed(&broker, "orders", &["after"]);
    assert_both_survive(&shop, broker);
}

/// Copies these files of the database to another directory.
fn bring(from: &Shop, to: &Shop, ends: &[&str]) {
    for name in ends.iter().map(|end| format!("shop.db{end}")) {
        fs::copy(file(from, &name), file(to, &name)).unwrap();
    }
}

#[test]
fn file_that_moves_without_its_log_is_refused_until_the_log_follows() {
    let (old, new) = (Shop::sqlite(), Shop::sqlite());
    let mut broker = old.broker();
    broker.peer().declare(1, &stored("orders", table([])));
    old.sql().column("PRAGMA wal_checkpoint(TRUNCATE)");
    publish_confirmed(&broker, "orders", &["before"]);
    broker.kill();
    bring(&old, &new, &[""]);
    for _ in 0..2 {
        broker.start_again_with(new.options(""));
        await_problem(&broker, "has no -wal file");
        broker.kill();
    }
    bring(&old, &new, &["-wal"]);
    broker.start_again();
    publish_confirmed(&broker, "orders", &["after"]);
    assert_both_survive(&new, broker);
}

#[test]
fn copy_from_before_the_stop_is_refused_elsewhere_and_the_closed_file_needs_no_log() {
    let ((old, mut broker), early, late) = (with_a_message(), Shop::sqlite(), Shop::sqlite());
    bring(&old, &early, &["", "-wal"]);
    publish_confirmed(&broker, "orders", &["after"]);
    broker.stop();
    bring(&old, &late, &[""]);
    broker.start_again_with(early.options(""));
    await_problem(&broker, "is an older copy");
    broker.stop();
    broker.start_again_with(late.options(""));
    await_state(&broker, "running");
    assert_both_survive(&late, broker);
}

#[test]
fn copy_from_before_a_crash_is_refused_elsewhere() {
    let ((old, mut broker), early) = (with_a_message(), Shop::sqlite());
    bring(&old, &early, &["", "-wal"]);
    let copied: i64 = old.sql().column("SELECT commits FROM posthouse_owner")[0].parse().unwrap();
    publish_confirmed(&broker, "orders", &["after"]);
    let mark = || broker.http().get("global-parameters/expected_database.shop");
    crate::management::eventually(|| mark()["value"]["commits"].as_i64().filter(|&marked| marked > copied));
    // Definitions are stored in order.
    broker.ctl(&["add_vhost", "later"]);
    broker.kill();
    broker.start_again_with(early.options(""));
    await_problem(&broker, "is an older copy");
}

#[test]
fn file_that_moves_after_a_crash_is_never_accepted_silently() {
    let ((old, mut broker), new) = (with_a_message(), Shop::sqlite());
    broker.kill();
    bring(&old, &new, &["", "-wal"]);
    broker.start_again_with(new.options("move_only_closed = true"));
    await_problem(&broker, "has moved after a crash");
    broker.stop();
    broker.start_again_with(new.options(""));
    publish_confirmed(&broker, "orders", &["after"]);
    crate::management::eventually(|| {
        broker.log().contains("had ended: confirmed messages may").then_some(())
    });
    assert_both_survive(&new, broker);
}

#[test]
fn restore_in_place_is_accepted_with_a_warning() {
    let (shop, mut broker) = with_a_message();
    shop.sql().run(&format!("VACUUM INTO '{}'", file(&shop, "backup").display()));
    publish_confirmed(&broker, "orders", &["not in the backup"]);
    broker.stop();
    rename(&shop, "backup", "shop.db");
    broker.start_again();
    publish_confirmed(&broker, "orders", &["after"]);
    crate::management::eventually(|| broker.log().contains("is an older copy").then_some(()));
    assert_both_survive(&shop, broker);
}

#[test]
fn missing_file_is_given_up_with_its_last_queue() {
    let (_shop, broker) = without_its_file();
    broker.ctl(&["delete_queue", "orders"]);
    await_state(&broker, "running");
    assert!(!broker.ctl(&["list_global_parameters"]).contains("expected_database"));
}

#[test]
fn crash_before_the_first_commit_leaves_no_file_to_wait_for() {
    let shop = Shop::sqlite();
    let application = shop.sql();
    application.run("BEGIN EXCLUSIVE");
    let mut broker = Broker::start(shop.options(""));
    broker.ctl(&["declare_queue", "orders", "--arguments", r#"{"x-database": "shop"}"#]);
    broker.kill();
    drop(application);
    rename(&shop, "shop.db", "away");
    broker.start_again();
    publish_confirmed(&broker, "orders", &["before", "after"]);
    assert_both_survive(&shop, broker);
}

#[test]
fn deleted_log_loses_nothing_and_is_not_begun_anew_under_an_application() {
    for name in ["shop.db-wal", "shop.db-shm"] {
        let (shop, broker) = with_a_message();
        let (mut peer, application) = (broker.peer(), shop.sql());
        assert_eq!(application.count("posthouse_messages"), 1);
        peer.select_confirms(1);
        fs::remove_file(file(&shop, name)).unwrap();
        publish(&mut peer, "orders", &["after"]);
        await_problem(&broker, "close the database in all other programs");
        assert_unconfirmed(&mut peer);
        drop(application);
        peer.confirmed(1, 1);
        assert_both_survive(&shop, broker);
    }
}

#[test]
fn nothing_is_confirmed_into_a_file_that_a_copy_has_damaged() {
    for has_same_size in [false, true] {
        let (shop, broker) = with_a_message();
        let (backup, database) = (file(&shop, "backup"), file(&shop, "shop.db"));
        shop.sql().run(&format!("VACUUM INTO '{}'", backup.display()));
        publish_confirmed(&broker, "orders", &[&"x".repeat(100_000)]);
        shop.sql().column("PRAGMA wal_checkpoint(TRUNCATE)");
        publish_confirmed(&broker, "orders", &["only in the log"]);
        let mut bytes = fs::read(&backup).unwrap();
        if has_same_size {
            bytes.resize(fs::metadata(&database).unwrap().len() as usize, 0);
        }
        let mut overwritten = fs::File::options().write(true).open(&database).unwrap();
        overwritten.write_all(&bytes).and_then(|()| overwritten.set_len(bytes.len() as u64)).unwrap();
        let mut peer = broker.peer();
        peer.select_confirms(1);
        publish(&mut peer, "orders", &["after"]);
        await_problem(&broker, DAMAGED);
        assert_unconfirmed(&mut peer);
        for name in ["shop.db", "shop.db-wal", "shop.db-shm"] {
            fs::remove_file(file(&shop, name)).unwrap();
        }
        fs::rename(backup, database).unwrap();
        peer.confirmed(1, 1);
        assert_both_survive(&shop, broker);
    }
}

/// Copies in another process, which leaves the locks of this one alone.
fn cp(shop: &Shop, from: &str, to: &str) {
    assert!(
        Command::new("cp").arg("-p").args([file(shop, from), file(shop, to)]).status().unwrap().success()
    );
}

#[test]
fn copy_is_noticed_amid_commits_and_checkpoints_and_after_a_restart() {
    for auto_vacuum in ["NONE", "FULL"] {
        let shop = Shop::sqlite();
        let application = shop.sql();
        application.run(&format!("PRAGMA auto_vacuum = {auto_vacuum}; CREATE TABLE own (it)"));
        // Without auto_vacuum, these free pages keep the size of the file as it is.
        application.run("INSERT INTO own VALUES (zeroblob(500000)); DELETE FROM own");
        let mut broker = shop.broker();
        broker.peer().declare(1, &stored("orders", table([])));
        application.count("own");
        application.column("PRAGMA wal_checkpoint(TRUNCATE)");
        cp(&shop, "shop.db", "backup");
        publish_confirmed(&broker, "orders", &[&"x".repeat(100_000)]);
        application.column("PRAGMA wal_checkpoint(TRUNCATE)");
        publish_confirmed(&broker, "orders", &["only in the log"]);
        let mut peer = broker.peer();
        peer.select_confirms(1);
        application.run("BEGIN IMMEDIATE; INSERT INTO own VALUES (1)");
        publish(&mut peer, "orders", &["after"]);
        assert_unconfirmed(&mut peer);
        let mut dd = Command::new("dd");
        dd.current_dir(&shop.directory).args(["if=backup", "of=shop.db", "conv=notrunc", "status=none"]);
        match auto_vacuum {
            "NONE" => assert!(dd.status().unwrap().success()),
            _ => cp(&shop, "backup", "shop.db"),
        }
        application.column("PRAGMA wal_autocheckpoint = 1");
        application.run("COMMIT");
        await_problem(&broker, DAMAGED);
        assert_unconfirmed(&mut peer);
        broker.kill();
        broker.start_again();
        await_problem(&broker, DAMAGED);
    }
}

#[test]
fn checkpoints_raise_no_alarm_and_a_vacuum_costs_no_message_and_no_consumer() {
    let (shop, broker) = with_a_message();
    let (mut consumer, application) = (broker.peer(), shop.sql());
    consumer.declare(1, &stored("other", table([])));
    consumer.consume(1, &Consume::no_ack("other"));
    let epoch = || application.column("SELECT epoch FROM posthouse_owner");
    let first = epoch();
    let mut pass = |sql: &str| {
        application.run(sql);
        application.column("PRAGMA wal_checkpoint(TRUNCATE)");
        publish_confirmed(&broker, "other", &[sql]);
        while consumer.message(1).text() != sql {}
    };
    pass("CREATE TABLE own (it)");
    pass("INSERT INTO own VALUES (zeroblob(500000))");
    pass("DROP TABLE own");
    assert_eq!(epoch(), first);
    pass("VACUUM");
    assert_ne!(epoch(), first);
    // As in the tables of an earlier release.
    pass("DROP TABLE posthouse_seal");
    super::await_rows(&application, "posthouse_messages", 1);
    drop(application);
    assert!(file(&shop, "shop.db-wal").exists(), "the broker has lost its lock");
    publish_confirmed(&broker, "orders", &["after"]);
    assert_both_survive(&shop, broker);
}
