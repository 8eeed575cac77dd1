//! Responses and exceptions. Those to messages and commits wait until these are safe.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use posthouse_node::publish::confirms::Confirms;
use posthouse_node::publish::publishing;
use posthouse_openwire::{
    ConnectionError, ExceptionResponse, Frame, ProducerAck, ProducerId, Response, Version, exception,
};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::sender::Origin;
use posthouse_vhosts::vhost::activity::Counted;

use crate::connection::{Connection, Key};
use crate::fault::Fault;

/// The input stops while this many answers wait.
const WAITING_MAX: usize = 1 << 16;

/// How long a client waits before it is sent away to restore its state again.
const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// The sender of a command: the id of that, if it waits for a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller(Option<i32>);

impl Caller {
    /// One that waits for nothing.
    pub(crate) const NONE: Self = Self(None);

    #[inline]
    pub(crate) fn of(frame: &Frame<'_>) -> Self {
        Self(frame.response_required.then_some(frame.command_id))
    }

    #[inline]
    pub(crate) fn correlation_id(self) -> Option<i32> {
        self.0
    }

    /// Appends an error. If nobody waits for it, the client gives it to its program's `ExceptionListener`.
    #[cold]
    pub(crate) fn write_error(self, fault: &Fault, version: Version, out: &mut Vec<u8>) {
        let exception = fault.exception();
        let frame = match self.0 {
            Some(correlation_id) => Frame::new(ExceptionResponse { correlation_id, exception }),
            None => Frame::new(ConnectionError { exception, connection_id: None }),
        };
        frame.encode(version, out);
    }
}

/// What an answer is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A message whose sender waits.
    Message,
    /// A message that takes so much of its producer's window.
    Window(Key, i32),
    Commit,
    /// A command that follows the publish.
    Other,
}

#[derive(Clone, Copy, Debug)]
struct Answer {
    /// The publish that it waits for.
    number: u64,
    caller: Caller,
    subject: Subject,
    is_refused: bool,
}

/// The publishes of a connection, numbered from 1, and the answers that wait for them. A commit is one publish.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    confirms: Confirms,
    waiting: VecDeque<Answer>,
    /// How many of them are for [`Subject::Message`], and how many of those the virtual host has not counted yet.
    of_messages: u64,
    uncounted: u64,
    /// The positions at which all commits are durable.
    committed: Positions,
    /// Whether the log has an error that no caller has waited for.
    has_warned: bool,
}

impl Answers {
    /// Returns the number of the next publish.
    #[inline]
    pub(crate) fn next_number(&self) -> u64 {
        self.confirms.last_published() + 1
    }

    /// Counts a message. Without a subject it gets no answer, unless it is refused.
    #[inline]
    pub(crate) fn published(&mut self, caller: Caller, subject: Option<Subject>) {
        self.confirms.published();
        subject.into_iter().for_each(|subject| self.add(caller, subject));
    }

    /// Counts a commit, which is durable at these positions.
    pub(crate) fn committed(&mut self, caller: Caller, needs: Positions) {
        self.committed = self.committed.max(needs);
        self.published(caller, Some(Subject::Commit));
    }

    #[inline]
    fn add(&mut self, caller: Caller, subject: Subject) {
        let number = self.confirms.last_published();
        self.waiting.push_back(Answer { number, caller, subject, is_refused: false });
        self.of_messages += u64::from(subject == Subject::Message);
        self.uncounted += u64::from(subject == Subject::Message);
    }

    #[inline]
    pub(crate) fn are_too_many(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    /// Returns how many messages wait for their response.
    pub(crate) fn unconfirmed(&self) -> u64 {
        self.of_messages
    }

    /// Marks the answer to a publish as an error. Returns whether it has one.
    fn refuse(&mut self, number: u64) -> bool {
        let first = self.waiting.partition_point(|answer| answer.number < number);
        let own =
            self.waiting.get_mut(first).filter(|it| it.number == number && it.subject != Subject::Other);
        own.map(|answer| answer.is_refused = true).is_some()
    }
}

fn refusal_of(subject: Subject) -> Fault {
    match subject {
        Subject::Commit => Fault::new(
            exception::TRANSACTION_ROLLED_BACK,
            "the transaction is rolled back: a queue is full or cannot be reached, or has taken a message back",
        ),
        _ => Fault::new(
            exception::RESOURCE_ALLOCATION,
            "a queue is full or cannot be reached, and has refused a message",
        ),
    }
}

impl Connection {
    /// Answers a command at once.
    #[inline]
    pub(crate) fn answer(&mut self, caller: Caller, outcome: Result<(), Fault>) {
        match (outcome, caller.0) {
            (Ok(()), Some(correlation_id)) => self.send(Response { correlation_id }),
            (Ok(()), None) => {}
            (Err(fault), _) => self.answer_error(caller, fault),
        }
    }

