//! Direct replies, and messages that are delivered later.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use posthouse_amqp10::composites::performatives::{Attach, SETTLED};
use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::composites::{Symbols, Text};
use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::{Value, Writer};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Consume, Options, Properties, Publish, StompPeer};

use super::{annotated, both_ways, start};

#[test]
fn direct_reply_comes_from_any_protocol_until_its_link_ends() {
    let broker = Broker::start(Options::memory().stomp());
    broker.ctl(&["add_user", "ann", "ann"]);
    broker.ctl(&["set_permissions", "ann", "^$", "^amq.default$", "^$"]);
    let mut asking = Amqp10Peer::log_in(broker.address(), "ann", "ann").unwrap();
    let (mut serving, mut older) = (Amqp10Peer::guest(broker.address()), broker.peer());
    let mut stomp = StompPeer::guest(broker.stomp_address());
    let requests = serving.receiver("in", source("q")).unwrap();
    let volatile =
        Source { dynamic: true, capabilities: Symbols(vec!["rabbitmq:volatile-queue"]), ..Source::default() };
    let attach = Attach {
        name: Text("replies"),
        is_receiver: true,
        snd_settle_mode: Some(SETTLED),
        ..Attach::default()
    };
    let (replies, address) = asking.attach(Attach { source: Some(volatile), ..attach }).unwrap();
    asking.grant(replies, 9, false);
    let (out, mut request) = (asking.sender("/queues/q").unwrap(), Vec::new());
    Writer::new(&mut request)
        .composite(0x73, |fields| _ = fields.null().null().null().null().string(&address));
    assert_eq!([(); 3].map(|()| asking.outcome(out, &request, None)), ["accepted"; 3]);
    let mut assert_reply =
        |text: &str| assert!(asking.receive(replies).unwrap().payload.ends_with(text.as_bytes()));

    let request = serving.drain(requests, 1).remove(0);
    let back =
        serving.sender(Sections::parse(&request.payload).unwrap().properties.reply_to.unwrap()).unwrap();
    serving.publish(back, &["1.0"]);
    assert_reply("1.0");
    let reply_to = older.get(1, "q", true).unwrap().properties().reply_to.unwrap();
    older.publish(1, "", &reply_to, "0-9-1");
    assert_reply("0-9-1");
    stomp.call("SUBSCRIBE id:s destination:q", "");
    let request = stomp.message();
    stomp.call(&format!("SEND destination:{}", request.header("reply-to")), "STOMP");
    assert_reply("STOMP");

    assert!(serving.receiver("thief", source(&address)).is_err());
    let pair = both_ways(&mut serving, "/management");
    assert_eq!(serving.manage(pair, "GET", &address, Value::Null), "200");
    asking.detach(replies, true);
    assert_eq!(serving.manage(pair, "GET", &address, Value::Null), "404");
}

#[test]
fn direct_reply_reaches_a_client_of_amqp_0_9_1() {
    const REPLY_TO: &str = "amq.rabbitmq.reply-to";
    let (broker, mut serving) = start();
    let (requests, mut asking) = (serving.receiver("in", source("q")).unwrap(), broker.peer());
    asking.consume(1, &Consume::no_ack(REPLY_TO));
    let properties = Properties { reply_to: Some(REPLY_TO.into()), ..Properties::default() };
    asking.publish_with(1, &Publish { properties, ..Publish::to("", "q") });
    serving.grant(requests, 1, false);
    let request = serving.receive(requests).unwrap();
    let back =
        serving.sender(Sections::parse(&request.payload).unwrap().properties.reply_to.unwrap()).unwrap();
    serving.publish(back, &["answer"]);
    assert_eq!(asking.message(1).text(), "answer");
}

#[test]
fn delayed_message_is_never_early_and_holds_up_no_other() {
    const DELAY: Duration = Duration::from_millis(200);
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let (_broker, mut peer) = start();
    for address in ["q", "topic://t"] {
        let (out, back) = both_ways(&mut peer, address);
        let far = annotated("far", |map| _ = map.symbol("x-opt-delivery-delay").long(3_600_000));
        assert_eq!(peer.outcome(out, &far, None), "accepted");
        peer.publish(out, &["now"]);
        assert_eq!(peer.texts(back), ["now"]);
        for form in ["long", "timestamp", "x-opt-delivery-delay", "x-delay"] {
            let due_ms = (now() + DELAY).as_millis() as i64;
            let payload = annotated(form, |map| match form {
                "long" => _ = map.symbol("x-opt-delivery-time").long(due_ms),
                "timestamp" => _ = map.symbol("x-opt-delivery-time").timestamp(due_ms),
                _ => _ = map.symbol(form).uint(DELAY.as_millis() as u32),
            });
            peer.grant(back, 1, false);
            peer.transfer(out, &payload, None);
            assert_eq!(peer.receive(back).unwrap().text(), form);
            assert!(now().as_millis() as i64 >= due_ms, "{address}: {form}");
        }
    }
}
