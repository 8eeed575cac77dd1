//! Clients that connect to Unix sockets.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;

use posthouse_testkit::{Broker, Handshake, HttpClient, Options, Peer, program};

/// An address where one client is connected to a Unix socket: these clients speak TCP only.
fn bridge(path: &Path) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let broker = UnixStream::connect(path).unwrap();
    thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                drop(io::copy(&mut &client, &mut &broker));
                drop(broker.shutdown(Shutdown::Write));
            });
            drop(io::copy(&mut &broker, &mut &client));
            drop(client.shutdown(Shutdown::Write));
        });
    });
    address
}

#[test]
fn clients_of_unix_sockets_are_served_like_others_of_this_machine() {
    let directory = tempfile::tempdir().unwrap();
    let [amqp, http]: [PathBuf; 2] = ["amqp", "http"].map(|name| directory.path().join(name));
    let address = format!("unix:{}", amqp.display());
    let options = Options::log().http().listen("--amqp", &address);
    let mut broker = Broker::start(options.listen("--http", format!("unix:{}", http.display())));
    // Guest may log in from this machine only.
    let mut peer = Peer::open(bridge(&amqp), &Handshake::default());
    peer.open_channel(1);
    let queue = peer.server_named(1);
    peer.publish(1, "", &queue, "hello");
    assert_eq!(peer.get(1, &queue, true).unwrap().body, b"hello");
    let name = format!("unix:{}:0 -> {address}", std::process::id());
    assert_eq!(broker.ctl(&["list_connections", "name"]), format!("{name}\n"));
    let local = HttpClient::new(bridge(&http), "guest", "guest");
    assert_eq!(local.get("connections")[0]["name"], name);
    let words = ["serve", "--storage", "memory", "--http", "off", "--metrics", "off", "--amqp", &address];
    let refused = program().args(words).output().unwrap();
    let expected = format!(
        "posthouse: cannot listen on {address}: another broker listens there; stop it, or choose another path \
         with --amqp\n"
    );
    assert!(refused.stderr.ends_with(expected.as_bytes()), "{refused:?}");
    broker.kill();
    assert!(amqp.exists(), "a killed broker removes nothing");
    broker.start_again();
    drop(Peer::open(bridge(&amqp), &Handshake::default()));
    broker.stop();
    assert!(!amqp.exists() && !http.exists());
}
