//! AMQP 1.0 with queues in a database, whose consumers do not wait until their queue has accepted them.

use posthouse_amqp10::composites::performatives::{Attach, Flow, Transfer};
use posthouse_amqp10::composites::{Binary, Flag, Text};
use posthouse_amqp10::frame::{self, Kind};
use posthouse_amqp10::types::{Descriptor, Writer};
use posthouse_testkit::Amqp10Peer;
use posthouse_testkit::amqp10::source;

use super::Shop;
use crate::amqp10::both_ways;

#[test]
fn drain_is_answered_that_begins_before_the_definition_of_its_queue_is_stored() {
    let shop = Shop::sqlite();
    let broker = shop.broker();
    let mut peer = Amqp10Peer::guest(broker.address());
    let (handle, _) = both_ways(&mut peer, "/management");
    // One write, so that the broker handles all three frames at once.
    let mut bytes = Vec::new();
    let request =
        Transfer { handle, delivery_id: Some(0), delivery_tag: Some(Binary(b"t")), ..Transfer::default() };
    frame::write(&mut bytes, Kind::Amqp, 0, &request);
    let mut writer = Writer::new(&mut bytes);
    writer.composite(0x73, |properties| _ = properties.ulong(1).null().string("/queues/q").string("PUT"));
    writer.descriptor(Descriptor::Code(0x77)).map(|map| {
        map.string("arguments").map(|arguments| _ = arguments.string("x-database").string("shop"));
    });
    let (size, handle, source) = (bytes.len(), 9, Some(source("/queues/q")));
    frame::set_size(&mut bytes, 0, size);
    let attach = Attach { name: Text("in"), handle, is_receiver: true, source, ..Attach::default() };
    frame::write(&mut bytes, Kind::Amqp, 0, &attach);
    let drain = Flow {
        handle: Some(handle),
        link_credit: Some(5),
        drain: Flag(true),
        incoming_window: 9,
        ..Flow::default()
    };
    frame::write(&mut bytes, Kind::Amqp, 0, &drain);
    peer.write(&bytes);
    assert_eq!(peer.flow(handle).delivery_count, Some(5));
}
