//! An AMQP 0-9-1 connection in the client's role. Its task moves bytes, keeps the heartbeat, and passes each channel's
//! frames to the owner of that channel. It closes when its last user is gone.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use posthouse_amqp::frame::{self, FrameKind, HEARTBEAT};
use posthouse_amqp::handshake::client::Login;
use posthouse_amqp::handshake::protocol_header::AMQP_0_9_1;
use posthouse_amqp::handshake::tune::Tune;
use posthouse_amqp::messages::content::max_payload;
use posthouse_amqp::method::{Method, write_method};
use posthouse_link_plans::endpoint::Endpoint;
use posthouse_outbound::socket::Socket;
use posthouse_vhosts::memory::{MemoryUse, Purpose};
use tokio::io::{AsyncReadExt, AsyncWriteExt, WriteHalf, split};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

/// The room for a read while a connection is quiet, and while it is busy.
pub(crate) const READ_BYTES: [usize; 2] = [4 << 10, 128 << 10];

/// Reading stops while the links of a connection hold so many bytes or half the watermark, whatever their prefetch.
const HELD_BYTES_MAX: usize = 256 << 20;

/// Half heartbeat intervals without input, after which the server counts as dead.
const SILENCE_MAX: u32 = 4;

/// How long the server may take to agree to a close.
const CLOSE_TIME: Duration = Duration::from_secs(2);

const ACCESS_REFUSED: u16 = 403;

/// Why an end of a link is of no use. No text has a password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    /// The server's reply code; 0 for other causes.
    pub(crate) code: u16,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn of(text: impl fmt::Display) -> Self {
        Self { code: 0, text: text.to_string() }
    }

    /// Whether the user lacks permission for one topic, and may have it for others.
    pub(crate) fn is_of_topic(&self) -> bool {
        self.code == ACCESS_REFUSED && self.text.contains("access to topic")
    }

    /// Returns the reason of a method that closes a channel or the connection.
    fn of_close(method: &Method<'_>) -> Option<Self> {
        let (Method::ConnectionClose { reply_code, reply_text, .. }
        | Method::ChannelClose { reply_code, reply_text, .. }) = *method
        else {
            return None;
        };
        Some(Self { code: reply_code, text: format!("{reply_code} {reply_text}") })
    }

    pub(crate) fn lost(problem: std::io::Error) -> Self {
        Self::of(format_args!("the connection was lost: {problem}"))
    }
}

/// What a connection tells a channel.
pub(crate) enum Inbound {
    /// Whole frames.
    Frames(Bytes),
    /// The server has stopped reading for this reason, or reads again.
    Blocked(Option<String>),
    /// Nothing follows.
    Closed(Failure),
}

/// What a channel tells its connection. A number is not used again before its owner has closed it.
pub(crate) enum Outbound {
    Open(mpsc::UnboundedSender<Inbound>, tokio::sync::oneshot::Sender<u16>),
    Frames(u16, Vec<u8>),
    Close(u16),
}

/// The bytes that the links of a connection hold.
pub(crate) struct Budget {
    memory: Arc<MemoryUse>,
    pub(crate) bytes_max: usize,
    held: AtomicUsize,
    freed: Notify,
}

impl Budget {
    pub(crate) fn new(memory: Arc<MemoryUse>) -> Self {
        let bytes_max = HELD_BYTES_MAX.min(2 * memory.pool_bytes());
        Self { memory, bytes_max, held: AtomicUsize::new(0), freed: Notify::new() }
    }

    /// Changes one link's share.
    pub(crate) fn change(&self, before: usize, now: usize) {
        self.memory.change_held(Purpose::Links, before, now);
        let all = self.held.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        if all >= self.bytes_max && now < before {
            self.freed.notify_one();
        }
    }

    fn has_room(&self) -> bool {
        self.held.load(Ordering::Relaxed) < self.bytes_max
    }
}

/// An open connection.
pub(crate) struct Connection {
    pub(crate) endpoint: Endpoint,
    /// As the server calls itself.
    pub(crate) cluster_name: String,
    /// Whether the server counts no failed deliveries for a link, and says which messages are invalid.
    pub(crate) knows_links: bool,
    pub(crate) tune: Tune,
    pub(crate) outbound: mpsc::UnboundedSender<Outbound>,
    pub(crate) budget: Arc<Budget>,
}

