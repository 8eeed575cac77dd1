//! Permissions and bad input: an error ends only what it concerns.

use posthouse_amqp10::composites::performatives::{Open, Transfer};
use posthouse_amqp10::types::Value;
use posthouse_testkit::Amqp10Peer;
use posthouse_testkit::amqp10::{message, source};

use super::{both_ways, start};

#[test]
fn user_without_permissions_gets_no_link_and_keeps_its_session() {
    let (broker, mut guest) = start();
    guest.sender("q").unwrap();
    let ann = || Amqp10Peer::open(broker.address(), "ann", &Open::default());
    assert_eq!(ann().err().unwrap(), "login");
    broker.ctl(&["add_user", "ann", "ann"]);
    assert_eq!(ann().err().unwrap(), "amqp:unauthorized-access");
    broker.ctl(&["set_permissions", "ann", "^$", "^$", "^$"]);
    let mut ann = ann().unwrap();
    for address in ["/queues/q", "q", "new", "topic://t"] {
        assert_eq!(ann.sender(address).unwrap_err(), "amqp:unauthorized-access", "{address}");
        assert_eq!(ann.receiver("in", source(address)).unwrap_err(), "amqp:unauthorized-access", "{address}");
    }
    let pair = both_ways(&mut ann, "/management");
    for (method, path) in [("GET", "/queues/q"), ("PUT", "/queues/new"), ("DELETE", "/queues/q/messages")] {
        assert_eq!(ann.manage(pair, method, path, Value::Null), "403");
    }
    assert_eq!(broker.ctl(&["list_queues", "name"]).matches("new").count(), 0);
}

#[test]
fn bad_input_ends_its_link_its_session_or_its_connection() {
    let (broker, mut peer) = start();
    assert_eq!(peer.sender("/queues/missing").unwrap_err(), "amqp:not-found");
    assert_eq!(peer.sender("/a/b").unwrap_err(), "amqp:invalid-field");
    let (bad, good) = (peer.sender("q").unwrap(), peer.sender("/queues/q").unwrap());
    peer.transfer(bad, &[0x00, 0x53, 0x77, 0xd0, 0, 0, 0, 4, 255, 255, 255, 255], None);
    assert_eq!(peer.detached(bad), "amqp:decode-error");
    peer.transfer(bad, &message("ignored"), None);
    peer.publish(good, &["kept"]);
    peer.send(&Transfer { handle: 99, ..Transfer::default() }, &[]);
    assert_eq!(peer.ended(), "end amqp:session:unattached-handle");
    peer.write(&[0x7f, 0xff, 0xff, 0xff, 2, 0, 0, 0]);
    assert_eq!(peer.ended(), "close amqp:connection:framing-error");
    assert_eq!(broker.peer().drain(1, "q"), ["kept"]);
}
