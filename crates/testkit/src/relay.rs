//! A load balancer: one address whose connections go to the nodes of a cluster in turn.

use std::collections::HashMap;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use posthouse_model::sync::Mutex;

/// Accepts connections until it is dropped. Those that are open last until either side closes them.
pub(crate) struct Relay {
    address: SocketAddr,
    nodes: Vec<SocketAddr>,
    /// By a client's address: the index of its node, and the address that the node sees.
    reached: Arc<Mutex<HashMap<SocketAddr, (usize, SocketAddr)>>>,
}

impl Relay {
    /// Listens on a free port. The first connection goes to the node with the index `first`.
    pub(crate) fn start(nodes: Vec<SocketAddr>, first: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let relay = Self { address, nodes: nodes.clone(), reached: Arc::default() };
        let reached = Arc::downgrade(&relay.reached);
        thread::spawn(move || {
            for (index, node) in nodes.into_iter().enumerate().cycle().skip(first) {
                let accepted = listener.accept();
                let Some(reached) = reached.upgrade() else { return };
                if let (Ok((client, from)), Ok(server)) = (accepted, TcpStream::connect(node)) {
                    reached.lock().insert(from, (index, server.local_addr().expect("it is connected")));
                    let (client, server) = (Arc::new(client), Arc::new(server));
                    pass_on(client.clone(), server.clone());
                    pass_on(server, client);
                }
            }
        });
        relay
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns both ends of the connection that carries this client's bytes to its node.
    pub(crate) fn onward_connection(&self, client: SocketAddr) -> (SocketAddr, SocketAddr) {
        let (index, source) = self.reached.lock()[&client];
        (source, self.nodes[index])
    }

    /// Returns the node before the one that has answered this client. The next client does not reach it either.
    pub(crate) fn node_before(&self, client: SocketAddr) -> SocketAddr {
        let (index, _) = self.reached.lock()[&client];
        self.nodes[(index + self.nodes.len() - 1) % self.nodes.len()]
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // The accepting thread ends at the first connection after the table is gone.
        drop(std::mem::take(&mut self.reached));
        let _ = TcpStream::connect(self.address);
    }
}

/// Copies one direction of a connection. Its end leaves the other direction open, which may carry a last answer.
fn pass_on(from: Arc<TcpStream>, to: Arc<TcpStream>) {
    thread::spawn(move || {
        // An error means that a side has gone, which the other side learns from the shutdown.
        let _ = to.set_nodelay(true);
        let _ = std::io::copy(&mut &*from, &mut &*to);
        let _ = to.shutdown(Shutdown::Write);
    });
}