impl Connection {
    /// Logs in, without a time limit.
    pub(crate) async fn open(
        mut socket: Box<dyn Socket>,
        endpoint: &Endpoint,
        name: &str,
        memory: Arc<MemoryUse>,
    ) -> Result<Self, Failure> {
        let Endpoint { uri, channel_max, frame_max, .. } = endpoint;
        let heartbeat = if endpoint.is_local() { 0 } else { endpoint.heartbeat_s };
        let mut login = Login {
            credentials: (!endpoint.is_external).then_some((&uri.user, &uri.password)),
            vhost: &uri.vhost,
            name: Some(name),
            tune: Tune { channel_max: *channel_max, frame_max: *frame_max, heartbeat },
            cluster_name: None,
            is_link: true,
        };
        let (mut input, mut out, mut is_open) = (BytesMut::new(), AMQP_0_9_1.to_vec(), false);
        while !is_open {
            socket.write_all(&std::mem::take(&mut out)).await.map_err(Failure::lost)?;
            socket.flush().await.map_err(Failure::lost)?;
            let not_amqp =
                |_| Failure::of("expected AMQP 0-9-1, got other bytes; check the port and the scheme");
            let Some((frame, bytes)) = frame::next_frame(&input, 1 << 17).map_err(not_amqp)? else {
                input.reserve(READ_BYTES[0]);
                match socket.read_buf(&mut input).await.map_err(Failure::lost)? {
                    0 => return Err(Failure::of("the server closed the connection during the login")),
                    _ => continue,
                }
            };
            if frame.kind == FrameKind::Method {
                let method = Method::decode(frame.payload).map_err(Failure::of)?;
                Failure::of_close(&method).map_or(Ok(()), Err)?;
                is_open = login.answer(&method, &mut out);
            }
            input.advance(bytes);
        }
        let ((outbound, commands), budget) = (mpsc::unbounded_channel(), Arc::new(Budget::new(memory)));
        let (tune, slots) = (login.tune, BTreeMap::new());
        let task = Task { tune, slots, next_number: 1, blocked: None, input, out, written: 0 };
        tokio::spawn(task.run(socket, commands, budget.clone()));
        let cluster_name = login.cluster_name.unwrap_or_else(|| uri.host.clone());
        Ok(Self {
            endpoint: endpoint.clone(),
            cluster_name,
            knows_links: login.is_link,
            tune,
            outbound,
            budget,
        })
    }
}

enum Slot {
    Open(mpsc::UnboundedSender<Inbound>),
    /// The server has closed it, and its owner may still write.
    Ended,
    /// Its owner has closed it, and the server has yet to agree.
    Closing,
}

struct Task {
    tune: Tune,
    slots: BTreeMap<u16, Slot>,
    next_number: u16,
    blocked: Option<String>,
    input: BytesMut,
    out: Vec<u8>,
    written: usize,
}

