//! The consumer of a link at its source: when it begins, when it ends, and how far it is acknowledged.

use std::time::Duration;

use posthouse_amqp::method::Method;
use posthouse_model::args::streams;
use posthouse_model::field::FieldValue;
use posthouse_node::clock::now_ms;
use posthouse_node::links::plan::Plan;
use posthouse_node::links::progress::Progress;
use tokio::time::Instant;

use crate::channel::Channel;
use crate::connection::Failure;
use crate::preparing::{look_at, ready_messages};
use crate::stamping::Stamper;

/// How often the length of the queue is asked for while messages move, and otherwise.
const LOOK_PERIODS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

#[derive(PartialEq, Eq)]
enum State {
    Absent,
    /// The prefetch is being set. AMQP allows one question at a time.
    Limiting,
    Starting,
    Active(String),
    Cancelling,
}

/// The state of one channel at the source.
pub(super) struct Consumer {
    pub(super) stamper: Stamper,
    state: State,
    prefetch: u16,
    /// The last delivery tag that was acknowledged.
    pub(super) acked: u64,
    /// The ready messages of the queue, when it was last asked.
    pub(super) ready: u64,
    looked_at: Instant,
    is_looking: bool,
}

impl Consumer {
    pub(super) fn new(stamper: Stamper, prefetch: u16, ready: u64) -> Self {
        Self {
            stamper,
            state: State::Absent,
            prefetch,
            acked: 0,
            ready,
            looked_at: Instant::now(),
            is_looking: false,
        }
    }

    pub(super) fn prefetch(&self) -> u64 {
        self.prefetch.into()
    }

    /// Whether no delivery and no answer can come.
    pub(super) fn is_absent(&self) -> bool {
        self.state == State::Absent && !self.is_looking
    }

    /// Begins to consume, unless it does, or an answer is awaited.
    pub(super) fn start(&mut self, channel: &mut Channel) {
        if self.is_absent() {
            channel.send(&Method::BasicQos {
                prefetch_size: 0,
                prefetch_count: self.prefetch,
                global: false,
            });
            self.state = State::Limiting;
        }
    }

    /// Ends that, if it can now. The deliveries so far stay the link's.
    pub(super) fn cancel(&mut self, channel: &mut Channel) {
        if let (State::Active(consumer_tag), false) = (&self.state, self.is_looking) {
            channel.send(&Method::BasicCancel { consumer_tag, nowait: false });
            self.state = State::Cancelling;
        }
    }

    /// Acknowledges all deliveries up to this one.
    pub(super) fn ack(&mut self, channel: &mut Channel, delivery_tag: u64) {
        if delivery_tag > self.acked {
            channel.send(&Method::BasicAck { delivery_tag, multiple: true });
            self.acked = delivery_tag;
        }
    }

    /// Asks for the length of the queue, if that is due. Returns when it will be next.
    pub(super) fn look(
        &mut self,
        channel: &mut Channel,
        queue: &str,
        is_busy: bool,
        now: Instant,
    ) -> Instant {
        let period = LOOK_PERIODS[usize::from(!is_busy && self.ready == 0)];
        if now >= self.looked_at + period {
            self.looked_at = now;
            if matches!(self.state, State::Absent | State::Active(_)) && !self.is_looking {
                channel.send(&look_at(queue));
                self.is_looking = true;
            }
        }
        self.looked_at + period
    }

    /// Takes a method of the source. A stream is read on from `progress`.
    pub(super) fn handle(
        &mut self,
        channel: &mut Channel,
        payload: &[u8],
        plan: &Plan,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        match Method::decode(payload).map_err(Failure::of)? {
            Method::BasicQosOk {} => {
                let mut arguments = plan.consumer_arguments.clone();
                for (_, value) in arguments.0.iter_mut().filter(|(name, _)| name == streams::OFFSET) {
                    match (progress.offset, progress.began_s) {
                        (Some(offset), _) => *value = FieldValue::I64(offset),
                        (None, Some(began_s)) => *value = FieldValue::Timestamp(began_s),
                        _ if value.as_str() == Some("next") => progress.began_s = Some(now_ms() / 1000),
                        _ => {}
                    }
                }
                let (queue, consumer_tag) = (&*plan.queue.name, &*plan.consumer_tag);
                let (no_local, no_ack, exclusive, nowait) = Default::default();
                channel.send(&Method::BasicConsume {
                    queue,
                    consumer_tag,
                    no_local,
                    no_ack,
                    exclusive,
                    nowait,
                    arguments,
                });
                self.state = State::Starting;
            }
            Method::BasicConsumeOk { consumer_tag } => self.state = State::Active(consumer_tag.to_owned()),
            Method::BasicCancelOk { .. } => self.state = State::Absent,
            Method::BasicCancel { .. } => {
                return Err(Failure::of(
                    "the consumer was cancelled, because its queue was deleted or is out of reach",
                ));
            }
            Method::QueueDeclareOk { .. } => {
                (self.ready, self.is_looking) = (ready_messages(payload).unwrap_or(0), false)
            }
            _ => {}
        }
        Ok(())
    }
}
