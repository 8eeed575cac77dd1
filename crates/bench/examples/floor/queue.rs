//! Queues in memory. A message's content is its header and body frames, as the publisher sent them.

use std::collections::VecDeque;

/// The messages that wait for a consumer, and the consumers.
#[derive(Default)]
pub(crate) struct Queue {
    /// The numbers of its consumers' connections.
    pub(crate) consumers: Vec<usize>,
    name: String,
    contents: Vec<u8>,
    /// Where the oldest message begins in `contents`.
    head: usize,
    /// The length of each content, and the log's position that must be committed before its delivery.
    messages: VecDeque<(usize, u64)>,
}

impl Queue {
    /// Returns whether no message waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Drops all messages.
    pub(crate) fn clear(&mut self) {
        self.messages.clear();
        self.head = self.contents.len();
    }

    /// Adds a message that can be delivered once `position` is committed.
    pub(crate) fn push(&mut self, content: &[u8], position: u64) {
        if self.head > self.contents.len() / 4 * 3 {
            self.contents.drain(..std::mem::take(&mut self.head));
        }
        self.contents.extend_from_slice(content);
        self.messages.push_back((content.len(), position));
    }

    /// Takes the oldest message if it is committed; returns its content.
    pub(crate) fn pop(&mut self, committed: u64) -> Option<&[u8]> {
        let (length, _) = self.messages.pop_front_if(|(_, position)| *position <= committed)?;
        self.head += length;
        Some(&self.contents[self.head - length..self.head])
    }
}

/// Returns the number of the queue with this name, which is created if need be.
pub(crate) fn find(queues: &mut Vec<Queue>, name: &str) -> usize {
    queues.iter().position(|queue| queue.name == name).unwrap_or_else(|| {
        queues.push(Queue { name: name.to_owned(), ..Queue::default() });
        queues.len() - 1
    })
}
