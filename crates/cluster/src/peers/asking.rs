//! An outgoing connection: sends requests and matches responses by number.

use std::collections::HashMap;
use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use posthouse_model::sync::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::SILENCE;
use super::answering::{ANSWER, PING, UNANSWERED};
use crate::link::{Frame, Link, LinkError, Peer};

/// Maximum bytes of requests queued per connection.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Overhead of a request besides its body.
const QUESTION_BYTES: usize = 256;
/// Bytes that are written at once.
const WRITE_BYTES: usize = 1 << 20;
/// The ping interval on an idle connection.
const PING_TIME: Duration = Duration::from_secs(1);

/// Why a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AskError {
    /// There is no connection with the node.
    #[error("the node is not connected")]
    NotConnected,
    /// The node does not accept requests as fast as they are sent.
    #[error("too many pending requests to the node")]
    Busy,
    /// The connection was lost: the node may have received the request or not.
    #[error("the connection with the node was lost")]
    Lost,
    /// The node cannot serve requests of this kind now.
    #[error("the node cannot serve the request")]
    Unanswered,
}

type Answered = oneshot::Sender<Result<Bytes, AskError>>;
type Queued = Result<oneshot::Receiver<Result<Bytes, AskError>>, AskError>;

/// The handle for queueing requests on a connection.
pub(super) struct Line {
    pub(super) peer: Peer,
    pub(super) address: SocketAddr,
    pub(super) inlet: Inlet,
}

/// The sending end of a connection's queue. It fails once that connection is lost.
#[derive(Clone)]
pub(super) struct Inlet {
    questions: UnboundedSender<(Frame, Answered)>,
    queued: Arc<AtomicUsize>,
}

/// Requests that arrive without a gap. They all take the connection of the first, and after one has failed so do the
/// later ones, although the node may be connected again before their sender has learned of the failure.
#[derive(Default)]
pub struct Series(Mutex<Stage>);

#[derive(Default)]
enum Stage {
    #[default]
    Unsent,
    Going(Inlet),
    Broken,
}

impl Series {
    /// Ends the series. The next request is the first of a new one.
    pub fn restart(&self) {
        *self.0.lock() = Stage::Unsent;
    }

    /// Queues the next request. The first one goes to the connection that `find` returns.
    pub(super) fn ask(&self, find: impl FnOnce() -> Option<Inlet>, question: Frame) -> Queued {
        let mut stage = self.0.lock();
        let inlet = match mem::replace(&mut *stage, Stage::Broken) {
            Stage::Unsent => find().ok_or(AskError::NotConnected)?,
            Stage::Going(inlet) => inlet,
            Stage::Broken => return Err(AskError::Lost),
        };
        inlet.ask(question).inspect(|_| *stage = Stage::Going(inlet))
    }
}

/// The receiving end of the queue, drained by [`RequestQueue::send`].
pub(super) struct RequestQueue {
    receiver: UnboundedReceiver<(Frame, Answered)>,
    queued: Arc<AtomicUsize>,
}

impl Line {
    pub(super) fn new(peer: Peer, address: SocketAddr) -> (Self, RequestQueue) {
        let (questions, receiver) = unbounded_channel();
        let queued = Arc::<AtomicUsize>::default();
        let inlet = Inlet { questions, queued: queued.clone() };
        (Self { peer, address, inlet }, RequestQueue { receiver, queued })
    }
}

impl Inlet {
    /// Queues a request.
    fn ask(&self, question: Frame) -> Queued {
        let bytes = size(&question);
        let before = self.queued.fetch_add(bytes, Ordering::Relaxed);
        if before > 0 && before + bytes > QUEUED_BYTES_MAX {
            self.queued.fetch_sub(bytes, Ordering::Relaxed);
            return Err(AskError::Busy);
        }
        let (answered, answer) = oneshot::channel();
        self.questions.send((question, answered)).map_err(|_| AskError::Lost)?;
        Ok(answer)
    }
}

/// Write progress of a connection. The peer is silent until it has received all of a long request.
#[derive(Default)]
struct Writing {
    is_going_on: AtomicBool,
    /// Number of partial writes completed.
    taken: AtomicU64,
    /// When the last slow write ended; the peer may receive its final bytes later.
    long_ended: Mutex<Option<Instant>>,
}

impl Writing {
    async fn flush<S: AsyncWrite + Unpin>(&self, writer: &mut Link<S>) -> std::io::Result<()> {
        let begun = Instant::now();
        self.is_going_on.store(true, Ordering::Relaxed);
        let flushed = writer.flush_noting(|| _ = self.taken.fetch_add(1, Ordering::Relaxed)).await;
        self.is_going_on.store(false, Ordering::Relaxed);
        if begun.elapsed() > PING_TIME {
            *self.long_ended.lock() = Some(Instant::now());
        }
        flushed
    }

    /// Whether a write explains the peer's silence. `taken_before` is the value of `taken` at the previous call.
    fn excuses_silence(&self, taken_before: &mut u64) -> bool {
        if self.long_ended.lock().is_some_and(|ended| ended.elapsed() < SILENCE) {
            return true;
        }
        let taken = self.taken.load(Ordering::Relaxed);
        self.is_going_on.load(Ordering::Relaxed) && mem::replace(taken_before, taken) != taken
    }
}

fn size(question: &Frame) -> usize {
    question.body_bytes() + QUESTION_BYTES
}

impl RequestQueue {
    /// Sends requests and receives responses until the connection is lost.
    pub(super) async fn send<S: AsyncRead + AsyncWrite>(mut self, link: Link<S>) -> LinkError {
        let (mut reader, mut writer) = link.split();
        // Pending requests by number.
        let waiting = Mutex::new(HashMap::new());
        let writing = Writing::default();
        let write = async {
            let mut number = 0;
            loop {
                let mut bytes = 0;
                let mut next = timeout(PING_TIME, self.receiver.recv()).await.ok().flatten();
                if next.is_none() {
                    writer.push(Frame { kind: PING, ..Frame::default() });
                }
                while let Some((question, answered)) = next {
                    number += 1;
                    bytes += size(&question);
                    waiting.lock().insert(number, answered);
                    writer.push(Frame { stream: number, ..question });
                    next = if bytes < WRITE_BYTES { self.receiver.try_recv().ok() } else { None };
                }
                let flushed = writing.flush(&mut writer).await;
                self.queued.fetch_sub(bytes, Ordering::Relaxed);
                if let Err(error) = flushed {
                    return LinkError::Io(error);
                }
            }
        };
        let read = async {
            let mut taken_before = 0;
            loop {
                let frame = match reader.next_within(SILENCE).await {
                    Ok(Some(frame)) => frame,
                    Ok(None) => return LinkError::Io(std::io::ErrorKind::ConnectionReset.into()),
                    Err(LinkError::Silent) if writing.excuses_silence(&mut taken_before) => continue,
                    Err(error) => return error,
                };
                let answer = match frame.flags {
                    ANSWER => Ok(frame.body),
                    UNANSWERED => Err(AskError::Unanswered),
                    _ => return LinkError::Unexpected { expected: "an answer", got: frame.kind },
                };
                let mut waiting = waiting.lock();
                if let Some(answered) = waiting.remove(&frame.stream) {
                    // The caller may have given up.
                    let _: Result<_, _> = Answered::send(answered, answer);
                } else if frame.kind == PING {
                    waiting.retain(|_, answered| !answered.is_closed());
                }
            }
        };
        tokio::select! {
            // Reading ends soon, while requests may keep coming.
            biased;
            error = read => error,
            error = write => error,
        }
    }
}
