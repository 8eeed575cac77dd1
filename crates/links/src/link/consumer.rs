//! The consumer of a link at its source: when it begins, when it ends, and how far it is acknowledged.
//!
//! RabbitMQ counts a failed delivery for each message that is under way when it loses a link, and a quorum queue drops
//! those that exceed its limit. So after such a loss the consumer's window is one message, and doubles whenever all of
//! it has arrived. However often the link is cut, a message is then under way in few of the cuts.

use std::time::Duration;

use posthouse_amqp::method::Method;
use posthouse_link_plans::plan::Plan;
use posthouse_link_plans::progress::Progress;
use posthouse_model::args::streams;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::HeaderView;
use posthouse_vhosts::clock::now_ms;
use tokio::time::Instant;

use crate::channel::Channel;
use crate::connection::Failure;
use crate::preparing::{look_at, ready_messages};

/// How often the length of the queue is asked for while messages move, and otherwise.
pub(super) const LOOK_PERIODS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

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
    state: State,
    /// The present prefetch, and the one that it grows to.
    window: u16,
    prefetch: u16,
    /// Whether the source counts the link's failures against its messages.
    pub(super) is_counted: bool,
    /// Whether a message has come again, which those of a stream never do.
    has_redelivery: bool,
    /// The offset after the last delivery, while the window grows and the queue seems to be a stream.
    next_offset: Option<i64>,
    /// The last delivery tag that was acknowledged.
    pub(super) acked: u64,
    /// The ready messages of the queue, when it was last asked.
    pub(super) ready: u64,
    looked_at: Instant,
    is_looking: bool,
}

impl Consumer {
    pub(super) fn new([window, prefetch]: [u16; 2], is_counted: bool, ready: u64) -> Self {
        Self {
            state: State::Absent,
            window,
            prefetch,
            is_counted,
            has_redelivery: false,
            next_offset: None,
            acked: 0,
            ready,
            looked_at: Instant::now(),
            is_looking: false,
        }
    }

    pub(super) fn window(&self) -> u64 {
        self.window.into()
    }

    /// Whether the source may have sent messages that have not arrived.
    pub(super) fn may_get_messages(&self) -> bool {
        !matches!(self.state, State::Absent | State::Limiting)
    }

    pub(super) fn note_delivery(&mut self, is_redelivered: bool, header: &[u8]) {
        self.ready = self.ready.saturating_sub(1);
        self.has_redelivery |= is_redelivered;
        if self.window < self.prefetch {
            let offset = number_in(header, streams::OFFSET).filter(|_| !self.has_redelivery);
            self.next_offset = offset.map(|offset| offset + 1);
        }
    }

    /// Doubles a narrow window, to `most` messages at most, if all of it is `settled`. Returns false while the
    /// acknowledgements must wait for that.
    ///
    /// A prefetch cannot be changed, so a new consumer takes over. The former one has no credit by then, which keeps
    /// the order, and it ends second, which keeps an auto-delete queue.
    pub(super) fn widen(&mut self, channel: &mut Channel, plan: &Plan, settled: u64, most: u64) -> bool {
        let wider = (2 * self.window()).min(most).min(self.prefetch.into()) as u16;
        let (State::Active(former), true) = (&self.state, wider > self.window) else { return true };
        if settled < self.acked + self.window() {
            return self.ready == 0;
        }
        if self.is_looking {
            return false;
        }
        let (former, mut arguments) = (former.clone(), plan.consumer_arguments.clone());
        arguments.0.extend(self.next_offset.map(|next| (streams::OFFSET.to_owned(), FieldValue::I64(next))));
        self.window = wider;
        let tag = Some(self.tag(plan)).filter(|tag| !tag.is_empty()).unwrap_or_else(|| "link".to_owned());
        self.limit(channel);
        channel.send(&consume(plan, &tag, true, arguments));
        channel.send(&Method::BasicCancel { consumer_tag: &former, nowait: true });
        self.state = State::Active(tag);
        true
    }

    fn tag(&self, plan: &Plan) -> String {
        match self.window < self.prefetch {
            true => format!("link with a window of {}", self.window),
            false => plan.consumer_tag.clone(),
        }
    }

    fn limit(&self, channel: &mut Channel) {
        channel.send(&Method::BasicQos { prefetch_size: 0, prefetch_count: self.window, global: false });
    }

    /// Whether no delivery and no answer can come.
    pub(super) fn is_absent(&self) -> bool {
        self.state == State::Absent && !self.is_looking
    }

    /// Begins to consume, unless it does, or an answer is awaited.
    pub(super) fn start(&mut self, channel: &mut Channel) {
        if self.is_absent() {
            self.limit(channel);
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
            Method::BasicQosOk {} if self.state == State::Limiting => {
                let mut arguments = plan.consumer_arguments.clone();
                for (_, value) in arguments.0.iter_mut().filter(|(name, _)| name == streams::OFFSET) {
                    match (progress.offset, progress.began_s) {
                        (Some(offset), _) => *value = FieldValue::I64(offset),
                        (None, Some(began_s)) => *value = FieldValue::Timestamp(began_s),
                        _ if value.as_str() == Some("next") => progress.began_s = Some(now_ms() / 1000),
                        _ => {}
                    }
                }
                channel.send(&consume(plan, &self.tag(plan), false, arguments));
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

fn consume<'a>(plan: &'a Plan, consumer_tag: &'a str, nowait: bool, arguments: FieldTable) -> Method<'a> {
    let (queue, (no_local, no_ack, exclusive)) = (&*plan.queue.name, Default::default());
    Method::BasicConsume { queue, consumer_tag, no_local, no_ack, exclusive, nowait, arguments }
}

/// Returns a header of a message, if it is a count that can be raised.
pub(super) fn number_in(header: &[u8], name: &str) -> Option<i64> {
    let value = HeaderView::parse(header).ok()?.headers()?.get(name.as_bytes())?;
    FieldValue::from_raw_value(value).ok()?.as_int().filter(|number| (0..i64::MAX).contains(number))
}
