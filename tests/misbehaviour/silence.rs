//! Clients that send half a handshake, half a frame, or nothing.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use posthouse_amqp::handshake::protocol_header::AMQP_0_9_1;
use posthouse_testkit::peer::Arrival;
use posthouse_testkit::{
    Broker, Handshake, HttpClient, Method, Options, Peer, Publish, Queue, TimeLimit, repeat_if_slow,
};

use super::assert_well;

/// Far longer than any step takes, far shorter than a test's limit.
const SOON: Duration = Duration::from_secs(60);

fn impatient(limit: &TimeLimit) -> Broker {
    Broker::start(
        Options::memory().set("POSTHOUSE__AMQP__HANDSHAKE_TIMEOUT", format!("{}s", limit.ms / 1_000)),
    )
}

#[test]
fn incomplete_handshake_is_closed_after_its_timeout() {
    repeat_if_slow(2_000, |limit| {
        let mut broker = impatient(limit);
        let handshake = Handshake::default();
        let start = Instant::now();
        limit.start();
        let silent = broker.socket();
        let mut header_only = broker.socket();
        header_only.start();
        let mut logged_in = broker.socket();
        logged_in.log_in(&handshake);
        let mut tuned = broker.socket();
        tuned.log_in(&handshake);
        tuned.tune(&handshake);
        let mut half_a_header = broker.socket();
        half_a_header.send_bytes(&AMQP_0_9_1[..5]);
        let mut half_a_frame = broker.socket();
        half_a_frame.start();
        half_a_frame.send_bytes(&[1, 0, 0, 0, 0, 0, 50, 0, 10]);
        limit.stop();
        for mut peer in [silent, header_only, logged_in, tuned, half_a_header, half_a_frame] {
            peer.expect_end_eventually();
        }
        assert!(start.elapsed() < SOON);
        limit.start();
        assert_well(&mut broker);
    });
}

#[test]
fn handshake_of_single_bytes_is_closed_after_its_timeout() {
    repeat_if_slow(2_000, |limit| {
        let mut broker = impatient(limit);
        let mut peer = broker.socket();
        let start = Instant::now();
        // The timeout of the read is the pause between the bytes.
        let mut bytes = AMQP_0_9_1.iter().chain(std::iter::repeat(&1));
        loop {
            match peer.arrival(Duration::from_millis(40)) {
                Arrival::Eof => break,
                Arrival::Frame(_) => {}
                Arrival::Nothing => drop(peer.try_send_bytes(&[*bytes.next().expect("it does not end")])),
            }
            assert!(start.elapsed() < SOON, "the handshake may go on for ever");
        }
        limit.start();
        assert_well(&mut broker);
    });
}

/// Opens connections that send nothing, from this address behind a proxy, until all but `left` of them are closed.
fn hoard(listener: SocketAddr, client: &str, left: usize) -> Vec<TcpStream> {
    let header = format!("PROXY TCP4 {client} 192.0.2.1 40000 5672\r\n");
    let open = |_| {
        let mut socket = TcpStream::connect(listener).unwrap();
        // Some are closed already.
        drop(socket.write_all(header.as_bytes()));
        socket.set_nonblocking(true).unwrap();
        socket
    };
    let mut open: Vec<_> = (0..300).map(open).collect();
    let start = Instant::now();
    while open.len() > left {
        open.retain(|mut socket| {
            socket.read(&mut [0]).is_err_and(|problem| problem.kind() == ErrorKind::WouldBlock)
        });
        assert!(start.elapsed() < SOON, "{} are open", open.len());
    }
    open
}

