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

/// Sums a process's memory without that of its files. Their relocated pages are anonymous too, and in a debug build
/// they grow with every function.
fn own_kilobytes(mappings: &str) -> u32 {
    let (mut is_of_file, mut own) = (false, 0);
    for line in mappings.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Anonymous:", kilobytes, _] if !is_of_file => own += kilobytes.parse::<u32>().unwrap(),
            [first, ..] if !first.ends_with(':') => is_of_file = line.contains(" /"),
            _ => {}
        }
    }
    own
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
    let mappings = format!("/proc/{}/smaps", broker.process().id());
    // Without the profile it is above 7,000.
    eventually(|| (own_kilobytes(&std::fs::read_to_string(&mappings).unwrap()) < 3_200).then_some(()));
    broker.restart();
}
