//! Kills brokers and databases under load, and cuts connections during `COMMIT`. A trigger records each message that
//! enters the tables, so a second entry shows even if the first was consumed.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::Duration;

use posthouse_testkit::postgres::Postgres;
use posthouse_testkit::sql::Sql;
use posthouse_testkit::{Broker, Consume, Method, Queue, table};

use super::{Shop, await_rows, await_state, insert, publish, stored};
use crate::management::eventually;

/// Messages of each kind in a round.
const BURST: usize = 20;

/// 240 with `POSTHOUSE_LONG=1`.
fn rounds() -> usize {
    if std::env::var_os("POSTHOUSE_LONG").is_some() { 240 } else { 12 }
}

/// What a [`Cutter`] does to the next `COMMIT` of a transaction that adds messages.
const PASS: u8 = 0;
const CUT_BEFORE: u8 = 1;
const CUT_AFTER: u8 = 2;

/// A relay between the broker and its server. It lasts as long as the process.
struct Cutter {
    port: u16,
    order: Arc<AtomicU8>,
}

impl Cutter {
    fn start(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let cutter = Self { port: listener.local_addr().unwrap().port(), order: Arc::default() };
        let order = cutter.order.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", server)) else { continue };
                [&client, &server].iter().for_each(|side| side.set_nodelay(true).unwrap());
                let (answers, order) =
                    ((server.try_clone().unwrap(), client.try_clone().unwrap()), order.clone());
                thread::spawn(move || {
                    let _ = std::io::copy(&mut &answers.0, &mut &answers.1);
                    answers.1.shutdown(Shutdown::Both)
                });
                thread::spawn(move || pass_requests(&client, &server, &order));
            }
        });
        cutter
    }
}

fn pass_requests(mut client: &TcpStream, mut server: &TcpStream, order: &AtomicU8) {
    let (mut buffer, mut adds) = (vec![0; 1 << 16], false);
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let has = |text: &str| buffer[..length].windows(text.len()).any(|bytes| bytes == text.as_bytes());
        adds |= has("INSERT INTO posthouse_messages");
        let cut = if has("\0COMMIT\0") && std::mem::take(&mut adds) {
            order.swap(PASS, Ordering::SeqCst)
        } else {
            PASS
        };
        if cut != PASS {
            let _ = client.shutdown(Shutdown::Both);
        }
        if cut == CUT_BEFORE || server.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Write);
}

/// A broker under load, and what its clients know.
struct Trial<'a> {
    shop: &'a Shop,
    broker: Broker,
    confirmed: BTreeSet<String>,
    received: BTreeSet<String>,
}

impl<'a> Trial<'a> {
    fn begin(shop: &'a Shop, trigger: &str) -> Self {
        let broker = shop.broker();
        let mut peer = broker.peer();
        for queue in [stored("orders", table([])), Queue::durable("plain")] {
            peer.declare(1, &queue);
            peer.bind(1, queue.queue, "amq.direct", "both");
        }
        shop.sql()
            .run(&format!("CREATE TABLE orders (body text); CREATE TABLE entries (body bytea); {trigger}"));
        Self { shop, broker, confirmed: BTreeSet::new(), received: BTreeSet::new() }
    }

