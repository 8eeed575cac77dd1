//! Browses a stream without changing any reader's position.

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Received;

use crate::chunks::PageState;
use crate::queue::browse::{ChunkView, MessageRun};
use crate::stream::Stream;

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns the number of the message that `skip` others precede, gaps counted as well; `None` when
    /// there are not so many.
    pub fn nth(&self, skip: u64) -> Option<Seq> {
        self.floor.checked_add(skip).filter(|seq| *seq < self.next_seq())
    }

    /// Returns the next local chunks with messages numbered `from` or above, until their records exceed `most` bytes;
    /// at least one, unless no such message is left.
    pub fn peek(&mut self, from: Seq, most: usize) -> Vec<ChunkView<L>> {
        self.window.close_tail();
        let from = from.max(self.local_floor());
        let in_memory = self.window.first_seq();
        let (mut peeked, mut bytes, mut next) = (Vec::new(), 0, from);
        let mut add = |first_seq: Seq, end_seq: Seq, size: usize, page_state| {
            // The window may begin inside the last of the older blocks.
            if end_seq <= next {
                return true;
            }
            bytes += size;
            if bytes > most && !peeked.is_empty() {
                return false;
            }
            let ready = MessageRun {
                first: next.max(first_seq),
                last: end_seq - 1,
                redelivered: false,
                delayed_until_ms: None,
            };
            next = end_seq;
            let received = Received::UNKNOWN;
            peeked.push(ChunkView { first_seq, page_state, received, ready: vec![ready] });
            true
        };
        let older = self.blocks.from(from).take_while(|block| block.first_seq < in_memory);
        let all_fit =
            older.filter_map(|block| Some((block, block.stored?))).all(|(block, (location, span))| {
                let end_seq = block.first_seq + Seq::from(span);
                add(block.first_seq, end_seq, block.bytes as usize, PageState::Stored(location))
            });
        if all_fit {
            self.window.from(from).all(|recent| {
                let page_state = PageState::Memory(recent.chunk.clone());
                add(recent.first_seq, recent.end_seq(), recent.chunk.bytes().len(), page_state)
            });
        }
        peeked
    }
}
