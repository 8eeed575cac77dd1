//! Compares blocks by the numbers of their messages, because each replica cuts its blocks in other places. Lists of
//! blocks and of ranges are in ascending order, and do not overlap.

use std::ops::Range;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_queue::durable::BlockRef;

use super::parts::CopiedBlock;

/// A run is followed by at least so many times its bytes.
const RUN_SHARE: u64 = 32;

/// The numbers that a block covers.
pub(super) fn range_of<L>(block: &BlockRef<L>) -> Range<Seq> {
    block.first_seq..block.first_seq + Seq::from(block.span)
}

/// How many messages a block has.
pub(super) fn count<L>(block: &BlockRef<L>) -> u32 {
    block.span - block.settled.as_ref().map_or(0, SeqBitmap::count)
}

/// The bytes of `some` among `all` messages, which count as equally large.
pub(super) fn share(bytes: u32, some: u32, all: u32) -> u32 {
    (u64::from(bytes) * u64::from(some.min(all)) / u64::from(all.max(1))) as u32
}

/// The runs of messages that blocks have within a range.
pub(crate) fn present<L>(
    blocks: &[BlockRef<L>],
    Range { start, end }: Range<Seq>,
) -> impl Iterator<Item = Range<Seq>> {
    let later = &blocks[blocks.partition_point(|block| range_of(block).end <= start)..];
    later.iter().take_while(move |block| block.first_seq < end).flat_map(move |block| {
        let (mut next, settled) = (start.saturating_sub(block.first_seq) as u32, block.settled.as_ref());
        std::iter::from_fn(move || {
            let first = settled.map_or(Some(next), |settled| settled.next_unset(next))?;
            next = settled.and_then(|settled| settled.next_set(first)).unwrap_or(block.span);
            let run = block.first_seq + Seq::from(first)..end.min(block.first_seq + Seq::from(next));
            (!run.is_empty()).then_some(run)
        })
    })
}

/// What is left of a range without some runs inside it.
pub(crate) fn gaps(
    runs: impl Iterator<Item = Range<Seq>>,
    within: Range<Seq>,
) -> impl Iterator<Item = Range<Seq>> {
    let mut next = within.start;
    let gap_before = move |run: Range<Seq>| std::mem::replace(&mut next, run.end)..run.start;
    runs.chain(std::iter::once(within.end..within.end)).map(gap_before).filter(|gap| !gap.is_empty())
}

/// The numbers in the range of one block, less its start, that are below `floor` or in none of these blocks.
pub(super) fn holes<L>(
    blocks: &[BlockRef<L>],
    floor: Seq,
    Range { start, end }: Range<Seq>,
) -> Option<SeqBitmap> {
    let (mut holes, delta) = (None, |seq: Seq| (seq - start) as u32);
    for gap in gaps(present(blocks, start.max(floor)..end), start..end) {
        holes.get_or_insert_with(|| SeqBitmap::new(delta(end))).set_range(delta(gap.start), delta(gap.end));
    }
    holes
}

/// The pieces of a block that lie in these ranges and have messages.
pub(super) fn cut(block: &CopiedBlock, ranges: &[Range<Seq>]) -> impl Iterator<Item = CopiedBlock> {
    let Range { start, end } = range_of(block);
    let later = &ranges[ranges.partition_point(|range| range.end <= start)..];
    later.iter().take_while(move |range| range.start < end).filter_map(move |range| {
        let (first_seq, end) = (range.start.max(start), range.end.min(end));
        let settled = holes(std::slice::from_ref(block), 0, first_seq..end);
        let mut piece = BlockRef { first_seq, span: (end - first_seq) as u32, settled, ..block.clone() };
        piece.location = share(block.location, count(&piece), count(block));
        (count(&piece) > 0).then_some(piece)
    })
}

/// Joins neighbours without holes to runs, so that a long queue has a short outline. The receiver can only estimate the
/// bytes of a part of a run. It usually lacks the newest messages, so a run is small beside all that follows it.
pub(super) fn runs(blocks: &[CopiedBlock]) -> Vec<CopiedBlock> {
    let (mut runs, mut later_bytes) = (Vec::<CopiedBlock>::new(), 0);
    for block in blocks.iter().rev() {
        if let Some(run) = runs.last_mut()
            && (block.settled.is_none() && run.settled.is_none() && range_of(block).end == run.first_seq)
            && let Some((span, bytes)) =
                run.span.checked_add(block.span).zip(run.location.checked_add(block.location))
            && u64::from(bytes) * RUN_SHARE <= later_bytes
        {
            (run.first_seq, run.span, run.location) = (block.first_seq, span, bytes);
        } else {
            later_bytes += runs.last().map_or(0, |run| u64::from(run.location));
            runs.push(block.clone());
        }
    }
    runs.reverse();
    runs
}
