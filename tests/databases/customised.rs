//! Row security, triggers and rules that keep the broker's statements from working.

use posthouse_testkit::{Broker, FieldValue, Method, Peer, Queue, table};

use super::{
    Shop, assert_unconfirmed, await_problem, await_rows, await_state, insert, on_both, publish,
    publish_confirmed, stored,
};

on_both!(row_that_cannot_be_deleted_waits_and_enters_once, swallowed_changes_are_named_and_made_later);

/// The statements that add and remove a trigger which swallows one kind of change.
fn swallow(shop: &Shop, verb: &str, table: &str) -> [String; 2] {
    let trigger = format!("CREATE TRIGGER swallow BEFORE {verb} ON posthouse_{table} FOR EACH ROW");
    let function = "CREATE FUNCTION swallow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'";
    match shop.own_url {
        Some(_) => [
            format!("{function}; {trigger} EXECUTE FUNCTION swallow()"),
            "DROP FUNCTION swallow CASCADE".into(),
        ],
        None => [format!("{trigger} BEGIN SELECT RAISE(IGNORE); END"), "DROP TRIGGER swallow".into()],
    }
}

fn secure(table: &str) -> String {
    format!("ALTER TABLE posthouse_{table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;")
}

/// Binds a queue in the database and an ordinary one to `amq.fanout`.
fn with_queues(broker: &Broker) -> Peer {
    let mut peer = broker.peer();
    for queue in [stored("orders", table([])), Queue::durable("plain")] {
        peer.declare(1, &queue);
        peer.bind(1, queue.queue, "amq.fanout", "");
    }
    peer
}

fn row_that_cannot_be_deleted_waits_and_enters_once(shop: &Shop) {
    const STAYS: &str = "the outbox waits: DELETE has no effect on posthouse_outbox";
    let (mut broker, sql) = (shop.broker(), shop.sql());
    with_queues(&broker);
    let policy = |verb: &str, clause| {
        format!("CREATE POLICY may_{verb} ON posthouse_outbox FOR {verb} {clause} (true);")
    };
    let others = policy("insert", "WITH CHECK") + &policy("select", "USING") + &policy("update", "USING");
    let rule = "CREATE RULE keep AS ON DELETE TO posthouse_outbox DO INSTEAD NOTHING";
    let abort =
        "CREATE TRIGGER keep BEFORE DELETE ON posthouse_outbox BEGIN SELECT RAISE(ABORT, 'kept'); END";
    let mut troubles = match shop.own_url {
        Some(_) => vec![
            ([secure("outbox") + &others, policy("delete", "USING")], STAYS),
            (
                ["DROP POLICY may_select ON posthouse_outbox".into(), policy("select", "USING")],
                "hides all rows",
            ),
            ([rule.into(), "DROP RULE keep ON posthouse_outbox".into()], STAYS),
        ],
        None => vec![([abort.into(), "DROP TRIGGER keep".into()], "the outbox waits: kept")],
    };
    troubles.push((swallow(shop, "DELETE", "outbox"), STAYS));
    for (round, ([begin, end], reason)) in troubles.into_iter().enumerate() {
        sql.run(&begin);
        sql.run(&insert("amq.fanout", "", "row"));
        await_problem(&broker, reason);
        if round == 0 {
            broker.restart();
            await_problem(&broker, reason);
        }
        publish_confirmed(&broker, "orders", &["passing"]);
        sql.run(&end);
        await_rows(&sql, "posthouse_outbox", 0);
        let mut peer = broker.peer();
        peer.await_counts(1, "orders", (2, 0));
        assert_eq!(peer.drain(1, "orders"), ["passing", "row"]);
        assert_eq!(peer.drain(1, "plain"), ["row"]);
    }
}

fn swallowed_changes_are_named_and_made_later(shop: &Shop) {
    let (broker, sql) = (shop.broker(), shop.sql());
    let mut peer = with_queues(&broker);
    let swallowing = |verb, table, change: &mut dyn FnMut()| {
        let [begin, end] = swallow(shop, verb, table);
        sql.run(&begin);
        change();
        await_problem(&broker, &format!("{verb} has no effect on posthouse_{table}"));
        end
    };
    let limited = stored("limited", table([("x-delivery-limit", FieldValue::I32(5))]));
    sql.run(&swallowing("INSERT", "queues", &mut || _ = peer.declare(1, &limited)));
    await_rows(&sql, "posthouse_queues", 2);
    peer.select_confirms(1);
    let end = swallowing("INSERT", "messages", &mut || publish(&mut peer, "limited", &["one"]));
    assert_unconfirmed(&mut peer);
    sql.run(&end);
    peer.confirmed(1, 1);
    let reject =
        Method::BasicReject { delivery_tag: peer.get(1, "limited", false).unwrap().tag, requeue: true };
    sql.run(&swallowing("UPDATE", "messages", &mut || peer.send(1, &reject)));
    await_rows(&sql, "posthouse_messages WHERE failures = 1", 1);
    let tag = peer.get(1, "limited", false).unwrap().tag;
    sql.run(&swallowing("DELETE", "messages", &mut || peer.ack(1, tag)));
    await_rows(&sql, "posthouse_messages", 0);
    sql.run(&swallowing("INSERT", "rejected", &mut || sql.run(&insert("", "nowhere", "row"))));
    await_rows(&sql, "posthouse_rejected", 1);
}

#[test]
fn queue_whose_rows_are_hidden_is_not_taken_for_empty() {
    let shop = Shop::postgres();
    let (mut broker, sql) = (shop.broker(), shop.sql());
    with_queues(&broker);
    publish_confirmed(&broker, "orders", &["hidden"]);
    sql.run(&secure("messages"));
    broker.restart();
    await_problem(&broker, "row security hides all rows of posthouse_messages");
    sql.run("CREATE POLICY own ON posthouse_messages TO broker USING (true)");
    await_state(&broker, "running");
    assert_eq!(broker.peer().drain(1, "orders"), ["hidden"]);
}
