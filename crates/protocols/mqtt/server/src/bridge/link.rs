//! A link: packets go from one broker to the other until one of them ends it.

use std::convert::Infallible;
use std::time::Duration;

use posthouse_mqtt::bridge::forwarding::{Counts, Forwarding, LinkError, MAY_BE_MISSING, Outputs};
use posthouse_mqtt::bridge::path::BrokerId;
use posthouse_mqtt::packet::{Kind, Version, write_ack, write_ping};
use posthouse_mqtt::reason::Reason;
use posthouse_mqtt::session::in_flight::OWN_MAX;
use posthouse_node::session::connections::bridges::Forwarded;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::UnixStream;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};
use tracing::{info, warn};

use super::remote::Remote;
use super::{Bridge, LinkEnd};

/// Bytes per read.
const READ_BYTES: usize = 32 << 10;

/// Output buffered for one side, at which reading from the other side stops.
const FULL_BYTES: usize = 64 << 10;

/// Half keep-alive intervals without input, after which the remote broker counts as dead.
const SILENCE_MAX: u32 = 3;

/// How long a link goes on after a broker was full, for the acknowledgements that are under way.
const GRACE: Duration = Duration::from_secs(1);

/// How long after its start a link may still be getting the retained messages of its subscriptions.
const BURST_TIME: Duration = Duration::from_secs(60);

/// How often the remote broker is asked whether it has dropped some. It may drop its answer too.
const ASK_PERIOD: Duration = Duration::from_secs(1);

impl Bridge {
    /// Forwards packets in both directions. Returns why the link ended.
    pub(super) async fn pass(
        &mut self,
        (local, own_id): (UnixStream, Option<BrokerId>),
        remote: Remote,
        is_new: bool,
    ) -> Result<Infallible, LinkEnd> {
        let Remote { socket, terms, input, out } = remote;
        let payload_bytes_max = self.mqtt.broker.settings().max_message_bytes as usize;
        let topics = self.settings.topics.clone();
        let mut forwarding =
            Forwarding::new(&topics, self.settings.version, terms, payload_bytes_max).with_own_id(own_id);
        let (mut local_read, mut local_write) = split(local);
        let (mut remote_read, mut remote_write) = split(socket);
        let (mut from_local, mut from_remote) = (Vec::new(), input);
        let mut out = Outputs { local: Vec::new(), remote: out };
        if is_new {
            release_all(self.settings.version, &mut out.remote);
        }
        let keep_alive_s = terms.keep_alive_s.unwrap_or(self.settings.keep_alive_s).max(1);
        let mut beat = interval(Duration::from_millis(u64::from(keep_alive_s) * 500));
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut silence, mut is_flushed, mut counted) = (0, false, Counts::default());
        let (mut ending, began) = (None, Instant::now());
        let mut ask_at = began + ASK_PERIOD;
        loop {
            let taken = forwarding.on_remote(&from_remote, &mut out)?;
            consume(&mut from_remote, taken);
            self.is_subscribed |= forwarding.is_subscribed();
            let taken = forwarding.on_local(&from_local, &mut out)?;
            consume(&mut from_local, taken);
            self.note(&mut forwarding, &mut counted);
            ending = ending.or_else(|| forwarding.must_end().map(|why| (Instant::now() + GRACE, why)));
            let lost = |problem: std::io::Error| format!("the link was lost: {problem}");
            let ended = |problem: std::io::Error| format!("this broker ended the session: {problem}");
            tokio::select! {
                read = read(&mut remote_read, &mut from_remote), if out.local.len() < FULL_BYTES => {
                    if let Err(problem) = read {
                        // Without the last acknowledgements their messages would be resent.
                        let _ = timeout(GRACE, local_write.write_all(&out.local)).await;
                        return Err(lost(problem).into());
                    }
                    silence = 0;
                }
                read = read(&mut local_read, &mut from_local), if out.remote.len() < FULL_BYTES => {
                    read.map_err(ended)?;
                }
                written = local_write.write(&out.local), if !out.local.is_empty() => {
                    consume(&mut out.local, written.map_err(ended)?);
                }
                written = write(&mut remote_write, &out.remote), if !out.remote.is_empty() || !is_flushed => {
                    let written = written.map_err(lost)?;
                    consume(&mut out.remote, written);
                    is_flushed = written == 0;
                }
                why = end_at(ending.clone()) => return Err(why.into()),
                () = sleep_until(ask_at), if forwarding.suspects_drops() && began.elapsed() < BURST_TIME => {
                    forwarding.ask_for_drops(&mut out);
                    ask_at = Instant::now() + ASK_PERIOD;
                }
                _ = beat.tick() => {
                    if silence > SILENCE_MAX {
                        return Err("the link was lost: keep-alive timeout".to_owned().into());
                    }
                    // Silence does not count while backpressure from this broker stops reads from the remote one.
                    silence += u32::from(out.local.len() < FULL_BYTES);
                    write_ping(&mut out.remote);
                }
            }
        }
    }

    /// Updates the bridge's counters and logs refusals.
    fn note(&mut self, forwarding: &mut Forwarding<'_>, counted: &mut Counts) {
        let counts = forwarding.counts();
        if let Some(problem) = forwarding.take_refusal() {
            self.may_lack_retained |= problem == MAY_BE_MISSING;
            // A repeated refusal is only counted.
            if self.info.note_problem(&problem) {
                warn!(bridge = self.settings.name, problem, "bridge continues after a refusal");
            }
        }
        if counts == *counted {
            return;
        }
        if counts.looped > 0 && !std::mem::replace(&mut self.has_logged_loop, true) {
            let bridge = &*self.settings.name;
            info!(bridge, "bridge loop: message dropped; further drops are not logged");
        }
        self.info.count(Forwarded {
            sent: counts.sent - counted.sent,
            received: counts.received - counted.received,
            refused: counts.refused - counted.refused,
        });
        *counted = counts;
    }
}

/// Returns the reason for the end of a link when its time has come, and never without one.
async fn end_at(ending: Option<(Instant, LinkError)>) -> LinkError {
    let Some((at, why)) = ending else { return std::future::pending().await };
    sleep_until(at).await;
    why
}

/// Reads the available bytes, at least one.
async fn read(socket: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) -> std::io::Result<()> {
    input.reserve(READ_BYTES);
    match socket.read_buf(input).await? {
        0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Writes as much as the socket accepts. With no bytes, flushes the TLS buffer.
async fn write(socket: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<usize> {
    match bytes {
        [] => socket.flush().await.map(|()| 0),
        _ => socket.write(bytes).await,
    }
}

/// Removes processed bytes, and shrinks the buffer after a large packet.
fn consume(bytes: &mut Vec<u8>, taken: usize) {
    if taken < bytes.len() {
        bytes.drain(..taken);
        return;
    }
    bytes.clear();
    bytes.shrink_to(READ_BYTES);
}

/// Sends PUBREL for all packet identifiers of a lost local session: the remote broker would otherwise treat new
/// messages with these identifiers as duplicates.
fn release_all(version: Version, out: &mut Vec<u8>) {
    (1..=OWN_MAX).for_each(|id| write_ack(out, Kind::PubRel, id, version, Reason::SUCCESS));
}
