//! Waits for the answers of several nodes, as long as they give signs of life.
//!
//! A fixed deadline would be too long for a paused node, or too short for a healthy one that lists 100,000 queues.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use posthouse_model::name::Name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{is_down, note_silence};
use crate::broker::Broker;
use crate::cluster::requests::format::{Output, Request};
use crate::cluster::requests::relay::{
    CallError, CallResult, Command, Reply, SURVEY_TIME, begin_call, request,
};

/// How long after its last sign of life a node is asked for the next one.
const PROBE_AFTER: Duration = Duration::from_millis(100);
/// The resolution of these times.
const TICK: Duration = Duration::from_millis(20);

/// Does nothing but get an answer.
#[derive(Serialize, Deserialize)]
pub(crate) struct SignOfLife {}

impl Command for SignOfLife {
    const NAME: &str = "sign_of_life";
    const PATIENCE: Duration = SURVEY_TIME;
    const IS_BULKY: bool = false;
    type Output = bool;
}

/// The answer to a command that was sent to another node.
pub struct PendingAnswer<T>(Pin<Box<dyn Future<Output = Result<T, CallError>> + Send>>);

impl<T: Send + 'static> PendingAnswer<T> {
    /// Sends the command.
    pub fn to<C: Command<Output = T>>(broker: &Broker, node: &str, command: &C) -> Self {
        Self(Box::pin(broker.call(node, command)))
    }

    /// Takes the answer if it has arrived, which ends the use of this value. Otherwise its arrival wakes `waker`.
    pub fn take(&mut self, waker: &Waker) -> Option<Result<T, CallError>> {
        match self.0.as_mut().poll(&mut Context::from_waker(waker)) {
            Poll::Ready(answer) => Some(answer),
            Poll::Pending => None,
        }
    }
}

/// Commands that other nodes are carrying out for an operator.
pub struct Inquiry<'a, T> {
    broker: &'a Broker,
    asked: Vec<(Liveness, PendingAnswer<Output>)>,
    answer: PhantomData<fn() -> T>,
}

impl<'a, T: DeserializeOwned> Inquiry<'a, T> {
    /// Sends a command to all other nodes.
    #[inline]
    pub fn of_others<C: Command<Output = T>>(broker: &'a Broker, command: &C) -> Self {
        let mut inquiry = Self::new(broker);
        broker.nodes().others().for_each(|(_, node)| inquiry.ask(node, command));
        inquiry
    }

    /// Begins without a command.
    pub fn new(broker: &'a Broker) -> Self {
        Self { broker, asked: Vec::new(), answer: PhantomData }
    }

    /// Sends a command to another node. The empty name, which a leader has during an election, is ignored.
    #[inline]
    pub fn ask<C: Command<Output = T>>(&mut self, node: &str, command: &C) {
        if self.broker.is_in_cluster() && !node.is_empty() && !is_down(node) {
            self.asked.push((Liveness::of(node), send(self.broker, node, request(command), C::PATIENCE)));
        }
    }

    /// Blocks until each node has answered or is silent. Returns the answers by node name.
    pub fn answers(self) -> Vec<(Name, T)> {
        let mut answers: Vec<(Name, T)> = Vec::new();
        if self.broker.is_in_cluster() {
            gather(self.broker, self.asked, &mut |node, output| {
                // A sort would be compiled again for each type of answer.
                let place = answers.partition_point(|(earlier, _)| earlier <= node);
                answers.insert(place, (node.clone(), output.decode()?));
                Ok(())
            });
        }
        answers
    }

    /// Like [`Self::answers`], with this node's own among them. So all nodes have the same order.
    pub fn with_own(self, own: T) -> Vec<T> {
        let name = self.broker.settings().node_name.as_str();
        let answers = self.answers();
        let place = answers.partition_point(|(node, _)| node.as_str() < name);
        let mut all: Vec<T> = answers.into_iter().map(|(_, answer)| answer).collect();
        all.insert(place, own);
        all
    }
}

impl<R: DeserializeOwned> Inquiry<'_, Vec<R>> {
    /// Like [`Self::answers`], as one list.
    pub fn rows(self) -> impl Iterator<Item = R> + use<R> {
        self.answers().into_iter().flat_map(|(_, rows)| rows)
    }
}

fn send(
    broker: &Broker,
    node: &str,
    request: CallResult<Request>,
    patience: Duration,
) -> PendingAnswer<Output> {
    PendingAnswer(Box::pin(match broker.requests.get() {
        Some(requests) => begin_call(requests, node, request, patience),
        None => Reply::ready(Err(CallError::UnknownNode)),
    }))
}

/// Passes each answer to `accept`, until all nodes have answered or are silent.
fn gather(
    broker: &Broker,
    mut asked: Vec<(Liveness, PendingAnswer<Output>)>,
    accept: &mut dyn FnMut(&Name, Output) -> CallResult<()>,
) {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        asked.retain_mut(|(liveness, pending)| {
            match pending.take(&waker).map(|answer| accept(&liveness.node, answer?)) {
                Some(Ok(())) => {}
                Some(Err(error)) => note_silence(&liveness.node, &error),
                None if liveness.check(broker) => return true,
                None => note_silence(&liveness.node, &CallError::TimedOut(SURVEY_TIME)),
            }
            false
        });
        if asked.is_empty() {
            return;
        }
        thread::park_timeout(TICK);
    }
}

/// Tells a node that works on its answer from one that is paused or cut off.
struct Liveness {
    node: Name,
    /// When the node was first asked for the sign of life that is outstanding.
    probed_at: Option<Instant>,
    probe: Option<PendingAnswer<bool>>,
    next_probe: Instant,
}

impl Liveness {
    fn of(node: &str) -> Self {
        Self { node: Name::truncated(node), probed_at: None, probe: None, next_probe: Instant::now() + TICK }
    }

    /// Returns whether the node is still worth waiting for.
    fn check(&mut self, broker: &Broker) -> bool {
        let now = Instant::now();
        if let Some(answer) = self.probe.as_mut().and_then(|probe| probe.take(Waker::noop())) {
            self.probed_at.take_if(|_| answer.is_ok());
            (self.probe, self.next_probe) = (None, now + PROBE_AFTER);
        }
        if self.probe.is_none() && now >= self.next_probe {
            self.probe = Some(PendingAnswer::to(broker, &self.node, &SignOfLife {}));
            self.probed_at.get_or_insert(now);
        }
        self.probed_at.is_none_or(|at| now < at + SURVEY_TIME)
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|_, SignOfLife {}| Ok(true));
}
