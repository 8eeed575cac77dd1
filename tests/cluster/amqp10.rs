//! AMQP 1.0 through other nodes than a queue's leader.

use posthouse_amqp10::composites::performatives::Close;
use posthouse_testkit::Amqp10Peer;
use posthouse_testkit::amqp10::source;

use super::Cluster;
use super::replicated::quorum;
use crate::amqp10::ACCEPTED;
use crate::amqp10::jms::sole;

#[test]
fn drain_asks_the_leader_and_accepted_messages_outlast_it() {
    let mut cluster = Cluster::start();
    cluster.nodes[1].peer().declare(1, &quorum("orders"));
    cluster.move_leaders(&["orders"], 0);
    let mut publisher = Amqp10Peer::guest(cluster.nodes[1].address());
    let connect = |node: usize| Amqp10Peer::open(cluster.nodes[node].address(), "guest", &sole("client"));
    let mut consumer = connect(2).unwrap();
    assert_eq!(connect(1).err().unwrap(), "amqp:invalid-field");
    let (out, back) =
        (publisher.sender("orders").unwrap(), consumer.receiver("in", source("orders")).unwrap());
    for round in 0..20 {
        assert_eq!(consumer.drain(back, 5), []);
        publisher.publish(out, &[&round.to_string()]);
        assert_eq!(consumer.texts(back), [round.to_string()]);
    }
    consumer.settle(0, 19, ACCEPTED);
    // The leader has the settlements once this is answered, and has committed them once a later message is accepted.
    consumer.detach(back, true);
    publisher.publish(out, &["a", "b"]);

    cluster.nodes[0].kill();
    publisher.publish(out, &["c"]);
    let back = consumer.receiver("again", source("orders")).unwrap();
    assert_eq!(consumer.texts(back), ["a", "b", "c"]);
    consumer.send(&Close::default(), &[]);
    assert_eq!(consumer.ended(), "close ");
    assert!(Amqp10Peer::open(cluster.nodes[1].address(), "guest", &sole("client")).is_ok());
}
