//! A log that is deleted or replaced under a running broker.

use std::fs;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::peer::Arrival;
use posthouse_testkit::{Broker, Options, Publish, Queue, TIMEOUT};

#[test]
fn broker_stops_instead_of_confirming_into_a_log_that_is_gone() {
    for is_replaced in [false, true] {
        let mut broker = Broker::start(Options::log().standalone("it loses its files"));
        let mut peer = broker.peer();
        peer.declare_here(1, &Queue::durable("orders"));
        peer.select_confirms(1);
        let files: Vec<_> = fs::read_dir(broker.data_dir().join("wal")).unwrap().flatten().collect();
        for file in files.iter().map(fs::DirEntry::path) {
            if fs::remove_file(&file).is_ok() && is_replaced {
                fs::write(file, "").unwrap();
            }
        }
        peer.publish_with(1, &Publish { properties: persistent(), ..Publish::to("", "orders") });
        assert!(matches!(peer.arrival(TIMEOUT), Arrival::Eof), "nothing is confirmed");
        assert!(!broker.process().wait(TIMEOUT).success());
        assert!(broker.process().stderr().contains("deleted, moved or replaced"));
    }
}
