//! The task of one open connection: reads, steps the session, writes. Nothing else touches the socket.

use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use posthouse_model::errors::BrokerError;
use posthouse_model::field::StoredTable;
use posthouse_node::broker::definitions_lease::LEASE_CHECK;
use posthouse_node::publish::throttling::Pause;
use posthouse_node::session::client::Client;
use posthouse_node::session::connections::disconnects;
use posthouse_node::session::logins::admission::Admitted;
use posthouse_sockets::Stream;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::info::{ConnectionInfo, ConnectionState};
use posthouse_vhosts::connection::waker::Inbox;
use rustix::io::ioctl_fionread;
use tokio::io::Interest;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, warn};

use super::accepted::Open;
use super::heartbeat::{Beat, Heartbeat, ReadState};
use super::io::Io;
use super::listen::Shared;
use super::outbox::Outbox;
use super::protocol::{FinalOutput, FindAnswer, Opened, Session};
use super::{doorbell, events, keepalive, memory};

/// How long a peer is waited for at the end of its connection.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// A connection that is woken again this soon yields to other tasks first. For a lone message, yielding costs more than
/// it saves.
const BUSY_INTERVAL: Duration = Duration::from_micros(600);

/// The interval for shrinking buffers when heartbeats are off.
const QUIET_PERIOD: Duration = Duration::from_secs(30);

/// Returns the output buffer of a connection without a session.
pub(super) fn out(outbox: &mut Option<Box<Outbox>>) -> &mut Vec<u8> {
    &mut outbox.get_or_insert_default().bytes
}

/// Registers the connection and begins its session. Separate from [`run`], whose future would grow by these locals.
fn begin_session<S: Session>(open: Open<S>, shared: &Shared) -> (Box<Io>, S, Heartbeat) {
    let Open { mut io, name, opened, tls } = open;
    let Opened { protocol, admitted, client_properties, client_id, terms, agreed } = *opened;
    let (Admitted { identity, vhost, access, place }, heartbeat_s) = (admitted, terms.heartbeat_s);
    let broker = &shared.broker;
    let id = broker.connections().next_id();
    let info = ConnectionInfo::of(&identity, id, name, protocol, vhost.name());
    let client_properties = StoredTable::from(client_properties).shared();
    let info = Arc::new(ConnectionInfo { client_properties, client_id, terms, tls, ..info });
    broker.connections().add(info.clone());
    if let Err(why) = vhost.check_not_deleted() {
        // The close was requested before this connection was registered.
        info.waker.close(why);
    }
    if shared.is_stopping() {
        info.waker.close(BrokerError::Shutdown);
    }
    // The broker's own connections, which have no permissions to check, stay during maintenance.
    if broker.connections().is_drained() && (access.is_some() || broker.is_demoted()) {
        info.waker.close(BrokerError::Drained);
    }
    let client = Client::new(broker.clone(), identity, vhost, access, info).connected();
    events::connection_created(&client);
    let mut session = S::begin(client, place, agreed);
    *session.out() = io.out.take().map(|out| *out).unwrap_or_default();
    let silence_max = session.silence_max().filter(|_| heartbeat_s > 0);
    if silence_max.is_none()
        && let Err(problem) = keepalive::enable(io.socket())
    {
        let name = &session.client().info.name;
        warn!(%name, %problem, "cannot set TCP keepalive: a vanished peer will not be noticed");
    }
    (io, session, Heartbeat::new(heartbeat_s, silence_max.unwrap_or(0)))
}

/// Serves an open connection until it ends.
pub(super) async fn run<S: Session>(open: Box<Open<S>>, shared: &Shared) {
    let (mut io, mut session, heartbeat) = begin_session(*open, shared);
    // A login that has outlasted a demotion must end before what the client has sent with it is confirmed.
    let outcome = 'served: {
        if shared.broker.is_demoted()
            && let Err(failure) = session.on_inbox(&mut Inbox::default())
        {
            break 'served Err(End::Failed(failure));
        }
        io.waker = poll_fn(|context| Poll::Ready(shared.doorbell.waker(context.waker().clone()))).await;
        drive(&mut io, &mut session, heartbeat).await
    };
    // Boxed, to keep the future of open connections small.
    Box::pin(finish(io, session, outcome, shared)).await;
}

