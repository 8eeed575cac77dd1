//! A blocking AMQP 0-9-1 connection with one channel. The load generator uses it to set up a run; its hot loops use the
//! socket and the input directly.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use posthouse_amqp::frame::{FrameKind, next_frame};
use posthouse_amqp::handshake::client::Login;
use posthouse_amqp::handshake::protocol_header::AMQP_0_9_1;
use posthouse_amqp::handshake::tune::Tune;
use posthouse_amqp::method::{Method, write_method};

use super::input::Input;
use super::socket::Socket;
use super::uri::Uri;
use super::{CLOSE_PATIENCE, PATIENCE};

/// The one channel of every connection.
pub const CHANNEL: u16 = 1;
/// The largest frame-max accepted.
const FRAME_MAX: u32 = 131_072;

/// An open connection.
pub struct Client {
    /// Reads and writes give up after a [`TICK`](super::TICK) with `WouldBlock`.
    pub stream: Socket,
    /// Bytes that were read and not processed.
    pub input: Input,
    /// Largest frame payload either side may send.
    pub max_payload: usize,
}

impl Client {
    /// Connects for a measurement, logs in and opens the channel.
    pub fn open(uri: &Uri) -> Result<Self> {
        let mut client = Self::connect(uri).with_context(|| uri.address())?;
        client.open_channel()?;
        Ok(client)
    }

    /// Connects for a measurement and logs in. There are no heartbeats.
    pub fn connect(uri: &Uri) -> Result<Self> {
        Self::log_in(Socket::connect_to_anybody(uri)?, uri, 0)
    }

    /// Opens the channel.
    pub fn open_channel(&mut self) -> Result<()> {
        self.call(&Method::ChannelOpen {}, |m| matches!(m, Method::ChannelOpenOk {}).then_some(()))
    }

    /// Logs in. With `heartbeat_s` both sides are to send something at least twice in that time; 0 is for none.
    pub fn log_in(stream: Socket, uri: &Uri, heartbeat_s: u16) -> Result<Self> {
        let mut client = Self { stream, input: Input::new(), max_payload: FRAME_MAX as usize - 8 };
        let mut login = Login {
            credentials: Some((&uri.user, &uri.password)),
            vhost: &uri.vhost,
            name: None,
            tune: Tune { frame_max: FRAME_MAX, heartbeat: heartbeat_s, ..Tune::default() },
            cluster_name: None,
            is_link: false,
        };
        let (mut out, mut is_open) = (AMQP_0_9_1.to_vec(), false);
        while !is_open {
            client.write_all(&std::mem::take(&mut out))?;
            is_open = client.receive(0, |method| Some(login.answer(method, &mut out)))?;
        }
        client.max_payload = login.tune.frame_max as usize - 8;
        Ok(client)
    }

    /// Sends methods in one write.
    pub fn send(&mut self, channel: u16, methods: &[Method<'_>]) -> Result<()> {
        let mut bytes = Vec::with_capacity(256);
        for method in methods {
            write_method(&mut bytes, channel, method);
        }
        self.write_all(&bytes)
    }

    /// Sends a method on the channel and waits for the reply that `pick` accepts.
    pub fn call<T>(&mut self, method: &Method<'_>, pick: impl FnMut(&Method<'_>) -> Option<T>) -> Result<T> {
        self.send(CHANNEL, std::slice::from_ref(method))?;
        self.receive(CHANNEL, pick).with_context(|| method.name())
    }

    /// Waits for a method that `pick` accepts and ignores others; a close is an error.
    pub fn receive<T>(&mut self, channel: u16, pick: impl FnMut(&Method<'_>) -> Option<T>) -> Result<T> {
        self.receive_within(PATIENCE, channel, pick)
    }

    fn receive_within<T>(
        &mut self,
        timeout: Duration,
        channel: u16,
        mut pick: impl FnMut(&Method<'_>) -> Option<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + timeout;
        loop {
            while let Some((frame, used)) = next_frame(self.input.data(), self.max_payload)? {
                let mut picked = None;
                if frame.kind == FrameKind::Method {
                    let method = Method::decode(frame.payload)?;
                    refuse_close(&method)?;
                    picked = if frame.channel == channel { pick(&method) } else { None };
                }
                self.input.consume(used);
                if let Some(picked) = picked {
                    return Ok(picked);
                }
            }
            if Instant::now() > deadline {
                bail!("expected an answer within {} s, got none", timeout.as_secs());
            }
            self.input.fill(&self.stream)?;
        }
    }

    /// Writes everything; an error when the broker reads nothing for a time.
    pub fn write_all(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.send(bytes).map_err(|error| match error.kind() {
            ErrorKind::TimedOut => error.into(),
            _ => self.why_closed(error),
        })
    }

    /// Returns the error of a write that failed because the broker closed the socket: its close method, if it sent one.
    pub fn why_closed(&mut self, error: std::io::Error) -> anyhow::Error {
        let said = self.receive(0, |_| None::<()>);
        match said {
            Err(reason) if reason.to_string().starts_with("the broker said") => reason,
            _ => anyhow!(error).context("writing to the broker"),
        }
    }

    /// Closes the connection and ignores errors.
    pub fn close(mut self) {
        let close =
            Method::ConnectionClose { reply_code: 200, reply_text: "done", class_id: 0, method_id: 0 };
        let is_ok = |m: &Method<'_>| matches!(m, Method::ConnectionCloseOk {}).then_some(());
        let _ = self.send(0, &[close]).and_then(|()| self.receive_within(CLOSE_PATIENCE, 0, is_ok));
    }
}

/// Returns an error when the method ends the channel, the connection or a consumer.
pub fn refuse_close(method: &Method<'_>) -> Result<()> {
    match method {
        Method::ConnectionClose { reply_code, reply_text, .. }
        | Method::ChannelClose { reply_code, reply_text, .. } => {
            bail!("the broker said {reply_code} {reply_text}")
        }
        Method::BasicCancel { consumer_tag, .. } => bail!("the broker cancelled consumer {consumer_tag}"),
        _ => Ok(()),
    }
}
