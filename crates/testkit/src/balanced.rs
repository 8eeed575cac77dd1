//! Turns a test's broker into three nodes behind a load balancer, so that the tests of a single broker also show that
//! neither clients nor operators can tell which node they have reached.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use posthouse_amqp::method::Method;
use tempfile::TempDir;

use crate::broker::{Options, Storage};
use crate::calls::Queue;
use crate::handshake::Handshake;
use crate::peer::Peer;
use crate::ports::free_address;
use crate::relay::Relay;

/// Set to have every broker that is started alone be a cluster.
const IN_CLUSTER: &str = "POSTHOUSE_TEST_CLUSTER";

pub(crate) const NODES: usize = 3;

/// What makes the nodes one cluster. It outlives their restarts.
pub(crate) struct Membership {
    addresses: [String; NODES],
    secret: TempDir,
}

impl Membership {
    /// Chooses addresses and a secret, if a broker with these options is to be a cluster.
    pub(crate) fn wanted_for(options: &Options) -> Option<Self> {
        std::env::var_os(IN_CLUSTER)?;
        if options.standalone || options.listeners.iter().any(|(flag, _)| *flag == "--cluster") {
            return None;
        }
        let secret = TempDir::new().expect("a temporary directory");
        std::fs::write(secret.path().join("secret"), "a secret that all nodes have").expect("a file");
        Some(Self { addresses: [(); NODES].map(|()| free_address()), secret })
    }

    /// Returns a broker's options as those of a node. Further listeners and bridges are on the first node only.
    pub(crate) fn options_of(&self, node: usize, options: &Options) -> Options {
        let mut options = Options { storage: Storage::Log, ..options.clone() };
        // A directory has RabbitMQ's files, which define no bridge.
        let is_directory = |path: &str| std::path::Path::new(path).is_dir();
        options.listeners.retain(|(flag, value)| {
            node == 0 || *flag == "--log" || (*flag == "--config" && is_directory(value))
        });
        options.settings.insert(0, ("POSTHOUSE__LOG__FILE_SIZE", "4MiB".to_owned()));
        options
            .flag("--node-name", format!("rabbit@node{}", node + 1))
            .flag("--cluster", &self.addresses[node])
            .flag("--cluster-peers", self.addresses.join(","))
            .flag("--cluster-secret-file", self.secret.path().join("secret").display())
    }
}

/// Spreads the connections of each protocol, and commands, over the running nodes.
pub(crate) struct Balancer {
    pub(crate) amqp: Relay,
    pub(crate) mqtt: Relay,
    pub(crate) http: Option<Relay>,
    commands: AtomicUsize,
}

impl Balancer {
    /// Takes the nodes' addresses. A test's first AMQP client is on the first node and has its queues on the third, so
    /// everything else begins on the second.
    pub(crate) fn start(amqp: Vec<SocketAddr>, mqtt: Vec<SocketAddr>, http: Option<Vec<SocketAddr>>) -> Self {
        Self {
            amqp: Relay::start(amqp, 0),
            mqtt: Relay::start(mqtt, 1),
            http: http.map(|nodes| Relay::start(nodes, 1)),
            commands: AtomicUsize::new(1),
        }
    }

    /// Returns the index of the node that gets the next command.
    pub(crate) fn next_for_command(&self) -> usize {
        self.commands.fetch_add(1, Ordering::Relaxed) % NODES
    }
}

/// The node where a peer's classic queues get their home, which is not the node of its connection.
pub(crate) struct QueueHome {
    address: SocketAddr,
    handshake: Handshake,
    /// Queues that the peer takes for exclusive ones.
    scratch_queues: HashSet<String>,
}

impl QueueHome {
    pub(crate) fn new(address: SocketAddr, handshake: &Handshake) -> Self {
        Self { address, handshake: handshake.clone(), scratch_queues: HashSet::new() }
    }

    /// Declares the queue there ahead of the peer, and returns its name if the broker chose it.
    ///
    /// Most tests make a queue exclusive only to have it cleaned up. That would keep it on the peer's node, so the flag
    /// is left out.
    #[track_caller]
    pub(crate) fn declare(&mut self, queue: &Queue<'_>) -> Option<String> {
        if queue.passive {
            return None;
        }
        let mut peer = Peer::open(self.address, &self.handshake);
        peer.open_channel(1);
        let (name, ..) = peer.declare_here(1, &Queue { exclusive: false, ..queue.clone() });
        peer.close();
        if queue.exclusive {
            self.scratch_queues.insert(name.clone());
        }
        queue.queue.is_empty().then_some(name)
    }

    /// Leaves the flag out of the peer's own declarations of those queues, too.
    pub(crate) fn adapt<'a>(&self, method: &Method<'a>) -> Method<'a> {
        let mut method = method.clone();
        if let Method::QueueDeclare { queue, exclusive, .. } = &mut method {
            *exclusive &= !self.scratch_queues.contains(*queue);
        }
        method
    }
}
