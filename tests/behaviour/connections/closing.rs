//! The end of a connection.

use std::io::{Read, Write};

use posthouse_testkit::{Broker, Method, Options, Publish};

#[test]
fn frames_after_the_close_cause_no_reset() {
    let broker = Broker::start(Options::memory().standalone("a relay ends both directions together"));
    let mut peer = broker.peer();
    let close = Method::ConnectionClose { reply_code: 200, reply_text: "", class_id: 0, method_id: 0 };
    assert_eq!(peer.call(0, &close).get(), Method::ConnectionCloseOk {});
    let (mut socket, mut late) = (peer.stream(), Vec::new());
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    // As amqplib does, whose close overtakes the frames of its channels. They are more than a socket holds.
    Publish { body: &vec![0; 8 << 20], ..Publish::to("", "") }.write(1, 4096, &mut late);
    socket.write_all(&late).unwrap();
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
}
