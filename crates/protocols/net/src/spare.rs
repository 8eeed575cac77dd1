//! Small buffers that a thread lends to the connection that it serves. A waiting connection has no buffers, which would
//! be most of its memory, and yet a turn allocates none.

use std::cell::RefCell;

/// The capacity of each.
pub(super) const BYTES: usize = 4 << 10;

/// One for input, and one for output.
const KEPT: usize = 2;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Gives memory to a buffer that has none.
#[inline]
pub(super) fn lend(buffer: &mut Vec<u8>) {
    if buffer.capacity() == 0 {
        *buffer = SPARE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(BYTES));
    }
}

/// Takes the memory of an empty buffer: keeps it for the next turn, or frees it.
#[inline]
pub(super) fn take_back(buffer: &mut Vec<u8>) {
    debug_assert!(buffer.is_empty(), "another connection would get these bytes");
    let buffer = std::mem::take(buffer);
    if buffer.capacity() == BYTES {
        SPARE.with_borrow_mut(|spare| {
            if spare.len() < KEPT {
                spare.push(buffer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_keeps_two_small_buffers_and_lends_them_again() {
        let mut buffers = [Vec::with_capacity(2 * BYTES), Vec::new(), Vec::new(), Vec::new()];
        buffers.iter_mut().for_each(lend);
        assert_eq!(buffers.each_ref().map(Vec::capacity), [2 * BYTES, BYTES, BYTES, BYTES]);
        let last_kept = buffers[2].as_ptr();
        buffers.iter_mut().for_each(take_back);
        assert_eq!(buffers.each_ref().map(Vec::capacity), [0; 4]);
        assert_eq!(SPARE.with_borrow(Vec::len), KEPT);
        lend(&mut buffers[0]);
        assert_eq!(buffers[0].as_ptr(), last_kept);
    }
}
