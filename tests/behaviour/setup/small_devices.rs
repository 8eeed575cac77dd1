//! The profile for small devices.

use std::path::Path;

use posthouse_testkit::{Broker, Options};

use crate::management::eventually;

/// Bytes that a folder takes on disk.
fn disk_bytes(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    let of = |entry: std::fs::DirEntry| {
        let own = entry.metadata().unwrap();
        own.blocks() * 512 + if own.is_dir() { disk_bytes(&entry.path()) } else { 0 }
    };
    entries.map(of).sum()
}

#[test]
fn idle_broker_takes_little_memory_and_disk() {
    let mut broker = Broker::start(
        Options::log()
            .standalone("the figures are those of a broker without links and replicas")
            .http()
            .set("POSTHOUSE__SERVER__PROFILE", "edge"),
    );
    drop(broker.peer());
    assert!(disk_bytes(broker.data_dir()) < 4_000_000);
    let status = format!("/proc/{}/status", broker.process().id());
    // Memory without the program's file, whose share depends on the build. Without the profile it is above 9,000.
    eventually(|| {
        let status = std::fs::read_to_string(&status).unwrap();
        let own = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"));
        (own.unwrap().parse::<u32>().unwrap() < 7_000).then_some(())
    });
    broker.restart();
}