    /// Publishes, inserts and consumes, and calls `strike` while more of all that is under way. That returns whether
    /// the broker has survived.
    fn round(&mut self, round: usize, strike: impl FnOnce(&mut Broker) -> bool) {
        await_state(&self.broker, "running");
        let (sql, mut publisher, mut consumer) = (self.shop.sql(), self.broker.peer(), self.broker.peer());
        let bodies: Vec<_> = (0..2 * BURST).map(|number| format!("published {round}.{number}")).collect();
        let (first, second) = bodies.split_at(BURST);
        consumer.prefetch(1, BURST as u16, false);
        consumer.consume(1, &Consume::from("orders"));
        publisher.select_confirms(1);
        publish(&mut publisher, "orders", &first.iter().map(String::as_str).collect::<Vec<_>>());
        publisher.confirmed_up_to(1, BURST as u64);
        self.confirmed.extend(first.iter().cloned());
        for _ in 0..BURST {
            let message = consumer.message(1);
            self.received.insert(message.text());
            consumer.ack(1, message.tag);
        }
        add_orders(&sql, round);
        publish(&mut publisher, "orders", &second.iter().map(String::as_str).collect::<Vec<_>>());
        // Spreads the strikes over a poll of the outbox and its commits.
        thread::sleep(Duration::from_micros((round * round * 397 % 12_000) as u64));
        if strike(&mut self.broker) {
            let last = 2 * BURST as u64;
            let is_last = |method: Method<'_>| match method {
                Method::BasicAck { delivery_tag, .. } => delivery_tag == last,
                _ => false,
            };
            while !is_last(publisher.method(1).get()) {}
            self.confirmed.extend(second.iter().cloned());
        }
    }

    /// Checks the outcome. `more` orders were stored beside those of the rounds.
    fn finish(mut self, more: usize) {
        let sql = self.shop.sql();
        await_rows(&sql, "posthouse_outbox", 0);
        let mut peer = self.broker.peer();
        // A long run leaves thousands of messages, which could use up the time of the wait for their rows.
        self.received.extend(peer.drain(1, "orders"));
        eventually(|| {
            self.received.extend(peer.drain(1, "orders"));
            (sql.count("posthouse_messages") == 0).then_some(())
        });
        let orders: BTreeSet<_> = sql.column("SELECT body FROM orders").into_iter().collect();
        let (inserted, published): (BTreeSet<_>, BTreeSet<_>) =
            self.received.into_iter().partition(|body| body.starts_with("inserted"));
        assert_eq!(orders.len(), rounds() * BURST * 3 / 4 + more);
        assert_eq!(inserted, orders);
        assert_eq!(Vec::from_iter(self.confirmed.difference(&published)), [""; 0], "confirmed and lost");
        assert_eq!(sql.column("SELECT body FROM entries GROUP BY body HAVING count(*) > 1"), [""; 0]);
        assert_eq!(sql.count("entries"), (inserted.len() + published.len()) as u64);
        let of_both: BTreeSet<_> = orders.into_iter().filter(|body| body.ends_with("both")).collect();
        assert_eq!(BTreeSet::from_iter(peer.drain(1, "plain")), of_both);
        assert_eq!(sql.count("posthouse_rejected"), 0);
    }
}

/// Stores orders with their messages, of which some also go to a queue in the log. Every fourth is rolled back.
fn add_orders(sql: &Sql, round: usize) {
    for number in 0..BURST {
        let (exchange, key) =
            if round.is_multiple_of(3) || number % 3 == 0 { ("amq.direct", "both") } else { ("", "orders") };
        let (body, end) =
            (format!("inserted {round}.{number} {key}"), if number % 4 == 0 { "ROLLBACK" } else { "COMMIT" });
        sql.run(&format!(
            "BEGIN; INSERT INTO orders VALUES ('{body}'); {} {end}",
            insert(exchange, key, &body)
        ));
    }
}

fn kill(broker: &mut Broker) -> bool {
    broker.kill();
    broker.start_again();
    false
}

#[test]
fn nothing_committed_is_lost_or_enters_twice_in_postgres() {
    let mut server = Postgres::start();
    let (mut shop, cutter) = (Shop::on(&server), Cutter::start(server.port()));
    shop.url = Postgres::url(cutter.port, shop.name()) + "?sslmode=disable";
    let mut trial = Trial::begin(
        &shop,
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN INSERT INTO entries VALUES (NEW.body); RETURN NULL; END $$; \
         CREATE TRIGGER note AFTER INSERT ON posthouse_messages FOR EACH ROW EXECUTE FUNCTION note()",
    );
    for round in 0..rounds() {
        trial.round(round, |broker| {
            // Every other round has a cut, which the broker has no time to settle if it is killed.
            if round % 2 == 0 {
                cutter.order.store([CUT_BEFORE, CUT_AFTER][round / 2 % 2], Ordering::SeqCst);
                let late = Sql::postgres(shop.own_url.as_ref().unwrap()).unwrap();
                late.run(&format!(
                    "INSERT INTO orders VALUES ('inserted {round} cut'); {}",
                    insert("", "orders", &format!("inserted {round} cut"))
                ));
                while cutter.order.load(Ordering::SeqCst) != PASS {
                    thread::yield_now();
                }
            }
            if round % 3 > 0 {
                server.kill();
                server.start_again();
            }
            round % 3 == 1 || kill(broker)
        });
    }
    trial.finish(rounds() / 2);
}

#[test]
fn nothing_committed_is_lost_or_enters_twice_in_sqlite() {
    let shop = Shop::sqlite();
    let trigger = "CREATE TRIGGER note AFTER INSERT ON posthouse_messages \
                   BEGIN INSERT INTO entries VALUES (NEW.body); END";
    let mut trial = Trial::begin(&shop, trigger);
    (0..rounds()).for_each(|round| trial.round(round, kill));
    trial.finish(0);
}
