//! A simulated machine: what outlives a process, and the clients that do not.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use posthouse_storage::disk::Disk;
use posthouse_storage::disk::sim::SimDisk;
use posthouse_storage::meta::MetaStore;
use tokio::sync::watch;

use super::clients::Clients;
use super::network::End;
use super::process::Process;
use crate::lanes::Sender;
use crate::placement::Placement;

pub(super) struct Node {
    /// The id of its replicas. Another one after it has lost its disk.
    pub(super) id: u64,
    pub(super) boot: u32,
    /// The newest term of the clients' group when its process started. The process does not know it.
    pub(super) term_at_start: u32,
    /// How far its wall clock is ahead.
    pub(super) clock: i64,
    pub(super) disk: SimDisk,
    pub(super) meta: Arc<MetaStore>,
    /// Where replicas belong, as far as it has heard.
    pub(super) wanted: watch::Sender<Option<BTreeSet<u64>>>,
    pub(super) placed: watch::Sender<Option<Arc<Placement>>>,
    pub(super) process: Option<Process>,
    pub(super) is_paused: bool,
    /// Its disk completes no write.
    pub(super) is_stalled: bool,
    pub(super) lane: Sender<usize>,
    pub(super) clients: Clients,
    /// The connection that both were welcomed on.
    pub(super) leader: Option<End>,
}

impl Node {
    /// A machine with an empty disk.
    pub(super) fn new(id: u64, seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        disk.create_dir_all(Path::new("/data")).unwrap();
        Self {
            id,
            boot: 0,
            term_at_start: 0,
            clock: 0,
            disk,
            meta: Arc::new(MetaStore::in_memory()),
            wanted: watch::Sender::default(),
            placed: watch::Sender::default(),
            process: None,
            is_paused: false,
            is_stalled: false,
            lane: Sender::new(),
            clients: Clients::default(),
            leader: None,
        }
    }

    /// Its process, if that runs and is not paused.
    pub(super) fn awake(&self) -> Option<&Process> {
        self.process.as_ref().filter(|_| !self.is_paused)
    }

    /// Ends its process, and the clients with it.
    pub(super) fn kill(&mut self) {
        (self.process, self.is_paused, self.leader) = (None, false, None);
        (self.lane, self.clients) = Default::default();
    }
}