    #[cold]
    fn answer_error(&mut self, caller: Caller, fault: Fault) {
        // The client ignores the responses to what it restores, and would have a consumer that gets nothing.
        let is_restoring = self.registration.is_restoring;
        if is_restoring && fault.is_transient() {
            return self.after_pause(RESTORE_PAUSE, |this| this.fail(fault));
        }
        caller.write_error(&fault, self.agreed.version, &mut self.out.bytes);
        if is_restoring && caller.0.is_some() {
            Caller::NONE.write_error(&fault, self.agreed.version, &mut self.out.bytes);
        }
        if (is_restoring || caller.0.is_none()) && !std::mem::replace(&mut self.answers.has_warned, true) {
            let connection = &self.client.info.name;
            tracing::warn!(connection, error = %fault, "OpenWire command without a response failed");
        }
    }

    /// Answers a command when all earlier messages are safe or refused.
    pub(crate) fn answer_when_safe(&mut self, caller: Caller) {
        self.answers.add(caller, Subject::Other);
    }

    /// Gives a producer a part of its window back.
    pub(crate) fn open_window(&mut self, (session_id, value): Key, size: i32) {
        let connection_id = self.registration.connection_id.as_str().into();
        let ack = ProducerAck { producer_id: ProducerId { connection_id, session_id, value }, size };
        Frame::new(ack).encode(self.agreed.version, &mut self.out.bytes);
    }

    /// Notes what the enqueued publishes wait for, sends the answers that are due, and asks to be woken for the rest.
    pub(crate) fn note_answers(&mut self) {
        let publishing::Answers { refused, needs } = self.publishing.take_answers(&self.client);
        self.refuse(refused);
        if let Some(needs) = needs {
            self.answers.confirms.note_batch(needs.max(self.answers.committed));
        }
        if self.answers.confirms.unconfirmed() == 0 && self.answers.waiting.is_empty() {
            return;
        }
        let (passed, refused) = self.client.passed_and_refused();
        self.refuse(refused);
        self.answers.confirms.confirm(passed);
        let confirmed = self.send_due_answers();
        self.published.confirm += confirmed;
        self.client.count(Counted::ConfirmWanted, std::mem::take(&mut self.answers.uncounted));
        self.client.count(Counted::Confirmed, confirmed);
        self.client.info.unconfirmed.store(self.answers.of_messages, Relaxed);
        if let Some(needs) = self.answers.confirms.waits_for().filter(|_| !self.answers.waiting.is_empty()) {
            self.client.wake_after(needs);
        }
    }

    /// Returns how many messages it has confirmed.
    fn send_due_answers(&mut self) -> u64 {
        let through = self.answers.confirms.last_published() - self.answers.confirms.unconfirmed();
        let mut confirmed = 0;
        while let Some(answer) = self.answers.waiting.pop_front_if(|first| first.number <= through) {
            let Answer { caller, subject, is_refused, .. } = answer;
            self.answers.of_messages -= u64::from(subject == Subject::Message);
            confirmed += u64::from(subject == Subject::Message && !is_refused);
            if let Subject::Window(producer, size) = subject {
                self.open_window(producer, size);
            }
            self.answer(caller, if is_refused { Err(refusal_of(subject)) } else { Ok(()) });
        }
        confirmed
    }

    /// Notes the publishes that queues have refused. Those that get no answer share one error.
    #[inline]
    pub(crate) fn refuse(&mut self, refused: Vec<Origin>) {
        let unanswered = refused.into_iter().filter(|(_, number)| !self.answers.refuse(*number)).count();
        if unanswered > 0 {
            self.answer(Caller::NONE, Err(refusal_of(Subject::Message)));
        }
    }
}
