//! Changes that a node applies at once, and that a change of another node overtakes.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Exchange, FieldTable, Method, Queue};

use super::Cluster;
use super::first_member::store;
use super::races::reply_code;

#[test]
fn binding_keeps_its_unused_exchange_or_is_refused() {
    let cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(Broker::peer).collect();
    peers[0].declare(1, &Queue::durable("old"));
    peers[0].declare(1, &Queue::durable("new"));
    for round in 0..36 {
        let (exchange, upstream) = (&*format!("x{round}"), &*format!("upstream{round}"));
        let (remover, binder, auto_delete) = (round % 3, (round + 1 + round % 2) % 3, round < 24);
        let (peer, arguments) = (&mut peers[remover], FieldTable::default);
        peer.declare_exchange(1, &Exchange { auto_delete, ..Exchange::named(exchange, "fanout") });
        peer.declare_exchange(1, &Exchange { auto_delete: true, ..Exchange::named(upstream, "fanout") });
        peer.bind_exchange(1, exchange, upstream, "");
        if auto_delete {
            peer.bind(1, "old", exchange, "");
            peer.send(
                1,
                &Method::QueueUnbind { queue: "old", exchange, routing_key: "", arguments: arguments() },
            );
        } else {
            peer.send(1, &Method::ExchangeDelete { exchange, if_unused: true, nowait: false });
        }
        let bind = Method::QueueBind {
            queue: "new",
            exchange,
            routing_key: "",
            nowait: false,
            arguments: arguments(),
        };
        peers[binder].send(1, &bind);
        let codes = [binder, remover].map(|node| reply_code(&mut peers[node]));
        let stays = codes != [404, 200];
        assert!(!stays || codes == [200, if auto_delete { 200 } else { 406 }], "round {round}: {codes:?}");
        for peer in &mut peers {
            peer.send(1, &Exchange { passive: true, ..Exchange::named(upstream, "fanout") }.method());
            assert_eq!(reply_code(peer), if stays { 200 } else { 404 }, "round {round}");
            if stays {
                store(peer, (upstream, ""), "routed", persistent());
                assert_eq!(peer.drain(1, "new"), ["routed"], "round {round}");
            }
        }
    }
}
