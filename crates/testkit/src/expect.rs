//! Checks for expected methods, closes, the end of the connection, or silence.

use std::time::{Duration, Instant};

use posthouse_amqp::frame::FrameKind;
use posthouse_amqp::method::Method;

use crate::TIMEOUT;
use crate::peer::{Arrival, Peer};

/// The fields of `connection.close` and `channel.close`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Close {
    /// The reply code.
    pub reply_code: u16,
    /// The reply text, code name included.
    pub reply_text: String,
    /// Class of the method that caused it, or 0.
    pub class_id: u16,
    /// Method that caused it, or 0.
    pub method_id: u16,
}

impl Close {
    /// The fields of the two methods; `None` for others.
    fn of(method: &Method<'_>) -> Option<Self> {
        match *method {
            Method::ConnectionClose { reply_code, reply_text, class_id, method_id }
            | Method::ChannelClose { reply_code, reply_text, class_id, method_id } => {
                Some(Self { reply_code, reply_text: reply_text.to_owned(), class_id, method_id })
            }
            _ => None,
        }
    }
}

/// Reads the next frame of a channel, which must be a method of that pattern, and returns the value after `=>`.
#[macro_export]
macro_rules! expect_method {
    ($peer:expr, $channel:expr, $pattern:pat => $value:expr) => {{
        let received = $peer.method($channel);
        match received.get() {
            $pattern => $value,
            other => panic!("expected {}, got {other:?}", stringify!($pattern)),
        }
    }};
    ($peer:expr, $channel:expr, $pattern:pat) => {
        $crate::expect_method!($peer, $channel, $pattern => ())
    };
}

impl Peer {
    /// Reads channel.close and answers it; the channel can be opened again.
    #[track_caller]
    pub fn channel_closed(&mut self, channel: u16) -> Close {
        let close = self.method(channel);
        let method = close.get();
        let Method::ChannelClose { .. } = method else { panic!("expected channel.close, got {method:?}") };
        self.send(channel, &Method::ChannelCloseOk {});
        Close::of(&method).expect("it is a close")
    }

    /// Expects that the channel is closed with that code, text and those class and method ids.
    #[track_caller]
    pub fn expect_channel_close(&mut self, channel: u16, code: u16, text: &str, ids: (u16, u16)) {
        check(&self.channel_closed(channel), code, text, ids);
    }

    /// Reads connection.close and skips other frames before it.
    #[track_caller]
    pub fn connection_closed(&mut self) -> Close {
        loop {
            let frame = self.any_frame();
            if frame.kind != FrameKind::Method || frame.channel != 0 {
                continue;
            }
            let method = Method::decode(&frame.payload).expect("the broker sends methods that can be read");
            let Method::ConnectionClose { .. } = method else {
                panic!("expected connection.close, got {method:?}")
            };
            return Close::of(&method).expect("it is a close");
        }
    }

    /// Expects that the connection is closed with that code, text and those ids, and the socket after the close-ok.
    #[track_caller]
    pub fn expect_connection_close(mut self, code: u16, text: &str, ids: (u16, u16)) {
        check(&self.connection_closed(), code, text, ids);
        let mut close_ok = Vec::new();
        posthouse_amqp::method::write_method(&mut close_ok, 0, &Method::ConnectionCloseOk {});
        // After an error in the stream itself the broker may not read any more.
        self.try_send_bytes(&close_ok);
        self.expect_end();
    }

    /// Expects that the socket is closed and nothing is sent before.
    #[track_caller]
    pub fn expect_end(&mut self) {
        match self.past_heartbeats(TIMEOUT) {
            Arrival::Eof => {}
            other => panic!("expected the end of the connection, got {other:?}"),
        }
    }

    /// Expects that the socket is closed, and skips the frames before.
    #[track_caller]
    pub fn expect_end_eventually(&mut self) {
        loop {
            match self.past_heartbeats(TIMEOUT) {
                Arrival::Eof => return,
                Arrival::Frame(_) => {}
                Arrival::Nothing => panic!("expected the end of the connection, got nothing"),
            }
        }
    }

    /// Expects that no frame is under way on `channel`: the next one answers a method without effect.
    #[track_caller]
    pub fn expect_quiet(&mut self, channel: u16) {
        self.send(channel, &Method::ChannelFlow { active: true });
        expect_method!(self, channel, Method::ChannelFlowOk { active: true });
    }

    #[track_caller]
    fn past_heartbeats(&mut self, limit: Duration) -> Arrival {
        let deadline = Instant::now() + limit;
        loop {
            match self.arrival(deadline.saturating_duration_since(Instant::now())) {
                Arrival::Frame(frame) if frame.kind == FrameKind::Heartbeat => {}
                other => return other,
            }
        }
    }
}

#[track_caller]
/// The broker adds explanations to some of RabbitMQ's texts: `{value_zero,0} (expected 1 or more)`. The expected text
/// may leave them out.
fn check(close: &Close, code: u16, text: &str, ids: (u16, u16)) {
    let got = close.reply_text.as_str();
    let is_explained = got.strip_prefix(text).is_some_and(|rest| rest.starts_with(" (expected "));
    let got = (close.reply_code, if is_explained { text } else { got }, (close.class_id, close.method_id));
    assert_eq!(got, (code, text, ids));
}
