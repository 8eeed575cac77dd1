//! The end of a connection.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use posthouse_amqp10::composites::performatives::{Close, Open};
use posthouse_testkit::{Amqp10Peer, Broker, Method, Options, Publish, tcp};

#[test]
fn frames_after_the_close_cause_no_reset() {
    let broker = Broker::start(Options::memory().standalone("a relay ends both directions together"));
    let mut peer = broker.peer();
    let close = Method::ConnectionClose { reply_code: 200, reply_text: "", class_id: 0, method_id: 0 };
    assert_eq!(peer.call(0, &close).get(), Method::ConnectionCloseOk {});
    let (mut socket, mut late) = (peer.stream(), Vec::new());
    // As amqplib does, whose close overtakes the frames of its channels. They are more than a socket holds.
    Publish { body: &vec![0; 8 << 20], ..Publish::to("", "") }.write(1, 4096, &mut late);
    socket.write_all(&late).unwrap();
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
}

/// amqp091-go reports an error if the end of the stream arrives together with the reply to its close.
#[test]
fn socket_is_left_to_the_client_for_a_limited_time() {
    let broker = Broker::start(Options::memory());
    let check = |socket: &mut dyn Read, began: Instant| {
        assert_eq!(socket.read(&mut [0]).unwrap(), 0);
        assert!(began.elapsed() >= Duration::from_secs(3), "closed after {:?}", began.elapsed());
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut socket = tcp(broker.address());
            let login = ("PLAIN", "\0guest\0guest");
            let mut peer = Amqp10Peer::over(socket.try_clone().unwrap(), login, &Open::default()).unwrap();
            let began = Instant::now();
            peer.send(&Close::default(), &[]);
            assert_eq!(peer.ended(), "close ");
            check(&mut socket, began);
        });
        let (mut peer, began) = (broker.peer(), Instant::now());
        let close = Method::ConnectionClose { reply_code: 200, reply_text: "", class_id: 0, method_id: 0 };
        assert_eq!(peer.call(0, &close).get(), Method::ConnectionCloseOk {});
        check(&mut peer.stream(), began);
    });
}
