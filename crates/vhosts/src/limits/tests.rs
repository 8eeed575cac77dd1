use super::reviewing::{Logged, rank};
use super::*;

const MIB: usize = 1 << 20;

/// Two virtual hosts of a node with a watermark of 64 MiB.
fn ledgers() -> [Arc<Ledger>; 2] {
    let memory = Arc::<MemoryUse>::default();
    memory.set_watermark(64 * MIB);
    ["large", "small"].map(|name| Ledger::new(Some(Name::truncated(name)), &memory))
}

fn keep(ledger: &Arc<Ledger>, kind: Kind, bytes: usize) -> Share {
    let share = ledger.share(kind);
    share.set(1, bytes);
    share
}

#[test]
fn only_the_virtual_host_above_the_watermark_is_refused() {
    let [large, small] = ledgers();
    assert_eq!(large.room(Kind::StreamOffsets), 64 * MIB);
    let pile = keep(&large, Kind::StreamOffsets, 100 * MIB);
    let bookkeeping = keep(&small, Kind::DeduplicationValues, small.bookkeeping_bytes());
    rank(&[&large, &small]);
    assert_eq!(
        large.admit(Kind::Queues, 1).unwrap_err().to_string(),
        "no room for more queues in vhost 'large': its part of memory.watermark (58720256 bytes) is reached, mostly by \
         stored offsets of streams"
    );
    assert_eq!((large.usage()[&Kind::Queues].refused, small.room(Kind::StreamOffsets)), (1, 8 * MIB));
    assert_eq!((large.memory.bytes(), large.memory.total_bytes()), (0, 108 * MIB));
    drop((pile, bookkeeping));
    assert_eq!(
        (large.room(Kind::StreamOffsets), large.memory.total_bytes(), small.usage().len()),
        (64 * MIB, 0, 0)
    );
}

#[test]
fn quota_counts_neither_bookkeeping_nor_copies_of_followers() {
    let [ledger, _] = ledgers();
    let _shares =
        [keep(&ledger, Kind::StreamOffsets, 1000), keep(&ledger, Kind::DeduplicationValues, 9 * MIB)];
    let mut tally = Tally { is_following: true, ..Tally::default() };
    tally.add(Kind::StreamOffsets, 1, 9 * MIB);
    ledger.set_measured(tally);
    ledger.set_quota(Some(5_000_000));
    assert_eq!((ledger.stored_bytes(), ledger.room(Kind::StreamOffsets)), (1000, 4_999_000));
    ledger.set_quota(Some(0));
    assert_eq!(ledger.room(Kind::StreamOffsets), MIB - 1000);
}

#[test]
fn state_that_refuses_nothing_holds_back_only_its_large_owners() {
    let [large, small] = ledgers();
    let shares = [&large, &small].map(|ledger| keep(ledger, Kind::DeduplicationValues, 8 * MIB));
    for (bytes, is_overdrawn) in [(56 * MIB, false), (57 * MIB, true), (0, false)] {
        shares[0].set(1, bytes);
        rank(&[&large, &small]);
        assert_eq!((large.is_overdrawn(), small.is_overdrawn()), (is_overdrawn, false));
    }
}

#[test]
fn wavering_fill_and_steady_refusals_are_logged_every_ten_minutes() {
    let (mut logged, mut lines) = (Logged::default(), [0; 3]);
    for second in 0..3_600 {
        let fill = Some(Fill { object: String::new(), used: 79 + second % 2, max: 100 });
        let due = logged.due(&Usage { fill, refused: second, ..Usage::default() }, second * 1000);
        lines.iter_mut().zip(due).for_each(|(count, is_due)| *count += u32::from(is_due));
    }
    assert_eq!(lines, [6, 6, 0]);
}

#[test]
fn manual_has_a_row_for_each_kind() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/resource-limits.md");
    let page = std::fs::read_to_string(path).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Kinds\n")).unwrap();
    let mut rows: Vec<_> =
        section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    let mut kinds: Vec<_> = Kind::ALL.iter().map(|kind| kind.name()).collect();
    rows.sort_unstable();
    kinds.sort_unstable();
    assert_eq!(rows, kinds);
}

#[test]
fn definitions_above_a_low_watermark_are_refused_only_by_strict_limits() {
    let memory = Arc::new(MemoryUse::default());
    memory.set_watermark(16 << 20);
    let ledger = Ledger::new(Some(Name::truncated("shop")), &memory);
    let queues = ledger.share(Kind::Definitions);
    queues.set(20_000, 28 << 20);
    assert!(ledger.admit(Kind::Definitions, 1).is_err());
    memory.allow_declared(64 << 20);
    assert!(ledger.admit(Kind::Definitions, 36 << 20).is_ok());
    assert!(ledger.admit(Kind::Definitions, 37 << 20).is_err());
    assert_eq!(ledger.room(Kind::StreamOffsets), 16 << 20);
}

#[test]
fn kind_that_fills_the_quota_shows_that_limit() {
    let [ledger, _] = ledgers();
    ledger.set_quota(Some(5_000_000));
    let groups = ledger.share(Kind::ConsumerGroups);
    groups.set(138, 4_500_000);
    groups.set_fill("", 100_000, 48 << 20);
    assert_eq!(ledger.usage()[&Kind::ConsumerGroups].fill.as_ref().map(Fill::percent), Some(90));
}

#[test]
fn state_of_other_nodes_leaves_less_of_the_quota() {
    let [ledger, _] = ledgers();
    ledger.set_quota(Some(5_000_000));
    let groups = ledger.share(Kind::ConsumerGroups);
    groups.set(46, 1_800_000);
    groups.set_fill("", 100_000, 48 << 20);
    ledger.set_stored_elsewhere(3_000_000);
    assert_eq!(ledger.room(Kind::ConsumerGroups), 200_000);
    assert_eq!(ledger.usage()[&Kind::ConsumerGroups].fill.as_ref().map(Fill::percent), Some(90));
}
