//! Transactions that are visible in PostgreSQL, although its synchronous standby lacks them.

use posthouse_testkit::postgres::Postgres;
use posthouse_testkit::{Queue, table};

use super::{Shop, assert_unconfirmed, await_rows, insert, publish, publish_confirmed, stored};
use crate::management::eventually;

const WAITING: &str = "pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'posthouse'";

/// Stops the standby, and lets `interrupt` end a commit's wait for it.
fn confirm_waits_for_the_standby(interrupt: impl Fn(&mut Postgres), is_promoted: bool) {
    let mut server = Postgres::start();
    let shop = Shop::on(&server);
    server.admin("postgres").run("ALTER USER broker SET client_min_messages = error");
    let mut standby = server.start_standby();
    let broker = shop.broker();
    let mut peer = broker.peer();
    peer.declare(1, &stored("orders", table([])));
    publish_confirmed(&broker, "orders", &["before"]);
    // The lock keeps the standby's end between the message's INSERT and its COMMIT.
    let admin = server.admin(shop.name());
    admin.run("BEGIN; LOCK posthouse_messages IN SHARE MODE");
    peer.select_confirms(1);
    publish(&mut peer, "orders", &["during"]);
    await_rows(&admin, "pg_locks WHERE NOT granted", 1);
    standby.kill();
    admin.run("ROLLBACK");
    await_rows(&admin, WAITING, 1);
    interrupt(&mut server);
    let admin = server.admin(shop.name());
    await_rows(&admin, "posthouse_messages", 2);
    await_rows(&admin, WAITING, 1);
    assert_unconfirmed(&mut peer);
    match is_promoted {
        true => server.fail_over_to(standby),
        false => standby.start_again(),
    }
    peer.confirmed(1, 1);
    assert_eq!(shop.sql().column("SELECT body FROM posthouse_messages ORDER BY seq"), ["before", "during"]);
    assert_eq!(peer.drain(1, "orders"), ["before", "during"]);
}

#[test]
fn commit_that_only_a_restarted_primary_has_is_made_again_on_the_promoted_standby() {
    let restart = |server: &mut Postgres| {
        server.kill();
        server.start_again();
    };
    confirm_waits_for_the_standby(restart, true);
}

#[test]
fn commit_whose_wait_is_cancelled_is_confirmed_when_the_standby_returns() {
    let cancel = format!("SELECT pg_cancel_backend(pid) FROM {WAITING}");
    confirm_waits_for_the_standby(|server| server.admin("postgres").run(&cancel), false);
}

#[test]
fn row_of_the_outbox_that_no_standby_has_is_not_published() {
    let mut server = Postgres::start();
    let shop = Shop::on(&server);
    server.admin("postgres").run("ALTER USER broker SET synchronous_commit = local");
    let mut standby = server.start_standby();
    let (broker, sql, admin) = (shop.broker(), shop.sql(), server.admin(shop.name()));
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("plain"));
    eventually(|| broker.log().contains("despite synchronous_commit = local").then_some(()));
    // Right after a renewal of the lease, so that a poll comes before the next.
    let commits = || sql.column("SELECT commits FROM posthouse_owner");
    let before = commits();
    eventually(|| (commits() != before).then_some(()));
    standby.kill();
    sql.run(&insert("", "plain", "undone"));
    eventually(|| (admin.count(WAITING) == 1 || sql.count("posthouse_outbox") == 0).then_some(()));
    server.fail_over_to(standby);
    let sql = shop.sql();
    sql.run(&insert("", "plain", "lasting"));
    await_rows(&sql, "posthouse_outbox", 0);
    assert_eq!(peer.drain(1, "plain"), ["lasting"]);
}
