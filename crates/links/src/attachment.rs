//! An end of AMQP 1.0: the socket and the clock of a [`Client`]. It has one link, whose task moves its bytes.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use posthouse_amqp::messages::assembler::MAX_BODY_BYTES;
use posthouse_amqp10::client::{Client, Event, Problem, Request, Role};
use posthouse_amqp10::fault::condition;
use posthouse_link_plans::endpoint::{Amqp10, Endpoint, Sasl};
use posthouse_outbound::socket::Socket;
use posthouse_vhosts::memory::MemoryUse;
use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf, split};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use crate::connection::{Budget, Failure, READ_BYTES, write};
use crate::preparing;

/// Reading stops at so much output. Messages never make as much, only answers to a server that does not read.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// The shortest and the longest time between two heartbeats, in milliseconds.
const BEAT_MS: [u32; 2] = [50, 60_000];

/// The link that an end asks for.
pub(crate) struct Wish {
    /// Its container, unless the URI names one.
    pub(crate) container: String,
    pub(crate) name: String,
    pub(crate) role: Role,
}

pub(crate) struct Attachment {
    pub(crate) endpoint: Endpoint,
    pub(crate) client: Client,
    reader: ReadHalf<Box<dyn Socket>>,
    writer: WriteHalf<Box<dyn Socket>>,
    input: BytesMut,
    is_busy: bool,
    is_flushed: bool,
    beat: Interval,
    heard_at: Instant,
    /// It is reported after the events that came before it.
    failure: Option<Failure>,
    budget: Budget,
    /// The bytes of its messages that the link holds, and those together with its own buffers.
    held: usize,
    charged: usize,
}

impl Attachment {
    /// Logs in and attaches, without a time limit.
    pub(crate) async fn open(
        socket: Box<dyn Socket>,
        endpoint: &Endpoint,
        wish: &Wish,
        memory: Arc<MemoryUse>,
    ) -> Result<Self, Failure> {
        let (reader, writer) = split(socket);
        let mut this = Self {
            endpoint: endpoint.clone(),
            client: Client::new(request(endpoint, wish)),
            reader,
            writer,
            input: BytesMut::new(),
            is_busy: false,
            is_flushed: true,
            beat: beat(idle_ms(endpoint), None),
            heard_at: Instant::now(),
            failure: None,
            budget: Budget::new(memory),
            held: 0,
            charged: 0,
        };
        while !this.client.is_attached() {
            this.next().await?;
        }
        this.beat = beat(idle_ms(endpoint), this.client.peer().idle_ms);
        Ok(this)
    }

    /// Waits until bytes have moved or time has passed. Nothing is lost if the wait is given up.
    pub(crate) async fn next(&mut self) -> Result<Vec<Event>, Failure> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let (room, output) = (READ_BYTES[usize::from(self.is_busy)], self.client.output());
        if self.input.capacity() - self.input.len() < room / 2 {
            self.input.reserve(room);
        }
        let bytes = self.held + self.client.unfinished_bytes() + output.len();
        self.budget.change(std::mem::replace(&mut self.charged, bytes), bytes);
        let is_full = self.held >= self.budget.bytes_max;
        if is_full {
            self.heard_at = Instant::now();
        }
        let mut events = Vec::new();
        tokio::select! {
            read = self.reader.read_buf(&mut self.input), if !is_full && output.len() < OUTPUT_BYTES_MAX => {
                self.on_read(read.map_err(Failure::lost)?, &mut events);
            }
            written = write(&mut self.writer, output), if !output.is_empty() || !self.is_flushed => {
                self.is_flushed = output.is_empty();
                self.client.note_written(written.map_err(Failure::lost)?);
            }
            _ = self.beat.tick() => {
                let most = Duration::from_millis(2 * u64::from(idle_ms(&self.endpoint)));
                if !most.is_zero() && self.heard_at.elapsed() > most {
                    return Err(Failure::of(format_args!("the server was silent for {} s", most.as_secs())));
                }
                self.client.beat();
            }
        }
        Ok(events)
    }

    fn on_read(&mut self, bytes: usize, events: &mut Vec<Event>) {
        (self.heard_at, self.is_busy) = (Instant::now(), bytes >= READ_BYTES[0] / 2);
        match self.client.input(&self.input, events) {
            Ok(_) if bytes == 0 => self.failure = Some(Failure::of("the server closed the connection")),
            Ok(used) => self.input.advance(used),
            Err(problem) => {
                let code = if is_of_message(&problem) { preparing::PRECONDITION_FAILED } else { 0 };
                self.failure = Some(Failure { code, text: problem.text });
            }
        }
    }

    /// Tells it how many bytes of its messages the link holds.
    pub(crate) fn hold(&mut self, bytes: usize) {
        self.held = bytes;
    }

    /// Closes the connection, and waits until the server has handled all that was sent.
    pub(crate) async fn close(&mut self) {
        self.hold(0);
        self.client.close();
        while self.next().await.is_ok() {}
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.budget.change(self.charged, 0);
    }
}

/// Whether a server objects to something in one message, and may take others.
pub(crate) fn is_of_message(problem: &Problem) -> bool {
    use condition::*;
    match &*problem.condition {
        DECODE_ERROR | INVALID_FIELD | MESSAGE_SIZE_EXCEEDED | NOT_IMPLEMENTED | PRECONDITION_FAILED => true,
        UNAUTHORIZED_ACCESS => {
            ["user_id", "access to topic"].iter().any(|cause| problem.text.contains(cause))
        }
        _ => false,
    }
}

fn idle_ms(endpoint: &Endpoint) -> u32 {
    if endpoint.is_local() { 0 } else { u32::from(endpoint.heartbeat_s) * 1000 }
}

/// Ticks twice within the shorter of both idle timeouts.
fn beat(own_ms: u32, peer_ms: Option<u32>) -> Interval {
    let idle_ms = peer_ms.into_iter().chain([own_ms]).filter(|ms| *ms > 0).min().unwrap_or(u32::MAX);
    let mut beat = interval(Duration::from_millis((idle_ms / 2).clamp(BEAT_MS[0], BEAT_MS[1]).into()));
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    beat
}

fn request(endpoint: &Endpoint, wish: &Wish) -> Request {
    let (uri, Amqp10 { sasl, hostname, container }) =
        (&endpoint.uri, endpoint.amqp10.clone().unwrap_or_default());
    let login = match sasl {
        _ if endpoint.is_trusted() => None,
        _ if endpoint.is_external => Some(("EXTERNAL", Vec::new())),
        Some(Sasl::None) => None,
        _ if uri.given.login => Some(("PLAIN", format!("\0{}\0{}", uri.user, uri.password).into_bytes())),
        _ => Some(("ANONYMOUS", Vec::new())),
    };
    let vhost = endpoint.names_vhost().then(|| format!("vhost:{}", uri.vhost));
    Request {
        login,
        container: container.unwrap_or_else(|| wish.container.clone()),
        hostname: vhost.or(hostname).unwrap_or_else(|| uri.host.clone()),
        frame_max: endpoint.frame_max,
        idle_ms: idle_ms(endpoint),
        message_max: MAX_BODY_BYTES as usize,
        name: wish.name.clone(),
        role: wish.role.clone(),
    }
}