#[test]
fn silent_connections_from_one_address_lock_out_nobody_else() {
    let options = Options::memory()
        .http()
        .set("POSTHOUSE__AMQP__MAX_CONNECTIONS", 50)
        .set("POSTHOUSE__AMQP__HANDSHAKE_TIMEOUT", "600s")
        .set("POSTHOUSE__AMQP__PROXY_PROTOCOL", true)
        .set("POSTHOUSE__HTTP__MAX_CONNECTIONS", 200)
        .set("POSTHOUSE__HTTP__PROXY_PROTOCOL", true);
    let broker = Broker::start(options);
    let amqp = hoard(broker.address(), "203.0.113.7", 50);
    let http = hoard(broker.http_address(), "203.0.113.7", 100);
    let header = "PROXY TCP4 127.0.0.9 192.0.2.1 40000 5672\r\n";
    let mut peer = broker.socket();
    peer.send_bytes(header.as_bytes());
    peer.log_in(&Handshake::default());
    peer.tune(&Handshake::default());
    assert_eq!(broker.http().behind(header).ask("GET", "whoami").0, 200);
    let (_, metrics) = HttpClient::stranger(broker.metrics_address()).text("metrics");
    let turned_away =
        metrics.lines().find_map(|line| line.strip_prefix("posthouse_connections_turned_away_total "));
    assert!(turned_away.unwrap().parse::<u32>().unwrap() >= 450, "{turned_away:?}");
    drop((amqp, http));
}

/// Opens a connection with the limit as its heartbeat interval.
fn beating(broker: &Broker, limit: &TimeLimit) -> Peer {
    broker.peer_with(&Handshake { heartbeat: (limit.ms / 1_000) as u16, ..Handshake::default() })
}

#[test]
fn silent_connection_is_closed_after_missed_heartbeats() {
    repeat_if_slow(1_000, |limit| {
        let mut broker = Broker::start(Options::memory());
        let start = Instant::now();
        limit.start();
        let mut peer = beating(&broker, limit);
        peer.declare(1, &Queue::exclusive("its-own"));
        let mut cut_short = beating(&broker, limit);
        cut_short.declare(1, &Queue::named("q"));
        // The start of a message, and of a frame within it.
        cut_short.send(1, &Publish::to("", "q").method());
        cut_short.send_bytes(&[2, 0, 1, 0, 0, 0, 20, 0, 60]);
        limit.stop();
        peer.expect_end_eventually();
        cut_short.expect_end_eventually();
        assert!(start.elapsed() >= limit.duration(), "closed before a heartbeat was missed");
        assert!(start.elapsed() < SOON);
        // Its exclusive queue is deleted, and the incomplete message is in no queue.
        let mut other = broker.peer();
        other.declare(1, &Queue::exclusive("its-own"));
        assert_eq!(other.counts(1, "q"), (0, 0));
        assert_well(&mut broker);
    });
}

#[test]
fn connection_with_heartbeats_only_stays_open() {
    repeat_if_slow(1_000, |limit| {
        let broker = Broker::start(Options::memory());
        limit.start();
        let mut peer = beating(&broker, limit);
        let start = Instant::now();
        let mut beats = 0;
        while start.elapsed() < limit.duration() * 7 / 2 || beats < 3 {
            assert!(start.elapsed() < SOON, "the broker beat {beats} times");
            match peer.arrival(Duration::from_millis(400)) {
                Arrival::Eof => panic!("closed after {:?}", start.elapsed()),
                Arrival::Frame(_) => beats += 1,
                Arrival::Nothing => {}
            }
            limit.start();
            peer.send_bytes(&posthouse_amqp::frame::HEARTBEAT);
        }
        peer.expect_quiet(1);
    });
}

#[test]
fn clients_that_do_not_wait_for_close_ok_do_no_harm() {
    let mut broker = Broker::start(Options::memory());
    for _ in 0..20 {
        let mut peer = broker.peer();
        let close = Method::ConnectionClose { reply_code: 200, reply_text: "", class_id: 0, method_id: 0 };
        peer.send(0, &close);
    }
    for _ in 0..20 {
        // These clients do not even send a close.
        drop(broker.peer());
    }
    assert_well(&mut broker);
}
