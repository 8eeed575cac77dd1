//! Batches of 128 KiB or more reach the disk once, in a segment, and are as safe as those in the log.

use std::ops::Range;
use std::thread;

use posthouse_testkit::kafka::Record;
use posthouse_testkit::{Broker, Options};

use super::packs::{body, declare, kafka, read};
use crate::cluster::Cluster;
use crate::cluster::replication::catching_up::LATE;
use crate::protection::standbys::{Site, await_caught_up};
use crate::protection::{Vault, alone, files, restored};

const PADDING: &[u8] = &[b'#'; 140_000];

/// Sends a batch for each offset.
fn produce(node: &Broker, offsets: Range<u32>) {
    let mut peer = kafka(node);
    for offset in offsets {
        let record = Record { value: Some([&body(offset), PADDING].concat()), ..Record::default() };
        assert_eq!(peer.produce("orders", &record), Ok(()));
    }
}

/// Returns how many batches the log's files have, and how many the segments.
fn copies(node: &Broker) -> [usize; 2] {
    ["wal", "segments"].map(|folder| {
        let contents = files(node.data_dir().join(folder)).into_iter().flat_map(std::fs::read);
        let padding = |bytes: Vec<u8>| bytes.chunks(1000).filter(|run| **run == PADDING[..1000]).count();
        (contents.map(padding).sum::<usize>() * 1000).div_ceil(PADDING.len())
    })
}

#[test]
fn they_are_written_once_and_outlast_a_kill_a_restore_and_a_promotion() {
    let (vault, options) = (Vault::new(), alone().kafka());
    let mut broker = Broker::start(options.clone());
    declare(&broker);
    produce(&broker, 0..80);
    broker.stop();
    assert_eq!(copies(&broker), [0, 80]);
    broker.start_again();
    produce(&broker, 80..90);
    broker.kill();
    broker.check();
    broker.start_again();
    produce(&broker, 90..100);
    let site = Site::of(&broker);
    let mut standby = Broker::start(site.options([broker.http_address()]).kafka());
    await_caught_up(&standby);
    produce(&broker, 100..110);
    broker.ctl(&["backup", &vault.target()]);
    assert_eq!(read(&broker, 109), Vec::from_iter(0..110));
    await_caught_up(&standby);
    standby.promote(&[]);
    for mut copy in [standby, restored(&vault.target(), options, &[])] {
        assert_eq!(read(&copy, 109), Vec::from_iter(0..110));
        copy.stop();
        copy.check();
    }
}

#[test]
fn replicas_write_them_once_and_a_late_one_gets_them_from_the_log() {
    let mut cluster = Cluster::start_with(Options::kafka);
    declare(&cluster.nodes[0]);
    cluster.let_lead(0);
    cluster.nodes[LATE].stop();
    produce(&cluster.nodes[0], 0..20);
    cluster.let_lead(1);
    for node in &mut cluster.nodes[..LATE] {
        node.stop();
        assert_eq!(copies(node), [0, 20]);
    }
    // Now no node has the entries in memory.
    thread::scope(|scope| cluster.nodes.iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again())));
    assert_eq!(cluster.await_late(), 0);
    produce(&cluster.nodes[LATE], 20..30);
    cluster.crash_together();
    cluster.nodes.iter().for_each(|node| assert_eq!(read(node, 29), Vec::from_iter(0..30)));
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes.iter().for_each(|node| _ = node.check());
}
