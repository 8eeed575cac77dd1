//! A broker on a small disk, which its publishers or another program fill.

use std::ops::Range;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Consume, Method, Options, Publish, Queue, SmallDisk};
use serde_json::Value;

use crate::management::eventually;

/// Messages in one MiB.
pub(crate) const MIB: u32 = 16;

/// Gives the log and the reserve the sizes that they have outside of tests.
pub(crate) fn with_defaults(options: Options, free_limit: &str) -> Options {
    options
        .set("POSTHOUSE__LOG__FILE_SIZE", "64MiB")
        .set("POSTHOUSE__LOG__FILES", "8")
        .set("POSTHOUSE__DISK__RESERVE", "64MiB")
        .set("POSTHOUSE__DISK__FREE_LIMIT", free_limit)
}

fn start(disk: &SmallDisk, free_limit: &str, queues: &[&str]) -> Broker {
    let options = with_defaults(Options::log().http().standalone("it is about one disk"), free_limit);
    let broker = Broker::start_on(options, disk.data_dir());
    queues.iter().for_each(|queue| drop(broker.peer().declare(1, &Queue::durable(queue))));
    broker
}

/// Publishes numbered messages to the queues in turn, until it is blocked. Returns the first number without a confirm.
pub(crate) fn publish(broker: &Broker, queues: &[&str], numbers: Range<u32>) -> u32 {
    let (mut peer, mut body) = (broker.peer(), vec![b'x'; (1 << 20) / MIB as usize]);
    peer.select_confirms(1);
    for (number, queue) in numbers.clone().zip(queues.iter().cycle()) {
        body[..4].copy_from_slice(&number.to_le_bytes());
        peer.publish_with(1, &Publish { body: &body, properties: persistent(), ..Publish::to("", queue) });
        match Method::decode(&peer.any_frame().payload).unwrap() {
            Method::BasicAck { .. } => {}
            Method::ConnectionBlocked { reason: "low on disk" } => return number,
            other => panic!("{other:?}"),
        }
    }
    numbers.end
}

/// Takes the next messages of a queue, which must have these numbers.
pub(crate) fn consume(broker: &Broker, queue: &str, numbers: impl Iterator<Item = u32>) {
    let mut peer = broker.peer();
    peer.prefetch(1, 32, false);
    let tag = peer.consume(1, &Consume::from(queue));
    for number in numbers {
        let message = peer.message(1);
        assert_eq!(message.body[..4], number.to_le_bytes());
        peer.ack(1, message.tag);
    }
    peer.send(1, &Method::BasicCancel { consumer_tag: &tag, nowait: true });
    peer.open_channel(2);
}

pub(crate) fn status(broker: &Broker, field: &str) -> Value {
    serde_json::from_str::<Value>(&broker.ctl(&["status", "--formatter=json"])).unwrap()[field].take()
}

#[track_caller]
pub(crate) fn await_alarm(broker: &Broker, is_on: bool) {
    eventually(|| (status(broker, "alarm").is_string() == is_on).then_some(()));
}

#[track_caller]
pub(crate) fn await_defect(broker: &Broker, text: &str) {
    eventually(|| {
        broker.http().ask("GET", "health/checks/defects").1.to_string().contains(text).then_some(())
    });
}

#[test]
fn publishers_resume_when_everything_is_consumed() {
    let disk = SmallDisk::of_mib(256);
    let broker = start(&disk, "50MB", &["q"]);
    let confirmed = publish(&broker, &["q"], 0..256 * MIB);
    assert!((100 * MIB..200 * MIB).contains(&confirmed), "{confirmed}");
    consume(&broker, "q", 0..confirmed);
    eventually(|| (disk.free_bytes() > 180 << 20).then_some(()));
    await_alarm(&broker, false);
    assert_eq!(publish(&broker, &["q"], 0..MIB), MIB);
}

#[test]
fn reserve_lets_a_broker_start_deliver_purge_and_delete_on_a_disk_that_another_program_has_filled() {
    let (disk, queues) = (SmallDisk::of_mib(128), ["kept", "purged", "deleted"]);
    let mut broker = start(&disk, "16MB", &queues);
    assert_eq!(publish(&broker, &queues, 0..48 * MIB), 48 * MIB);
    // The log gives up its spare files first.
    broker.ctl(&["set_disk_free_limit", "1GB"]);
    eventually(|| (status(&broker, "log_bytes").as_u64() < Some(3 << 20)).then_some(()));
    for _ in 0..2 {
        broker.kill();
        disk.fill();
        broker.start_again();
    }
    disk.fill();
    await_defect(&broker, "its reserve is in use");
    assert_eq!(broker.http().ask("GET", "health/checks/ready-to-serve-clients").0, 200);
    consume(&broker, "kept", (0..30).step_by(3));
    broker.ctl(&["delete_queue", "deleted"]);
    broker.ctl(&["purge_queue", "purged"]);
    await_alarm(&broker, false);
    assert_eq!(status(&broker, "disk_reserve_bytes"), 8 << 20);
    consume(&broker, "kept", (30..48 * MIB).step_by(3));
}

#[test]
fn alarm_frees_the_space_of_a_queue_that_shares_its_files_and_a_crash_meanwhile_loses_nothing() {
    let (disk, queues) = (SmallDisk::of_mib(1024), ["a", "b", "c", "d", "deleted"]);
    let mut broker = start(&disk, "50MB", &queues);
    publish(&broker, &queues, 0..80 * MIB);
    broker.ctl(&["set_disk_free_limit", "2GB"]);
    eventually(|| (status(&broker, "log_bytes").as_u64() < Some(5 << 20)).then_some(()));
    eventually(|| (status(&broker, "reclaimable_bytes") == 0).then_some(()));
    let before = disk.free_bytes();
    broker.fail_at("reclaim.copied", "pause");
    broker.ctl(&["delete_queue", "deleted"]);
    broker.await_fail_point("reclaim.copied");
    assert!(status(&broker, "reclaimable_bytes").as_u64() > Some(12 << 20));
    broker.kill();
    broker.start_again();
    broker.ctl(&["set_disk_free_limit", "2GB"]);
    eventually(|| (disk.free_bytes() > before + (16 << 20) * 8 / 10).then_some(()));
    eventually(|| (status(&broker, "reclaimable_bytes") == 0).then_some(()));
    for (first, queue) in (0..4).zip(queues) {
        consume(&broker, queue, (first..80 * MIB).step_by(5));
    }
}

#[test]
fn idle_broker_frees_the_space_of_a_purged_queue_without_an_alarm() {
    let (disk, queues) = (SmallDisk::of_mib(1024), ["kept", "purged"]);
    let broker = start(&disk, "50MB", &queues);
    publish(&broker, &queues, 0..48 * MIB);
    assert!(status(&broker, "segment_bytes").as_u64() > Some(36 << 20));
    broker.ctl(&["purge_queue", "purged"]);
    eventually(|| (status(&broker, "segment_bytes").as_u64() < Some(28 << 20)).then_some(()));
    consume(&broker, "kept", (0..48 * MIB).step_by(2));
}
