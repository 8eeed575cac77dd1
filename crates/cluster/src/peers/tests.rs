//! Nodes in one process, over loopback sockets.

use std::path::Path;
use std::time::Instant;

use posthouse_tls::generate::make_certificates;
use posthouse_tls::peer::LoginFrom;
use posthouse_tls::server::{ClientCertificates, Tls, TlsSettings};
use tokio::runtime::{Builder, Runtime};

use super::*;
use crate::link::LinkError;

const ECHO: u8 = 0x7f;
const PATIENCE: Duration = Duration::from_secs(30);

/// A node with a thread of its own, so that it can be killed.
struct Node {
    runtime: Runtime,
    peers: Peers,
}

/// Echoes requests; those beginning with `later` are answered last.
struct Echo;

impl Service for Echo {
    fn answer(&self, from: u64, question: Frame) -> Answer {
        Box::pin(async move {
            if question.body.starts_with(b"later") {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            (question.body != "nothing").then(|| format!("{from}: {:?}", question.body).into())
        })
    }
}

/// Records requests in the order in which they are started.
struct Noted(tokio::sync::mpsc::Sender<Bytes>);

impl Service for Noted {
    fn answer(&self, _: u64, question: Frame) -> Answer {
        let notes = self.0.clone();
        Box::pin(async move { notes.send(question.body).await.ok().map(|()| Bytes::new()) })
    }
}

fn identity(node: u64) -> Identity {
    Identity { cluster: [1; 16], node, boot: 1, name: format!("rabbit@{node}") }
}

fn listener() -> std::net::TcpListener {
    let listener = std::net::TcpListener::bind(posthouse_testkit::free_address()).unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

fn address(listener: &std::net::TcpListener) -> String {
    listener.local_addr().unwrap().to_string()
}

fn start(
    identity: Identity,
    secret: &str,
    (listener, peers): (std::net::TcpListener, &[String]),
    tls: Option<NodeTls>,
) -> Node {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let options = Options {
        identity,
        secret: Secret::new(secret),
        tls,
        peers: peers.to_vec(),
        advertised: None,
        protocol_max: None,
    };
    let peers =
        runtime.block_on(async { Peers::start(options, TcpListener::from_std(listener).unwrap()).unwrap() });
    peers.serve(ECHO, Arc::new(Echo));
    Node { runtime, peers }
}

impl Node {
    fn wait_for(&self, others: &[u64]) {
        let wait = async {
            let mut changes = self.peers.changes();
            loop {
                let mut connected: Vec<_> = self.peers.connected().iter().map(|peer| peer.node).collect();
                connected.sort_unstable();
                if connected == others {
                    return;
                }
                changes.changed().await.unwrap();
            }
        };
        self.runtime.block_on(async { tokio::time::timeout(PATIENCE, wait).await }).unwrap();
    }

    fn ask(
        &self,
        node: u64,
        question: &'static str,
    ) -> impl Future<Output = Result<Bytes, AskError>> + use<> {
        let body = Bytes::from_static(question.as_bytes());
        self.peers.ask(node, Purpose::Control, Frame { kind: ECHO, body, ..Frame::default() })
    }

    /// The reason why a node refuses this one.
    fn refusal(&self, address: &str) -> Refusal {
        let connect = self.peers.0.connect(address.parse().unwrap(), Purpose::Control);
        match self.runtime.block_on(connect).map(|(_, peer)| peer).unwrap_err() {
            LinkError::Refused(refusal) => refusal,
            other => panic!("{other}"),
        }
    }
}

#[test]
fn nodes_find_each_other_and_a_lost_one_again() {
    let listeners = [listener(), listener(), listener()];
    let addresses: Vec<_> = listeners.iter().map(address).collect();
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        nodes.push(start(identity(id), "secret", (listener, &addresses), None));
    }
    nodes[0].wait_for(&[2, 3]);
    nodes[2].wait_for(&[1, 2]);
    let (later, soon, nothing) =
        (nodes[0].ask(2, "later"), nodes[0].ask(2, "soon"), nodes[0].ask(2, "nothing"));
    let answers = nodes[0].runtime.block_on(async { tokio::join!(later, soon, nothing) });
    assert_eq!(answers.0.unwrap(), "1: b\"later\"");
    assert_eq!(answers.1.unwrap(), "1: b\"soon\"");
    assert_eq!(answers.2.unwrap_err(), AskError::Unanswered);

    let peers = nodes[0].peers.clone();
    let ask_in = |series: &Series, boot| {
        let question = Frame { kind: ECHO, body: Bytes::from_static(b"soon"), ..Frame::default() };
        peers.ask_in(series, 2, boot, Purpose::Control, question)
    };
    let (interrupted, refused) = (Series::default(), Series::default());
    nodes[0].runtime.block_on(ask_in(&interrupted, None)).unwrap();

    nodes.remove(1).runtime.shutdown_background();
    nodes[0].wait_for(&[3]);
    let error = nodes[0].runtime.block_on(ask_in(&refused, None)).unwrap_err();
    assert_eq!(error, AskError::NotConnected);
    let since = Instant::now();
    let listener = loop {
        // The sockets of the killed node close soon.
        match std::net::TcpListener::bind(&addresses[1]) {
            Ok(listener) => break listener,
            Err(error) => assert!(since.elapsed() < PATIENCE, "{error}"),
        }
    };
    listener.set_nonblocking(true).unwrap();
    let again = start(Identity { boot: 2, ..identity(2) }, "secret", (listener, &addresses), None);
    nodes[0].wait_for(&[2, 3]);
    again.wait_for(&[1, 3]);
    let ask = |series: &Series, boot| nodes[0].runtime.block_on(ask_in(series, boot));
    // A request for the previous process does not reach the new one.
    assert_eq!(ask(&Series::default(), Some(1)).unwrap_err(), AskError::NotConnected);
    assert_eq!(ask(&Series::default(), Some(2)).unwrap(), "1: b\"soon\"");
    // Nor does one that would follow a gap.
    for series in [interrupted, refused] {
        assert_eq!(ask(&series, None).unwrap_err(), AskError::Lost);
        series.restart();
        assert_eq!(ask(&series, None).unwrap(), "1: b\"soon\"");
    }
}

#[test]
fn refused_node_receives_the_reason() {
    let listener_of_one = listener();
    let one = address(&listener_of_one);
    let node = start(identity(1), "secret", (listener_of_one, &[]), None);
    let other = |identity, secret: &str| start(identity, secret, (listener(), &[]), None);
    assert_eq!(other(identity(2), "guess").refusal(&one), Refusal::Secret);
    let elsewhere = Identity { cluster: [2; 16], ..identity(2) };
    assert_eq!(other(elsewhere, "secret").refusal(&one), Refusal::Cluster);
    assert_eq!(other(identity(1), "secret").refusal(&one), Refusal::Identity);
    assert_eq!(node.refusal(&one), Refusal::Itself);

    // Two nodes with one identity, of which neither calls the other.
    let original = start(identity(2), "secret", (listener(), std::slice::from_ref(&one)), None);
    original.wait_for(&[1]);
    let copy = Identity { boot: 2, ..identity(2) };
    assert_eq!(other(copy, "secret").refusal(&one), Refusal::Twin);
}

#[test]
fn start_outdates_others_only_once_it_has_made_a_request() {
    let listener_of_one = listener();
    let one = address(&listener_of_one);
    let node = start(identity(1), "secret", (listener_of_one, &[]), None);
    let start_two = |peers: &[String]| start(identity(2), "secret", (listener(), peers), None);
    let unrecorded = start_two(std::slice::from_ref(&one));
    unrecorded.wait_for(&[1]);
    unrecorded.runtime.shutdown_background();
    node.wait_for(&[]);

    let recorded = start_two(std::slice::from_ref(&one));
    recorded.wait_for(&[1]);
    recorded.runtime.block_on(recorded.ask(1, "soon")).unwrap();
    assert_eq!(start_two(&[]).refusal(&one), Refusal::Outdated);
}

#[test]
fn node_that_is_called_calls_back_until_it_is_forgotten() {
    let listeners = [listener(), listener()];
    let addresses: Vec<_> = listeners.iter().map(address).collect();
    let [listener_of_one, listener_of_two] = listeners;
    let one = start(identity(1), "secret", (listener_of_one, &addresses), None);
    let wait_for = |unreached: Option<&String>| {
        let begun = Instant::now();
        while one.peers.0.reached.lock().is_empty() || one.peers.unreached().as_ref() != unreached {
            assert!(begun.elapsed() < PATIENCE, "{:?}", one.peers.unreached());
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    // It has found itself.
    wait_for(Some(&addresses[1]));
    let two = start(identity(2), "secret", (listener_of_two, &[]), None);
    one.wait_for(&[2]);
    two.wait_for(&[1]);
    wait_for(None);
    assert_eq!(two.peers.address(1), Some(addresses[0].parse().unwrap()));
    assert_eq!(two.peers.protocol(1), Some(PROTOCOLS.highest));

    one.peers.forget(2);
    two.runtime.shutdown_background();
    one.wait_for(&[]);
    let again = Identity { boot: 2, ..identity(2) };
    let again = start(again, "secret", (listener(), std::slice::from_ref(&addresses[0])), None);
    let forgotten = async { tokio::time::timeout(PATIENCE, again.peers.refused_for_good()).await };
    assert_eq!(again.runtime.block_on(forgotten).unwrap(), Refusal::Forgotten);
    assert_eq!((one.peers.connected(), again.peers.connected()), (Vec::new(), Vec::new()));
}

fn tls(dir: &Path) -> NodeTls {
    make_certificates(dir, vec!["localhost".to_owned()], "client").unwrap();
    let settings = TlsSettings {
        cert_files: vec![dir.join("server_certificate.pem")],
        key_files: vec![dir.join("server_key.pem")],
        ca_file: None,
        crl_file: None,
        client_certificates: ClientCertificates::Ignored,
        speaks_tls12: true,
        restrictions: Default::default(),
        login_from: LoginFrom::CommonName,
        client_id_from: None,
    };
    NodeTls::new(Arc::new(Tls::load(settings).unwrap())).unwrap()
}

#[test]
fn links_are_encrypted_by_both_nodes_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let tls = tls(dir.path());
    let (listener_of_one, listener_of_two) = (listener(), listener());
    let addresses = [address(&listener_of_one), address(&listener_of_two)];
    let one = start(identity(1), "secret", (listener_of_one, &addresses), Some(tls.clone()));
    let two = start(identity(2), "secret", (listener_of_two, &addresses), Some(tls));
    one.wait_for(&[2]);
    two.wait_for(&[1]);
    let answer = one.runtime.block_on(one.ask(2, "soon"));
    assert_eq!(answer.unwrap(), "1: b\"soon\"");

    let listener_of_three = listener();
    let address_of_three = address(&listener_of_three);
    let plain = start(identity(3), "secret", (listener_of_three, &[]), None);
    assert_eq!(plain.refusal(&addresses[0]), Refusal::Encryption);
    assert_eq!(one.refusal(&address_of_three), Refusal::Encryption);
}

#[test]
fn requests_are_started_in_order_under_load() {
    const QUESTIONS: u32 = 3000;
    let (listener, asked) = (listener(), listener());
    let addresses = [address(&asked)];
    let answering = start(identity(2), "secret", (asked, &[]), None);
    let (notes, mut noted) = tokio::sync::mpsc::channel(QUESTIONS as usize);
    answering.peers.serve(ECHO, Arc::new(Noted(notes)));
    let asking = start(identity(1), "secret", (listener, &addresses), None);
    asking.wait_for(&[2]);
    let ask = |number: u32| {
        // So large that each arrives by itself.
        let body = [&number.to_le_bytes()[..], &[0; 20_000]].concat().into();
        asking.peers.ask(2, Purpose::Control, Frame { kind: ECHO, body, ..Frame::default() })
    };
    let answers: Vec<_> = (0..QUESTIONS).map(ask).collect();
    let answers = asking.runtime.block_on(futures_util::future::join_all(answers));
    assert!(answers.iter().all(Result::is_ok));
    for number in 0..QUESTIONS {
        assert_eq!(noted.try_recv().unwrap()[..4], number.to_le_bytes());
    }
}

#[test]
fn node_counts_as_reached_once_it_accepts_requests() {
    let (silent, other) = (listener(), listener());
    let (address, at) = (silent.local_addr().unwrap(), other.local_addr().unwrap());
    let _other = start(identity(2), "secret", (other, &[]), None);
    let new = start(identity(1), "secret", (listener(), &[address.to_string()]), None);
    let meet = |purpose| {
        let shared = new.peers.0.clone();
        new.runtime.block_on(async {
            let (link, peer) = shared.connect(at, purpose).await.unwrap();
            tokio::spawn(async move { shared.hold(link, peer, address).await });
            new.peers.wait_for(2, purpose).await;
        });
    };
    meet(Purpose::Data);
    assert_eq!(new.peers.unreached(), Some(address.to_string()));
    meet(Purpose::Control);
    let begun = Instant::now();
    while new.peers.unreached().is_some() {
        assert!(begun.elapsed() < PATIENCE, "the node never became reachable");
        std::thread::yield_now();
    }
}