/// Ends a connection: flushes the output that may be sent, and reports an error to the peer if there is one.
async fn finish<S: Session>(
    mut io: Box<Io>,
    mut session: S,
    outcome: Result<(), End<S::Failure>>,
    shared: &Shared,
) {
    io.release();
    if !matches!(outcome, Err(End::Lost(_))) {
        // On timeout, discard replies that promise state which may not be persisted.
        if timeout(CLOSE_WAIT, pass_gate(&mut session)).await.is_err() {
            *session.out() = Outbox::default();
        }
    }
    io.out = Some(Box::new(std::mem::take(session.out())));
    let farewell = match &outcome {
        Err(End::Failed(failure)) => Some(session.farewell(failure)),
        _ => None,
    };
    if farewell.is_some() && session.may_write() {
        session.free_names();
        // The error is sent in any case.
        let _ = timeout(CLOSE_WAIT, pass_gate(&mut session)).await;
    }
    let (broker, info) = (&shared.broker, session.client().info.clone());
    drop(session);
    events::connection_closed(broker, &info);
    broker.connections().disconnects().note(&info, &describe(&outcome), now_ms());
    match outcome {
        Ok(()) => {
            // Best effort: write the remaining output, which ends with the reply to the peer's close.
            if matches!(timeout(CLOSE_WAIT, io.write_all()).await, Ok(Ok(()))) {
                if !S::CLIENT_CLOSES_SOCKET {
                    io.transport.end_writing();
                }
                // A client may have sent its close ahead of other frames. Unread input would reset the connection.
                wait_for_answer(&mut io, Box::new(|input: &[u8]| (input.len(), false))).await;
            }
        }
        Err(End::Failed(error)) => {
            warn!(name = %info.name, client_id = info.client_id(), %error, "connection closed");
        }
        Err(End::Lost(error)) => {
            debug!(name = %info.name, client_id = info.client_id(), %error, "connection lost");
        }
    }
    if let Some(FinalOutput { bytes, is_last, find_answer }) = farewell {
        out(&mut io.out).extend_from_slice(&bytes);
        if matches!(timeout(CLOSE_WAIT, io.write_all()).await, Ok(Ok(()))) {
            if is_last {
                // Keep reading: closing a socket with unread input makes the peer lose our last output.
                io.transport.end_writing();
            }
            wait_for_answer(&mut io, find_answer).await;
        }
    }
}

/// Describes why a connection ended.
fn describe<F: Display>(outcome: &Result<(), End<F>>) -> String {
    match outcome {
        Ok(()) => disconnects::CLEAN_DISCONNECT.to_owned(),
        Err(End::Failed(failure)) => failure.to_string(),
        Err(End::Lost(problem)) if problem.kind() == io::ErrorKind::UnexpectedEof => {
            "the client closed its socket unexpectedly".to_owned()
        }
        Err(End::Lost(problem)) => format!("connection lost: {problem}"),
    }
}

/// Waits until everything encoded may be written.
async fn pass_gate(session: &mut impl Session) {
    while !session.may_write() {
        session.client().waker().notified().await;
    }
}

/// Reads until the peer has answered, closes, or [`CLOSE_WAIT`] has passed.
pub(super) async fn wait_for_answer(io: &mut Io, mut find_answer: FindAnswer) {
    let answered = async {
        loop {
            let (bytes, is_answered) = find_answer(&io.input);
            io.consume(bytes);
            if is_answered
                || io.socket().readable().await.is_err()
                || matches!(io.try_read(), Ok(Some(0)) | Err(_))
            {
                return;
            }
        }
    };
    // A timeout ends the wait just as the reply does.
    let _ = timeout(CLOSE_WAIT, answered).await;
}

/// Why a connection ended abnormally.
enum End<F> {
    Failed(F),
    Lost(io::Error),
}

