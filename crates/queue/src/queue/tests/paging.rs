//! Memory accounting that does not scan all chunks.

use posthouse_model::queue_record::delays::DelayRange;

use crate::machine::Machine;
use crate::queue::paging::ToWrite;
use crate::queue::tests::*;

/// Compares what is kept up to date with what a walk over all chunks finds.
#[track_caller]
pub(crate) fn check(queue: &mut TestQueue) {
    let cursor = queue.first.cursor;
    let ahead = queue.first.held().filter(|held| held.end_seq() > cursor);
    let waiting: usize = ahead.map(|held| held.page_state.memory_bytes()).sum();
    assert_eq!(queue.waiting_bytes(), waiting + queue.first.tail.len());
    let in_memory = queue.first.held().filter(|held| held.page_state.chunk().is_some());
    let expected: Vec<Seq> = in_memory.map(|held| held.first_seq).collect();
    let resident: Vec<Seq> = queue.first.chunks.resident().map(|(_, held)| held.first_seq).collect();
    assert_eq!(resident, expected);
    for (index, held) in queue.first.chunks.resident() {
        assert_eq!(queue.first.chunks.get(index).map(|held| held.first_seq), Some(held.first_seq));
    }
}

/// A client that sends persistent and transient messages in turn makes a chunk of each. With a walk over all of them
/// whenever one arrives this takes minutes.
#[test]
fn a_chunk_per_message_costs_no_more_when_there_are_many() {
    const MESSAGES: u64 = 100_000;
    let mut queue = TestQueue::default();
    let mut writes: Vec<ToWrite> = Vec::new();
    for n in 0..MESSAGES {
        let persistence = if n % 2 == 0 { Persistence::Persistent } else { Persistence::Transient };
        let one = chunk(n, 1);
        queue.push_copied(0, one.bytes(), 1, persistence, 0, &mut Vec::new());
        if queue.waiting_bytes() > 20_000 {
            queue.plan_page_out(10_000, 20_000, &mut writes);
            for write in writes.drain(..) {
                queue.written(write.first_seq, 1, true);
            }
        }
    }
    assert_eq!(queue.ready(), MESSAGES);
    assert!(queue.memory_bytes() < 40_000, "{} bytes", queue.memory_bytes());
    check(&mut queue);
}

/// A consumer that waited for this chunk would be woken at once, and spin.
#[test]
fn chunk_with_only_removed_messages_ahead_is_not_waited_for() {
    let mut queue = TestQueue::default();
    push(&mut queue, 4);
    queue.restore_times(&[DelayRange { first: 0, last: 0, due_ms: 99 }], 0);
    queue.claim(1, 3, &mut Vec::new());
    assert_eq!(queue.settle_moving(1, 3).count, 3);
    page_out_all(&mut queue);
    assert_eq!(queue.take_any(ALL, false, &mut Vec::new()).0, TakeEnd::Parked);
    assert!(queue.plan_page_in(1, |_| 1).is_empty());
}

/// Chunk descriptors stay in memory while the messages are on disk.
#[test]
fn batches_for_a_backlog_on_disk_share_chunks() {
    let mut machine = Machine::<u32, u32>::default();
    let push = |machine: &mut Machine<u32, u32>, queues| {
        let chunk = chunk(machine.next_seqs()[0], 10).for_queues(queues);
        machine.push_shared(0, Arc::new(chunk), Persistence::Persistent, 0, &mut Vec::new());
    };
    let chunks = |machine: &mut Machine<u32, u32>| machine.queue().unwrap().first.chunks.len();
    (0..5).for_each(|_| push(&mut machine, 1));
    assert_eq!(chunks(&mut machine), 5, "they are by reference in memory");
    page_out_all(machine.queue().unwrap());
    (0..50).for_each(|_| push(&mut machine, 1));
    assert_eq!(chunks(&mut machine), 5, "the others are in the open tail");
    // A chunk shared by several queues is stored once.
    push(&mut machine, 2);
    assert_eq!(chunks(&mut machine), 7);
    let queue = machine.queue().unwrap();
    assert_eq!(queue.ready(), 560);
    check(queue);
}
