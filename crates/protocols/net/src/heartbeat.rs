//! Heartbeats in both directions.

use std::time::Duration;

/// Counts half intervals without traffic.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    interval_s: u16,
    /// Half intervals of silence after which the peer is gone; 0 if it may be silent.
    silence_max: u16,
    sent: bool,
    received: bool,
    taken: bool,
    /// Unread bytes in the socket at the last check.
    unread: u32,
    silent: u16,
}

/// The state of reading from the peer at the end of a half interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadState {
    /// The broker is reading.
    Open,
    /// The broker is not reading because output is backed up. The peer counts as alive if it accepts output or if its
    /// unread bytes grow.
    Full {
        /// Bytes that wait to be read.
        unread: u32,
    },
    /// The broker has paused reading for its own reasons, so silence is not counted.
    Shut,
}

/// The action after a half interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Beat {
    /// Nothing.
    Rest,
    /// Send a heartbeat frame.
    Send,
    /// The peer is gone: close the socket.
    PeerGone,
}

impl Heartbeat {
    /// Heartbeats at an interval agreed on; 0 is off.
    pub(crate) fn new(interval_s: u16, silence_max: u16) -> Self {
        Self { interval_s, silence_max, sent: false, received: false, taken: false, unread: 0, silent: 0 }
    }

    /// How often to call [`Self::tick`]; none when heartbeats are off.
    pub(crate) fn period(&self) -> Option<Duration> {
        (self.interval_s > 0).then(|| Duration::from_millis(u64::from(self.interval_s) * 500))
    }

    /// Records that output was sent or queued.
    #[inline]
    pub(crate) fn sent(&mut self) {
        self.sent = true;
    }

    /// Records that input was read.
    #[inline]
    pub(crate) fn received(&mut self) {
        self.received = true;
    }

    /// Records that the peer accepted some pending output.
    #[inline]
    pub(crate) fn taken(&mut self) {
        self.taken = true;
    }

    /// Whether the peer's heartbeat is late: it has been silent for a whole interval.
    pub(crate) fn is_missed(&self) -> bool {
        self.silent > 0 && self.silent >= self.silence_max / 2
    }

    /// Advances by half an interval and returns the action to take.
    pub(crate) fn tick(&mut self, ear: ReadState) -> Beat {
        let unread_before = std::mem::take(&mut self.unread);
        let received = std::mem::take(&mut self.received);
        let taken = std::mem::take(&mut self.taken);
        let alive = match ear {
            ReadState::Open => received,
            ReadState::Full { unread } => {
                self.unread = unread;
                received || taken || unread > unread_before
            }
            ReadState::Shut => true,
        };
        self.silent = if alive || self.silence_max == 0 { 0 } else { self.silent + 1 };
        let sent = std::mem::take(&mut self.sent);
        match self.silent {
            silent @ 1.. if silent >= self.silence_max => Beat::PeerGone,
            _ if sent => Beat::Rest,
            _ => Beat::Send,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_when_nothing_else_was_sent() {
        let mut heartbeat = Heartbeat::new(2, 5);
        assert_eq!(heartbeat.period(), Some(Duration::from_secs(1)));
        assert_eq!(heartbeat.tick(ReadState::Open), Beat::Send);
        heartbeat.sent();
        assert_eq!(heartbeat.tick(ReadState::Open), Beat::Rest);
        assert_eq!(Heartbeat::new(0, 5).period(), None);
    }

    #[test]
    fn silence_times_out_unless_reading_is_paused() {
        let mut heartbeat = Heartbeat::new(2, 5);
        for _ in 0..4 {
            heartbeat.taken();
            assert_eq!(heartbeat.tick(ReadState::Open), Beat::Send);
        }
        heartbeat.received();
        for _ in 0..5 {
            assert_eq!(heartbeat.tick(ReadState::Open), Beat::Send);
        }
        assert_eq!(heartbeat.tick(ReadState::Open), Beat::PeerGone);
        assert_eq!(heartbeat.tick(ReadState::Shut), Beat::Send);
    }

    #[test]
    fn peer_that_neither_reads_nor_sends_times_out() {
        let mut heartbeat = Heartbeat::new(2, 5);
        for unread in 1..20 {
            assert_eq!(heartbeat.tick(ReadState::Full { unread }), Beat::Send, "it sends");
        }
        for _ in 0..20 {
            heartbeat.taken();
            assert_eq!(heartbeat.tick(ReadState::Full { unread: 19 }), Beat::Send, "it takes");
        }
        for _ in 0..4 {
            assert_eq!(heartbeat.tick(ReadState::Full { unread: 19 }), Beat::Send);
        }
        assert_eq!(heartbeat.tick(ReadState::Full { unread: 19 }), Beat::PeerGone);
    }
}
