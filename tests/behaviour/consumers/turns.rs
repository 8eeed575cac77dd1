//! Nobody takes a consumer's turn.

use posthouse_amqp::method::write_method;
use posthouse_testkit::{Consume, Method, Publish, Queue};

use crate::behaviour::{broker, unique};

#[test]
fn consumers_share_the_prefetch_of_their_channel() {
    let mut peer = broker().peer();
    let queues = ["a", "b", "c"].map(unique);
    peer.prefetch(1, 1, true);
    peer.open_channel(2);
    for queue in &queues {
        peer.declare_here(1, &Queue::exclusive(queue));
        peer.consume(1, &Consume::from(queue));
    }
    for queue in queues.iter().cycle().take(60) {
        peer.publish(2, "", queue, queue);
    }
    let mut held = peer.message(1);
    peer.counts(2, &queues[2]);
    let mut bodies = Vec::new();
    for _ in 0..9 {
        peer.ack(1, held.tag);
        held = peer.message(1);
        bodies.push(held.text());
    }
    assert_eq!(queues.each_ref().map(|queue| bodies.iter().filter(|body| *body == queue).count()), [3; 3]);
}

#[test]
fn get_leaves_to_an_idle_consumer_what_it_has_credit_for() {
    for (prefetch, published, got) in [(0, 3, 0), (1, 1, 0), (1, 2, 1)] {
        let (mut consumer, mut peer, queue) = (broker().peer(), broker().peer(), unique("work"));
        peer.declare_here(1, &Queue::durable(&queue));
        consumer.prefetch(1, prefetch, false);
        consumer.consume(1, &Consume::from(&queue));
        // After this message the consumer has certainly had its first turn.
        peer.publish(1, "", &queue, "first");
        let tag = consumer.message(1).tag;
        consumer.ack(1, tag);
        consumer.counts(1, &queue);
        let mut batch = Vec::new();
        (0..published).for_each(|_| Publish::to("", &queue).write(1, 4096, &mut batch));
        write_method(&mut batch, 1, &Method::BasicGet { queue: &queue, no_ack: true });
        peer.send_bytes(&batch);
        let answer = peer.method(1);
        assert_eq!(
            usize::from(matches!(answer.get(), Method::BasicGetOk { .. })),
            got,
            "{prefetch} {published}"
        );
        consumer.messages(1, published - got);
    }
}
