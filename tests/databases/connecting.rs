//! How the broker reaches PostgreSQL: passwords, TLS, poolers, and users with few rights.

use posthouse_testkit::postgres::{PASSWORD, Postgres};
use posthouse_testkit::{Broker, program, table};

use super::{Shop, await_problem, await_rows, await_state, insert, publish_confirmed, stored};

/// Checks that a queue and the outbox work.
fn expect_service(shop: &Shop, broker: &Broker) {
    await_state(broker, "running");
    let (mut peer, sql) = (broker.peer(), shop.sql());
    peer.declare(1, &stored("orders", table([])));
    for _ in 0..5 {
        publish_confirmed(broker, "orders", &["published"]);
        sql.run(&insert("", "orders", "inserted"));
        await_rows(&sql, "posthouse_outbox", 0);
        peer.await_counts(1, "orders", (2, 0));
        assert_eq!(peer.drain(1, "orders"), ["published", "inserted"]);
    }
    await_rows(&sql, "posthouse_messages", 0);
}

#[test]
fn wrong_password_is_named_and_a_corrected_file_is_read_without_a_restart() {
    let mut shop = Shop::postgres();
    shop.url = shop.url.replace(PASSWORD, "in-the-url");
    let file = shop.directory.path().join("password");
    std::fs::write(&file, "in-the-file\n").unwrap();
    let options = shop.options(&format!("password_file = {file:?}"));
    let broker = Broker::start(options.clone());
    await_problem(&broker, "password authentication failed for user \"broker\"");
    std::fs::write(&file, format!("\u{feff}{PASSWORD}\r\n")).unwrap();
    expect_service(&shop, &broker);
    let settings = program().args(["config", "--config", &options.listeners[0].1]).output().unwrap().stdout;
    let shown = [String::from_utf8(settings).unwrap(), broker.http().get("databases").to_string()];
    assert!(shown.iter().all(|text| text.contains("postgres://broker@127.0.0.1")));
    assert!(!(shown.concat() + &broker.log()).contains("in-the-"));
}

#[test]
fn tls_is_used_and_the_certificate_is_checked_if_the_url_says_so() {
    let mut server = Postgres::start();
    let mut shop = Shop::on(&server);
    let [own, other] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    server.require_tls(own.cert.pem().as_bytes(), own.signing_key.serialize_pem().as_bytes());
    shop.own_url = Some(format!("postgres://admin@127.0.0.1:{}/{}", server.port(), shop.name()));
    let (plain, authority) = (shop.url.clone(), shop.directory.path().join("ca.pem"));
    shop.url = format!("{plain}?sslmode=disable");
    await_problem(&Broker::start(shop.options("")), "no encryption");
    shop.url = plain.clone();
    shop.broker().stop();
    std::fs::write(&authority, other.cert.pem()).unwrap();
    shop.url = format!("{plain}?sslmode=verify-full&sslrootcert={}", authority.display());
    let broker = Broker::start(shop.options(""));
    await_problem(&broker, "invalid peer certificate");
    std::fs::write(&authority, own.cert.pem()).unwrap();
    expect_service(&shop, &broker);
}

#[test]
fn works_behind_a_pooler_of_transactions() {
    let mut server = Postgres::start();
    let mut shop = Shop::on(&server);
    shop.url = Postgres::url(server.start_pooler(shop.name()), shop.name());
    let broker = shop.broker();
    expect_service(&shop, &broker);
    assert!(!broker.log().contains("unavailable"));
}

#[test]
fn user_who_may_not_create_tables_works_with_those_of_an_administrator() {
    let shop = Shop::postgres();
    let admin = Postgres::shared().admin(shop.name());
    admin.run(&format!(
        "ALTER DATABASE {} OWNER TO admin; REVOKE CREATE ON SCHEMA public FROM PUBLIC",
        shop.name()
    ));
    let broker = Broker::start(shop.options(""));
    await_problem(&broker, "cannot create the tables of ctl database_schema: permission denied");
    let schema = broker.ctl(&["database_schema", "shop"]);
    admin.run(&format!(
        "{schema} GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO broker"
    ));
    expect_service(&shop, &broker);
}

#[test]
fn commits_are_synchronous_whatever_the_database_prefers() {
    let shop = Shop::postgres();
    let sql = shop.sql();
    sql.run(&format!("ALTER DATABASE {} SET synchronous_commit = off", shop.name()));
    let broker = shop.broker();
    sql.run("ALTER TABLE posthouse_messages ADD mode text DEFAULT current_setting('synchronous_commit')");
    broker.peer().declare(1, &stored("orders", table([])));
    publish_confirmed(&broker, "orders", &["one"]);
    assert_eq!(sql.column("SELECT mode FROM posthouse_messages"), ["on"]);
}
