//! Makes a test's broker one node of three, so that tests of a single broker also show what a cluster does.

use std::thread;

use tempfile::TempDir;

use crate::broker::{Broker, Options, Storage};
use crate::ports::free_address;

/// Set to have every broker that is started alone be a node of a cluster.
const IN_CLUSTER: &str = "POSTHOUSE_TEST_CLUSTER";

/// The two nodes beside a test's broker. They run until they are dropped.
pub(crate) struct OtherNodes {
    /// The cluster addresses, that of the test's broker first.
    addresses: [String; 3],
    secret: TempDir,
    nodes: Vec<Broker>,
}

impl OtherNodes {
    /// Chooses their addresses, if a broker with these options is to have other nodes.
    pub(crate) fn wanted_for(options: &Options) -> Option<Self> {
        std::env::var_os(IN_CLUSTER)?;
        if options.standalone || options.listeners.iter().any(|(flag, _)| *flag == "--cluster") {
            return None;
        }
        let secret = TempDir::new().expect("a temporary directory");
        std::fs::write(secret.path().join("secret"), "a secret that all nodes have").expect("a file");
        Some(Self { addresses: [(); 3].map(|()| free_address()), secret, nodes: Vec::new() })
    }

    /// Returns a broker's options as those of a node; 0 is the test's own.
    pub(crate) fn options_of(&self, node: usize, options: &Options) -> Options {
        let options = Options { storage: Storage::Log, ..options.clone() };
        let has_log_size = options.settings.iter().any(|(name, _)| name.ends_with("LOG__FILE_SIZE"));
        let options = if has_log_size { options } else { options.set("POSTHOUSE__LOG__FILE_SIZE", "4MiB") };
        options
            .flag("--cluster", &self.addresses[node])
            .flag("--cluster-peers", self.addresses.join(","))
            .flag("--cluster-secret-file", self.secret.path().join("secret").display())
    }

    /// Starts them with the settings of the test's broker, while `start_own` starts that: each waits for the others.
    pub(crate) fn start<T>(&mut self, options: &Options, start_own: impl FnOnce(&Options) -> T) -> T {
        let plain = Options { listeners: Vec::new(), open_files: None, ..options.clone() };
        let others = [1, 2]
            .map(|node| self.options_of(node, &plain).flag("--node-name", format!("other-{node}@test")));
        let starting = others.map(|options| thread::spawn(|| Broker::start(options)));
        let own = start_own(&self.options_of(0, options));
        self.nodes = starting.into_iter().map(|node| node.join().expect("a node starts")).collect();
        own
    }
}
