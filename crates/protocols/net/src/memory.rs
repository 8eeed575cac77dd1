//! Reports the memory of a connection to [the broker's count](posthouse_vhosts::memory), once per batch, and asks there
//! before each read.

use posthouse_vhosts::memory::{Holding, Purpose, SMALL_BYTES, Sizes};
use rustix::io::ioctl_fionread;

use super::io::Io;
use super::protocol::Session;
use super::spare;

/// Rounds down, so that the sizes of a connection with small messages stay the same, and no shared count is written.
#[inline]
fn coarse(bytes: usize) -> usize {
    if bytes > spare::BYTES { bytes - bytes % spare::BYTES } else { 0 }
}

/// Counts what a connection holds now.
pub(super) fn count(io: &mut Io, session: &mut impl Session) {
    let input = coarse(io.input.len());
    let sizes = Sizes {
        unfinished: input + coarse(session.unfinished_bytes()),
        output: coarse(session.out().bytes.capacity()),
        buffers: coarse(io.input.capacity()) - input + coarse(session.buffer_bytes()),
        unread: coarse(session.out().pending()),
    };
    if sizes == Sizes::default() && io.holding.as_ref().is_none_or(|holding| !holding.is_waiting()) {
        io.holding = None;
        return;
    }
    let holding = io.holding.get_or_insert_with(|| {
        let client = session.client();
        Box::new(Holding::new(client.broker.memory().clone(), client.info.id, client.waker().clone()))
    });
    holding.set(sizes);
    holding.set_bodies(session.out().bodies());
    if sizes.unfinished > SMALL_BYTES {
        let (publishing, client) = session.publishing();
        publishing.get(client).note_large_input(client);
    }
}

/// Whether there is memory for more input. If not, the session is woken to ask again.
pub(super) fn may_read(io: &mut Io, session: &mut impl Session) -> bool {
    let Some(holding) = &mut io.holding else { return true };
    let was_waiting = holding.is_waiting();
    // The read reports what is wrong with the socket.
    let may_read =
        holding.may_read(&session.client().info.user, &|| session.client().broker.is_congested(), &|| {
            ioctl_fionread(&io.transport.socket).unwrap_or(0) as usize
        });
    if was_waiting == may_read {
        let (publishing, client) = session.publishing();
        publishing.get(client).set_awaits_memory(!may_read);
    }
    may_read
}

/// Prepares for output.
pub(super) fn wake(session: &mut impl Session) {
    let memory = session.client().broker.memory();
    let (held, pool) = (memory.held(Purpose::Output), memory.pool_bytes());
    session.out().wake(held, pool);
}

/// Frees buffers before a wait, more of them if all connections together have many, and counts the rest.
pub(super) fn rest(io: &mut Io, session: &mut impl Session) {
    // Its own buffers are a part of the totals.
    count(io, session);
    let memory = session.client().broker.memory();
    let (held, pool) = (memory.held(Purpose::Output), memory.pool_bytes());
    io.rest(memory.held(Purpose::Buffers) > pool / 4);
    session.out().rest(held, pool);
    if io.holding.is_some() {
        count(io, session);
    }
}
