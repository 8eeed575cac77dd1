//! Helpers for received frames, intact and damaged.

use proptest::prelude::*;

use crate::link::Frame;

/// A frame with its body in one piece.
pub(crate) fn whole(frame: Frame) -> Frame {
    Frame { body: [&frame.body[..], &frame.rest.concat()].concat().into(), rest: Vec::new(), ..frame }
}

/// These frames with up to three other bytes, and cut off anywhere.
pub(crate) fn damaged(frames: impl Strategy<Value = Frame>) -> impl Strategy<Value = Frame> {
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
    (frames, changes, any::<prop::sample::Index>()).prop_map(|(frame, changes, end)| {
        let frame = whole(frame);
        let mut body = frame.body.to_vec();
        for (at, byte) in changes {
            let at = at.index(body.len());
            body[at] = byte;
        }
        body.truncate(end.index(body.len() + 1));
        Frame { body: body.into(), ..frame }
    })
}
