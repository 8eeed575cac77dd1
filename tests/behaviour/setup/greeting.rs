//! What the broker prints when it is ready.

use posthouse_testkit::{Broker, Options, TIMEOUT};

#[test]
fn start_prints_the_console_and_the_flags_of_the_protocols_that_are_off() {
    let options = Options::log().http().stomp().openwire().set("POSTHOUSE__HTTP__PATH_PREFIX", "/mq");
    let mut broker = Broker::start(options.standalone("it reads the output of one process"));
    let process = broker.process();
    let lines = std::iter::from_fn(|| process.line(TIMEOUT));
    let hints: Vec<_> = lines.skip_while(|line| !line.contains(" is off")).take(3).collect();
    let console = format!("the web console is at http://{}/mq/", broker.http_address());
    let expected = [
        "the stream protocol is off: turn it on with --stream 127.0.0.1:5552",
        "Kafka is off: turn it on with --kafka 127.0.0.1:9092",
        &console,
    ];
    assert_eq!(hints, expected);
}