impl Task {
    async fn run(
        mut self,
        socket: Box<dyn Socket>,
        mut commands: mpsc::UnboundedReceiver<Outbound>,
        budget: Arc<Budget>,
    ) {
        let (mut reader, mut writer) = split(socket);
        let half = Duration::from_millis(u64::from(self.tune.heartbeat.max(1)) * 500);
        let mut beat = interval_at(Instant::now() + half, half);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut silence, mut is_flushed, mut is_busy) = (0, true, false);
        let failure = loop {
            let (has_room, room) = (budget.has_room(), READ_BYTES[usize::from(is_busy)]);
            if self.input.capacity() - self.input.len() < room / 2 {
                self.input.reserve(room);
            }
            let step = tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => {
                        self.carry_out(command);
                        Ok(())
                    }
                    None => break None,
                },
                read = reader.read_buf(&mut self.input), if has_room => {
                    (silence, is_busy) = (0, read.as_ref().is_ok_and(|bytes| *bytes >= READ_BYTES[0] / 2));
                    match read {
                        Ok(0) => Err(Failure::of("the server closed the connection")),
                        read => read.map_err(Failure::lost).and_then(|_| self.distribute()),
                    }
                }
                () = budget.freed.notified(), if !has_room => Ok(()),
                written = write(&mut writer, &self.out[self.written..]), if !self.out.is_empty() || !is_flushed => {
                    is_flushed = self.out.is_empty();
                    written.map(|bytes| self.note_written(bytes)).map_err(Failure::lost)
                }
                _ = beat.tick(), if self.tune.heartbeat > 0 => {
                    silence += u32::from(has_room);
                    self.beat(silence)
                }
            };
            if let Err(failure) = step {
                break Some(failure);
            }
        };
        commands.close();
        match failure {
            Some(failure) => self.tell_all(|| Inbound::Closed(failure.clone())),
            None => {
                let close = Method::ConnectionClose {
                    reply_code: 200,
                    reply_text: "done",
                    class_id: 0,
                    method_id: 0,
                };
                write_method(&mut self.out, 0, &close);
            }
        }
        if self.out.len() > self.written {
            // Closing a socket with unread bytes would reset it, and might discard the last acknowledgements.
            let farewell = async {
                writer.write_all(&self.out[self.written..]).await?;
                writer.flush().await?;
                tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
            };
            let _ = timeout(CLOSE_TIME, farewell).await;
        }
    }

    fn beat(&mut self, silence: u32) -> Result<(), Failure> {
        if silence > SILENCE_MAX {
            return Err(Failure::of(format_args!(
                "the server was silent for {} s",
                2 * u32::from(self.tune.heartbeat)
            )));
        }
        if self.out.is_empty() {
            self.out.extend_from_slice(&HEARTBEAT);
        }
        Ok(())
    }

    fn note_written(&mut self, bytes: usize) {
        self.written += bytes;
        if self.written == self.out.len() {
            (self.out, self.written) = Default::default();
        } else if self.written > self.out.len() / 2 {
            self.out.drain(..std::mem::take(&mut self.written));
        }
    }

    fn carry_out(&mut self, command: Outbound) {
        match command {
            Outbound::Open(inbound, opened) => {
                let mut numbers = (self.next_number..=self.tune.channel_max).chain(1..self.next_number);
                let Some(number) = numbers.find(|number| !self.slots.contains_key(number)) else { return };
                if opened.send(number).is_ok() {
                    self.next_number = number % self.tune.channel_max + 1;
                    // Its owner may be gone; then it closes the channel.
                    let _ = inbound.send(Inbound::Blocked(self.blocked.clone()));
                    self.slots.insert(number, Slot::Open(inbound));
                    write_method(&mut self.out, number, &Method::ChannelOpen {});
                }
            }
            Outbound::Frames(number, frames) => match self.slots.get(&number) {
                Some(Slot::Open(_)) if self.out.is_empty() => self.out = frames,
                Some(Slot::Open(_)) => self.out.extend_from_slice(&frames),
                _ => {}
            },
            Outbound::Close(number) => {
                if let Some(Slot::Open(_)) = self.slots.remove(&number) {
                    self.slots.insert(number, Slot::Closing);
                    let close = Method::ChannelClose {
                        reply_code: 200,
                        reply_text: "done",
                        class_id: 0,
                        method_id: 0,
                    };
                    write_method(&mut self.out, number, &close);
                }
            }
        }
    }

    /// Passes the complete frames on, those that follow each other on one channel in one piece.
    fn distribute(&mut self) -> Result<(), Failure> {
        let (mut number, mut run) = (0, 0);
        loop {
            let next = frame::next_frame(&self.input[run..], max_payload(self.tune.frame_max))
                .map_err(Failure::of)?;
            let next = next.map(|(frame, bytes)| {
                let closes =
                    frame.kind == FrameKind::Method && matches!(frame.payload, [0, 20, 0, 40 | 41, ..]);
                (frame.channel, bytes, frame.channel == 0 || closes)
            });
            if run > 0 && next.is_none_or(|(channel, _, is_own)| is_own || channel != number) {
                let frames = self.input.split_to(std::mem::take(&mut run)).freeze();
                if let Some(Slot::Open(inbound)) = self.slots.get(&number) {
                    let _ = inbound.send(Inbound::Frames(frames));
                }
            }
            match next {
                None => return Ok(()),
                Some((channel, bytes, true)) => {
                    let frame = self.input.split_to(bytes);
                    if frame[0] == FrameKind::Method as u8 {
                        let method =
                            Method::decode(&frame[frame::HEAD_BYTES..bytes - 1]).map_err(Failure::of)?;
                        self.handle(channel, &method)?;
                    }
                }
                Some((channel, bytes, false)) => (number, run) = (channel, run + bytes),
            }
        }
    }

    /// Handles a method of the connection, or the end of a channel.
    fn handle(&mut self, number: u16, method: &Method<'_>) -> Result<(), Failure> {
        match (method, Failure::of_close(method)) {
            (Method::ChannelClose { .. }, Some(failure)) => {
                write_method(&mut self.out, number, &Method::ChannelCloseOk {});
                if let Some(Slot::Open(inbound)) = self.slots.get(&number) {
                    let _ = inbound.send(Inbound::Closed(failure));
                    self.slots.insert(number, Slot::Ended);
                }
            }
            (_, Some(failure)) => {
                write_method(&mut self.out, 0, &Method::ConnectionCloseOk {});
                return Err(failure);
            }
            (Method::ChannelCloseOk {}, _) if matches!(self.slots.get(&number), Some(Slot::Closing)) => {
                self.slots.remove(&number);
            }
            (Method::ConnectionBlocked { reason }, _) => self.set_blocked(Some((*reason).to_owned())),
            (Method::ConnectionUnblocked {}, _) => self.set_blocked(None),
            _ => {}
        }
        Ok(())
    }

    fn set_blocked(&mut self, reason: Option<String>) {
        self.tell_all(|| Inbound::Blocked(reason.clone()));
        self.blocked = reason;
    }

    fn tell_all(&self, news: impl Fn() -> Inbound) {
        for slot in self.slots.values() {
            if let Slot::Open(inbound) = slot {
                let _ = inbound.send(news());
            }
        }
    }
}

/// Writes as much as the socket accepts. With no bytes, flushes the buffer of TLS.
pub(crate) async fn write(socket: &mut WriteHalf<Box<dyn Socket>>, bytes: &[u8]) -> std::io::Result<usize> {
    match bytes {
        [] => socket.flush().await.map(|()| 0),
        _ => socket.write(bytes).await,
    }
}
