//! Queues and exchanges that are not durable, and are used from other nodes.

use posthouse_testkit::calls::{Consume, Exchange};
use posthouse_testkit::{Method, Peer, Properties, Publish, Queue, text};

use crate::cluster::Cluster;

const REPLIES: &str = "amq.rabbitmq.reply-to";

fn subscribe(peer: &mut Peer) -> String {
    peer.declare_exchange(1, &Exchange { auto_delete: true, ..Exchange::named("news", "fanout") });
    let (name, ..) = peer.declare(1, &Queue::exclusive(""));
    peer.bind(1, &name, "news", "");
    peer.consume(1, &Consume::no_ack(&name));
    name
}

#[test]
fn subscribers_and_callers_get_messages_of_all_nodes() {
    let mut cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(|node| node.peer()).collect();
    let names: Vec<_> = peers.iter_mut().map(subscribe).collect();
    for name in &names {
        cluster.all_print(&[0, 1, 2], &["list_bindings"], name);
    }
    peers[1].publish(1, "news", "", "rain");
    for peer in &mut peers {
        assert_eq!(peer.message(1).text(), "rain");
    }
    let foreign = Method::QueueDelete { queue: &names[0], if_unused: false, if_empty: false, nowait: false };
    assert!(matches!(peers[2].call(1, &foreign).get(), Method::ChannelClose { reply_code: 405, .. }));

    // A call, served on another node.
    peers[0].declare(1, &Queue::named("calls"));
    cluster.all_print(&[1], &["list_queues"], "calls");
    peers[1].open_channel(2);
    peers[1].consume(2, &Consume::no_ack("calls"));
    peers[0].open_channel(2);
    peers[0].consume(2, &Consume::no_ack(REPLIES));
    let properties = Properties { reply_to: Some(REPLIES.into()), ..Properties::default() };
    peers[0].publish_with(2, &Publish { body: b"2+2", properties, ..Publish::to("", "calls") });
    let call = peers[1].message(2);
    let reply_to = call.properties().reply_to.clone().unwrap();
    peers[1].publish(2, "", &reply_to, "4");
    assert_eq!(peers[0].message(2).text(), "4");

    // They end with their connection and with their node.
    drop(peers.remove(1));
    cluster.none_prints(&[0, 2], &["list_queues"], &names[1]);
    drop(peers);
    cluster.none_prints(&[0, 1, 2], &["list_exchanges"], "news");
    cluster.nodes[0].kill();
    cluster.nodes[0].start_again();
    cluster.none_prints(&[0, 1, 2], &["list_queues"], "calls");
}

#[test]
fn change_of_definitions_is_one_event_in_the_cluster() {
    let cluster = Cluster::start_with(|options| options.set("POSTHOUSE__SERVER__EVENT_EXCHANGE", "/"));
    let mut listener = cluster.nodes[0].peer();
    let queue = listener.server_named(1);
    listener.bind(1, &queue, "amq.rabbitmq.event", "vhost.created");
    listener.consume(1, &Consume::no_ack(&queue));
    for number in 0..9 {
        let name = format!("x{number}");
        cluster.nodes[number % 3].ctl(&["add_vhost", &name]);
        let headers = listener.message(1).properties().headers.unwrap();
        assert_eq!(headers.get("name"), Some(&text(&name)));
        assert_eq!(headers.get("user_who_performed_action"), Some(&text("rmq-cli")));
    }
}
