//! Queues in SQLite and PostgreSQL, and outboxes. `./test` also runs the tests of `behaviour` with their queues there.

pub(crate) mod channels;
mod connecting;
mod customised;
mod failures;
mod files;
mod kills;
mod outbox;
mod publications;
mod queues;
mod recurring;
mod standbys;
mod transactions;
pub(crate) mod urls;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::postgres::Postgres;
use posthouse_testkit::sql::Sql;
use posthouse_testkit::{Broker, FieldTable, Options, Peer, Publish, Queue, text};
use serde_json::Value;
use tempfile::TempDir;

use crate::management::eventually;

/// Makes a test of each kind of database from functions that take a [`Shop`].
macro_rules! on_both {
    ($($test:ident),+ $(,)?) => {
        mod sqlite {
            $(#[test]
            fn $test() {
                super::$test(&$crate::databases::Shop::sqlite());
            })+
        }

        mod postgres {
            $(#[test]
            fn $test() {
                super::$test(&$crate::databases::Shop::postgres());
            })+
        }
    };
}
use on_both;

/// An application's database, which brokers know as `shop`.
pub(crate) struct Shop {
    directory: TempDir,
    /// As the broker reaches it.
    url: String,
    /// As the application does.
    own_url: Option<String>,
}

impl Shop {
    pub(crate) fn sqlite() -> Self {
        let directory = TempDir::new().unwrap();
        let url = format!("sqlite:{}", directory.path().join("shop.db").display());
        Self { directory, url, own_url: None }
    }

    pub(crate) fn postgres() -> Self {
        Self::on(Postgres::shared())
    }

    fn on(server: &Postgres) -> Self {
        let url = Postgres::url(server.port(), &server.new_database());
        Self { directory: TempDir::new().unwrap(), own_url: Some(url.clone()), url }
    }

    /// The name of a database of PostgreSQL.
    fn name(&self) -> &str {
        self.own_url.as_deref().unwrap().rsplit_once('/').unwrap().1
    }

    pub(crate) fn sql(&self) -> Sql {
        match &self.own_url {
            Some(url) => eventually(|| Sql::postgres(url).ok()),
            None => Sql::sqlite(&self.directory.path().join("shop.db")),
        }
    }

    /// Adds the database to a broker's options, with further lines of its settings.
    pub(crate) fn add_to(&self, options: Options, more: &str) -> Options {
        let file = tempfile::Builder::new().suffix(".toml").tempfile_in(&self.directory).unwrap();
        let path = file.keep().unwrap().1;
        std::fs::write(&path, format!("[database.shop]\nurl = {:?}\n{more}", self.url)).unwrap();
        options.flag("--config", path.display())
    }

    fn options(&self, more: &str) -> Options {
        self.add_to(Options::log().http().standalone("it has its own tests in a cluster"), more)
    }

    /// Starts a broker with an empty disk, and waits until it owns the database.
    fn broker(&self) -> Broker {
        let broker = Broker::start(self.options(""));
        await_state(&broker, "running");
        broker
    }
}

/// A durable queue in `shop`, with further arguments.
pub(crate) fn stored(name: &str, mut arguments: FieldTable) -> Queue<'_> {
    arguments.0.push(("x-database".to_owned(), text("shop")));
    Queue { arguments, ..Queue::durable(name) }
}

/// Waits until `shop` has a state, and returns its row.
#[track_caller]
pub(crate) fn await_state(broker: &Broker, state: &str) -> Value {
    eventually(|| Some(broker.http().get("databases/shop")).filter(|row| row["state"] == state))
}

/// Waits until `shop` has a problem with this text.
#[track_caller]
pub(crate) fn await_problem(broker: &Broker, text: &str) {
    let has_text = |problem: &Value| problem["reason"].as_str().is_some_and(|reason| reason.contains(text));
    eventually(|| broker.http().get("problems").as_array().unwrap().iter().any(has_text).then_some(()));
}

/// Publishes persistent messages to a queue on channel 1, without waiting.
pub(crate) fn publish(peer: &mut Peer, queue: &str, bodies: &[&str]) {
    for body in bodies {
        let message = Publish { body: body.as_bytes(), properties: persistent(), ..Publish::to("", queue) };
        peer.publish_with(1, &message);
    }
}

/// Publishes on a new connection, and waits for the confirms.
#[track_caller]
pub(crate) fn publish_confirmed(broker: &Broker, queue: &str, bodies: &[&str]) {
    let mut peer = broker.peer();
    peer.select_confirms(1);
    publish(&mut peer, queue, bodies);
    peer.confirmed(1, bodies.len() as u64);
}

/// Checks that channel 1 has got no confirm, which would precede the reply to a method.
#[track_caller]
fn assert_unconfirmed(peer: &mut Peer) {
    peer.prefetch(1, 0, false);
}

/// The statement that adds a row to the outbox.
pub(crate) fn insert(exchange: &str, key: &str, body: &str) -> String {
    format!(
        "INSERT INTO posthouse_outbox (exchange, routing_key, body) VALUES ('{exchange}', '{key}', '{body}');"
    )
}

/// Waits until a table, which may be followed by a condition, has so many rows.
#[track_caller]
pub(crate) fn await_rows(sql: &Sql, table: &str, rows: u64) {
    eventually(|| (sql.count(table) == rows).then_some(()));
}