impl<F> From<io::Error> for End<F> {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

/// The loop of an open connection: read much, step, write once.
async fn drive<S: Session>(
    io: &mut Io,
    session: &mut S,
    mut heartbeat: Heartbeat,
) -> Result<(), End<S::Failure>> {
    let mut beat = pin!(sleep(period(&heartbeat)));
    let mut inbox = Inbox::default();
    let mut notified_at = Instant::now();
    // Nothing is read until then.
    let mut paused_until = None;
    loop {
        doorbell::note_worker();
        memory::wake(session);
        let awaits_memory = paused_until.is_none()
            && !session.refuses_input()
            && !take_in(io, session, &mut heartbeat, &mut paused_until)?;
        session.end_batch();
        let (publishing, client) = session.publishing();
        paused_until = publishing.throttle(client).map(|pause| begin(pause, io)).or(paused_until);
        probe(io, session)?;
        session.client().flush_refusal();
        let written = flush(io, session, &mut heartbeat)?;
        let unsent_bytes = session.out().pending();
        session.client().info.traffic.set_unsent(unsent_bytes);
        if session.is_closed() {
            return Ok(());
        }
        if !written {
            session.suspend_consumers();
        }
        session.publishing().0.end_batch();
        let reads = paused_until.is_none() && !session.refuses_input() && !awaits_memory;
        if reads && io.may_have_more {
            memory::count(io, session);
            give_way(io.transport.keeps_turn()).await;
            if session.client().waker().has_mail() {
                session.on_inbox(&mut inbox).map_err(End::Failed)?;
            }
            // A busy connection never reaches the wait below, where the timer is normally checked.
            if Instant::now() >= beat.deadline() {
                beat.as_mut().reset(Instant::now() + period(&heartbeat));
                on_beat(io, session, &mut heartbeat, reads)?;
            }
            continue;
        }
        memory::rest(io, session);
        let writes =
            !written && (io.transport.has_pending() || !session.out().is_empty() && session.may_write());
        tokio::select! {
            biased;
            () = session.client().waker().notified_through(&io.waker) => {
                if session.takes_batches() && is_busy(&mut notified_at) {
                    tokio::task::yield_now().await;
                }
                memory::wake(session);
                session.on_inbox(&mut inbox).map_err(End::Failed)?;
                if inbox.resumed {
                    paused_until = resume(io, session, true);
                }
            }
            ready = ready(io.socket(), reads, writes) => {
                ready?;
                io.may_have_more = true;
            }
            () = over(paused_until) => {
                paused_until = resume(io, session, false);
                // Readiness was not polled during the pause, and never would be while the log stays congested.
                io.may_have_more = true;
            }
            () = &mut beat => {
                beat.as_mut().reset(Instant::now() + period(&heartbeat));
                on_beat(io, session, &mut heartbeat, reads)?;
            }
        }
    }
}

/// Notes a wake-up, and returns whether the last one was just now. Other runnable tasks then have more work for the
/// connection, which it can handle in one batch.
#[inline]
fn is_busy(notified_at: &mut Instant) -> bool {
    let now = Instant::now();
    now.duration_since(std::mem::replace(notified_at, now)) < BUSY_INTERVAL
}

/// Lets other tasks run between two reads of a busy connection.
async fn give_way(keeps_turn: bool) {
    if keeps_turn {
        // tokio reserves the task that was woken last for this thread. Another task displaces it, so that an idle
        // thread can run the consumer.
        drop(tokio::spawn(async {}));
    } else {
        tokio::task::yield_now().await;
    }
}

/// Returns the interval of a connection's housekeeping timer.
fn period(heartbeat: &Heartbeat) -> Duration {
    heartbeat.period().unwrap_or(QUIET_PERIOD)
}

/// Resumes throttled publishing. Returns the next deadline if it must stay throttled.
fn resume(io: &mut Io, session: &mut impl Session, has_capacity: bool) -> Option<Instant> {
    let (publishing, client) = session.publishing();
    publishing.resume(client, has_capacity).map(|pause| begin(pause, io))
}

/// Ends a stalled connection whose client has left. The end of a stream cannot pass unread bytes, so a heartbeat is
/// sent too, which a closed socket answers with a reset.
fn probe(io: &Io, session: &mut impl Session) -> io::Result<()> {
    let (publishing, client) = session.publishing();
    if !publishing.is_stalled() || !publishing.get(client).is_probe_due() {
        return Ok(());
    }
    if io.hung_up() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if session.out().is_empty() {
        session.write_heartbeat();
    }
    // Some sessions have no heartbeats. A failure only delays the end of the connection.
    let _ = keepalive::enable(io.socket());
    Ok(())
}

/// Begins a pause. Returns when it ends.
fn begin(pause: Pause, io: &mut Io) -> Instant {
    if pause.reason == ConnectionState::Throttled {
        io.read_little();
    }
    Instant::now() + pause.wait
}

/// Waits until the end of a pause; for ever when there is none. Cancel-safe.
async fn over(paused_until: Option<Instant>) {
    match paused_until {
        // Boxed, to keep the future small for the many connections that never pause.
        Some(until) => Box::pin(sleep_until(until)).await,
        None => std::future::pending().await,
    }
}

/// Waits until the socket may have input or space for output. Cancel-safe.
async fn ready(socket: &Stream, reads: bool, writes: bool) -> io::Result<()> {
    if reads {
        return poll_fn(|context| socket.poll_ready(context, writes)).await;
    }
    // A peer that is not read from must still be noticed when it hangs up.
    let interest = if writes { Interest::WRITABLE | Interest::ERROR } else { Interest::ERROR };
    match Box::pin(socket.ready(interest)).await?.is_error() {
        true => Err(io::ErrorKind::ConnectionReset.into()),
        false => Ok(()),
    }
}

/// Reads and processes the socket's input. Returns false if that must wait for memory.
fn take_in<S: Session>(
    io: &mut Io,
    session: &mut S,
    heartbeat: &mut Heartbeat,
    paused_until: &mut Option<Instant>,
) -> Result<bool, End<S::Failure>> {
    // Input that was held back comes first.
    *paused_until = step(io, session)?;
    if paused_until.is_some()
        || !io.may_have_more
        || session.refuses_input()
        || session.publishing().0.is_stalled()
    {
        return Ok(true);
    }
    if !memory::may_read(io, session) {
        return Ok(false);
    }
    match io.try_read()? {
        Some(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        Some(bytes) => {
            session.client().info.traffic.received(bytes);
            heartbeat.received();
            *paused_until = step(io, session)?;
        }
        None => {}
    }
    Ok(true)
}

/// Processes the input. Returns when to try again if the node's definitions may be outdated.
fn step<S: Session>(io: &mut Io, session: &mut S) -> Result<Option<Instant>, End<S::Failure>> {
    if io.input.is_empty() {
        return Ok(None);
    }
    if session.client().broker.lacks_lease() {
        return Ok(Some(Instant::now() + LEASE_CHECK));
    }
    let bytes = session.input(&io.input, now_ms()).map_err(End::Failed)?;
    io.consume(bytes);
    // The session may have stopped before the end of the input.
    io.may_have_more |= session.refuses_input();
    Ok(None)
}

/// Writes the output that may be sent. Returns whether nothing is left.
fn flush<S: Session>(
    io: &mut Io,
    session: &mut S,
    heartbeat: &mut Heartbeat,
) -> Result<bool, End<S::Failure>> {
    if session.out().is_empty() {
        return Ok(io.transport.flush()?);
    }
    if !session.may_write() {
        return Ok(false);
    }
    heartbeat.sent();
    loop {
        let before = session.out().pending();
        let written = session.out().write_to(&mut io.transport)?;
        let sent_bytes = before - session.out().pending();
        if sent_bytes > 0 {
            session.client().info.traffic.sent(sent_bytes);
            if io.is_write_blocked {
                // The peer is reading.
                heartbeat.taken();
            }
        }
        io.is_write_blocked = !written;
        if !written {
            return Ok(false);
        }
        // There is capacity again: waiting consumers are served before more is read, up to a socket's worth.
        if !session.serve_waiting() || session.out().is_empty() {
            return Ok(true);
        }
        if session.refuses_input() {
            return Ok(false);
        }
    }
}

fn on_beat<S: Session>(
    io: &mut Io,
    session: &mut S,
    heartbeat: &mut Heartbeat,
    reads: bool,
) -> Result<(), End<S::Failure>> {
    io.shrink();
    session.out().shrink();
    let is_blocked = session.publishing().0.is_blocked();
    if is_blocked && io.hung_up() {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    if heartbeat.period().is_none() {
        return Ok(());
    }
    let ear = match reads {
        true => ReadState::Open,
        false if io.is_write_blocked && session.may_write() => {
            ReadState::Full { unread: ioctl_fionread(io.socket()).map_err(io::Error::from)? as u32 }
        }
        false => ReadState::Shut,
    };
    if io.transport.take_pong() {
        heartbeat.received();
    }
    let beat = heartbeat.tick(ear);
    if heartbeat.is_missed() {
        io.transport.ping();
    }
    match beat {
        // A blocked client may wait for the answer to a ping, whatever else it gets.
        Beat::Rest if !is_blocked => {}
        Beat::Rest | Beat::Send => session.write_heartbeat(),
        Beat::PeerGone => {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "missed heartbeats from the peer").into());
        }
    }
    Ok(())
}
