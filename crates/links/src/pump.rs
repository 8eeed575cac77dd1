//! The messages that a link holds: from their delivery, until the destination has confirmed them.
//!
//! A message that the destination refuses or never answers is sent again from here. It is not returned to its source,
//! which would count that towards the delivery limit. After such a failure the window begins at one message and
//! doubles with each round trip, so a message that always fails does not drag others along.
//! One that the destination can never take is set aside: it counts as done with once it is kept elsewhere.

use std::collections::VecDeque;

/// What a pump holds.
pub(crate) trait Weighed {
    /// Its bytes in memory.
    fn bytes(&self) -> usize;
}

/// What has become of a message that was to be sent.
pub(crate) enum Sending {
    Done,
    /// The destination has no room yet.
    Later,
    /// It can never be sent, and awaits [`Pump::end_aside`].
    Aside,
}

struct Held<M> {
    /// None once it is done with.
    message: Option<M>,
    /// Its delivery tag, until that may be acknowledged or its channel is gone.
    tag: Option<u64>,
    is_sent: bool,
    /// Whether it is on its way to another place than the destination.
    is_aside: bool,
}

pub(crate) struct Pump<M> {
    prefetch: usize,
    acks_early: bool,
    /// In the order of their delivery. The first is never done with.
    held: VecDeque<Held<M>>,
    /// The number of the first among all that were ever held.
    front: u64,
    /// None before this index waits to be sent.
    scanned: usize,
    /// The numbers of the messages that were published on this channel, from the publish `first_publish` on; none for
    /// those that are answered.
    published: VecDeque<Option<u64>>,
    first_publish: u64,
    unanswered: usize,
    window: usize,
    /// The messages below this number are sent one at a time.
    suspects_end: u64,
    /// Whether the destination has refused a message, and nothing is sent until [`Self::retry`].
    is_halted: bool,
    /// Whether the destination has failed, and has confirmed nothing since.
    is_troubled: bool,
    settled: u64,
    pending: u64,
    bytes: usize,
    forwarded: u64,
}

impl<M: Weighed> Pump<M> {
    pub(crate) fn new(prefetch: u16, acks_early: bool) -> Self {
        Self {
            prefetch: prefetch.into(),
            acks_early,
            held: VecDeque::new(),
            front: 0,
            scanned: 0,
            published: VecDeque::new(),
            first_publish: 1,
            unanswered: 0,
            window: prefetch.into(),
            suspects_end: 0,
            is_halted: false,
            is_troubled: false,
            settled: 0,
            pending: 0,
            bytes: 0,
            forwarded: 0,
        }
    }

    /// Takes a delivery; none for a message that is only to be acknowledged.
    pub(crate) fn take(&mut self, tag: u64, message: Option<M>) {
        if let Some(message) = &message {
            (self.pending, self.bytes) = (self.pending + 1, self.bytes + message.bytes());
        }
        self.held.push_back(Held { message, tag: Some(tag), is_sent: false, is_aside: false });
        self.advance();
    }

    /// Passes the messages to `publish` that may be sent now, with their numbers.
    pub(crate) fn send(&mut self, mut publish: impl FnMut(u64, &M) -> Sending) {
        // With early acknowledgements, only the second bound stops the source behind a message without an answer.
        while !self.is_halted && self.unanswered < self.window && self.scanned < self.prefetch {
            let Some(held) = self.held.get_mut(self.scanned) else { break };
            if let Some(message) = held.message.as_ref().filter(|_| !held.is_sent && !held.is_aside) {
                if self.unanswered > 0 && self.front < self.suspects_end {
                    break;
                }
                let number = self.front + self.scanned as u64;
                match publish(number, message) {
                    Sending::Done => {
                        self.published.push_back(Some(number));
                        (held.is_sent, self.unanswered) = (true, self.unanswered + 1);
                    }
                    Sending::Later => break,
                    Sending::Aside => held.is_aside = true,
                }
            }
            if self.acks_early {
                self.settled = held.tag.take().unwrap_or(self.settled);
            }
            self.scanned += 1;
        }
    }

    /// Takes a `basic.ack` or a `basic.nack` of the destination.
    pub(crate) fn answer(&mut self, publish: u64, multiple: bool, is_confirmed: bool) {
        let index = publish.checked_sub(self.first_publish).and_then(|index| usize::try_from(index).ok());
        let answered = match index.filter(|index| *index < self.published.len()) {
            _ if multiple && publish == 0 => 0..self.published.len(),
            Some(last) => (if multiple { 0 } else { last })..last + 1,
            None => 0..0,
        };
        for index in answered {
            let Some(number) = self.published[index].take() else { continue };
            self.unanswered -= 1;
            let index = number.checked_sub(self.front).map(|index| index as usize);
            if is_confirmed {
                self.forwarded += 1;
                self.window = self.prefetch.min(self.window + 1);
                self.is_troubled &= self.is_halted;
                index.into_iter().for_each(|index| self.release(index));
            } else {
                (self.is_halted, self.is_troubled) = (true, true);
                index.into_iter().for_each(|index| self.held[index].is_sent = false);
            }
        }
        while self.published.pop_front_if(|number| number.is_none()).is_some() {
            self.first_publish += 1;
        }
        self.advance();
    }

    /// Notes that one of the unanswered messages has closed the channel. Returns its publish if there is only one.
    /// Otherwise they are sent singly the next time, which tells.
    pub(crate) fn find_culprit(&mut self) -> Option<u64> {
        let last = self.published.iter().rposition(Option::is_some)?;
        self.suspects_end = self.suspects_end.max(self.published[last]? + 1);
        (self.unanswered == 1).then_some(self.first_publish + last as u64)
    }

    /// Expects no answer to a publish any more. Returns the message with its number, for [`Self::end_aside`].
    pub(crate) fn set_aside(&mut self, publish: u64) -> Option<(u64, &M)> {
        let index = usize::try_from(publish.checked_sub(self.first_publish)?).ok()?;
        let number = self.published.get_mut(index)?.take()?;
        self.unanswered -= 1;
        let held = self.held.get_mut(number.checked_sub(self.front)? as usize)?;
        (held.is_sent, held.is_aside) = (false, true);
        Some((number, held.message.as_ref()?))
    }

    /// Is done with a message that was set aside. Unless it is kept elsewhere, it counts as refused for now.
    pub(crate) fn end_aside(&mut self, number: u64, is_kept: bool) {
        let Some(index) = number.checked_sub(self.front).map(|index| index as usize) else { return };
        if is_kept {
            self.is_troubled &= self.is_halted;
            self.release(index);
            self.advance();
        } else {
            (self.held[index].is_aside, self.is_halted, self.is_troubled) = (false, true, true);
        }
    }

    /// Whether refused messages wait for [`Self::retry`], and all others are answered.
    pub(crate) fn awaits_retry(&self) -> bool {
        self.is_halted && self.unanswered == 0
    }

    /// Has the refused messages sent again.
    pub(crate) fn retry(&mut self) {
        (self.is_halted, self.window, self.scanned) = (false, 1, 0);
    }

    /// Has all unconfirmed messages sent again, on another channel.
    pub(crate) fn lose_destination(&mut self) {
        self.held.iter_mut().for_each(|held| held.is_sent = false);
        self.published.clear();
        (self.first_publish, self.unanswered, self.is_troubled) = (1, 0, true);
        self.retry();
    }

    /// Forgets the messages that the source has taken back. While the destination fails, one stays as a probe, so that
    /// the link does not consume again, and use up delivery limits, before the destination takes messages.
    /// All stay if the source `may_drop` them instead.
    pub(crate) fn lose_source(&mut self, may_drop: bool) {
        for index in 0..self.held.len() {
            let is_probe = index == 0 && self.is_troubled;
            if self.held[index].tag.take().is_some() && !is_probe && !may_drop {
                self.release(index);
            }
        }
        self.settled = 0;
        self.advance();
    }

    fn release(&mut self, index: usize) {
        if let Some(message) = self.held[index].message.take() {
            (self.pending, self.bytes) = (self.pending - 1, self.bytes - message.bytes());
        }
    }

    fn advance(&mut self) {
        while let Some(done) = self.held.pop_front_if(|held| held.message.is_none()) {
            self.settled = done.tag.unwrap_or(self.settled);
            (self.front, self.scanned) = (self.front + 1, self.scanned.saturating_sub(1));
        }
    }

    /// The delivery tag up to which the source may be acknowledged; 0 for none.
    pub(crate) fn settled(&self) -> u64 {
        self.settled
    }

    /// Whether it holds messages that the destination has failed to take.
    pub(crate) fn is_troubled(&self) -> bool {
        self.is_troubled && self.pending > 0
    }

    /// The messages that the destination has yet to confirm.
    pub(crate) fn pending(&self) -> u64 {
        self.pending
    }

    /// Their bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The confirms so far.
    pub(crate) fn forwarded(&self) -> u64 {
        self.forwarded
    }

    /// Gives back the memory of a burst.
    pub(crate) fn shrink(&mut self) {
        self.held.shrink_to_fit();
        self.published.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PREFETCH: usize = 8;

    impl Weighed for u64 {
        fn bytes(&self) -> usize {
            1
        }
    }

    /// A link between two brokers, whose messages are numbers.
    struct World {
        pump: Pump<u64>,
        /// The source's queue, of which the first `delivered` are unacknowledged.
        queue: VecDeque<u64>,
        delivered: usize,
        acked: u64,
        /// Publishes that the destination has not answered, with their tags.
        unanswered: Vec<(u64, u64)>,
        publishes: u64,
        arrived: Vec<u64>,
        /// Messages on their way to another place, with their numbers.
        aside: Vec<(u64, u64)>,
    }

    impl World {
        fn new(acks_early: bool) -> Self {
            let (pump, queue) = (Pump::new(PREFETCH as u16, acks_early), (0..60).collect());
            Self {
                pump,
                queue,
                delivered: 0,
                acked: 0,
                unanswered: Vec::new(),
                publishes: 0,
                arrived: Vec::new(),
                aside: Vec::new(),
            }
        }

        fn step(&mut self, (step, choice): (u8, usize)) {
            let chosen = choice % self.unanswered.len().max(1);
            match step {
                // A new consumer begins only when nothing is held.
                0..=3 if self.delivered + self.acked as usize > 0 || self.pump.pending() == 0 => {
                    while self.delivered < PREFETCH.min(self.queue.len()) {
                        self.delivered += 1;
                        self.pump
                            .take(self.acked + self.delivered as u64, Some(self.queue[self.delivered - 1]));
                    }
                }
                4..=8 if !self.unanswered.is_empty() => {
                    let (multiple, is_confirmed, tag) = (step == 4, step != 8, self.unanswered[chosen].0);
                    let answered = self.unanswered.drain(if multiple { 0 } else { chosen }..=chosen);
                    self.arrived.extend(answered.map(|(_, message)| message).filter(|_| is_confirmed));
                    self.pump.answer(tag, multiple, is_confirmed);
                }
                9 if self.pump.awaits_retry() => self.pump.retry(),
                10 => {
                    (self.unanswered, self.publishes) = Default::default();
                    self.pump.lose_destination();
                }
                11 => {
                    (self.delivered, self.acked) = (0, 0);
                    self.pump.lose_source(choice.is_multiple_of(3) && choice > 0);
                }
                12 if !self.unanswered.is_empty() => {
                    let aside = self.pump.set_aside(self.unanswered.remove(chosen).0);
                    self.aside.extend(aside.map(|(number, message)| (number, *message)));
                }
                13 | 14 => {
                    for (number, message) in self.aside.drain(..) {
                        self.arrived.extend((step == 13).then_some(message));
                        self.pump.end_aside(number, step == 13);
                    }
                }
                15 => _ = self.pump.find_culprit(),
                _ => {}
            }
            self.pump.send(|_, message| {
                self.publishes += 1;
                self.unanswered.push((self.publishes, *message));
                Sending::Done
            });
            while self.acked < self.pump.settled() {
                let message = self.queue.pop_front().unwrap();
                assert!(self.pump.acks_early || self.arrived.contains(&message), "{message} is lost");
                (self.acked, self.delivered) = (self.acked + 1, self.delivered - 1);
            }
            assert!(self.pump.held.len() <= 2 * PREFETCH && self.pump.bytes() as u64 == self.pump.pending());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: if std::env::var_os("POSTHOUSE_LONG").is_some() { 100_000 } else { 500 },
            rng_seed: RngSeed::Fixed(41),
            ..ProptestConfig::default()
        })]

        #[test]
        fn every_message_arrives_and_each_failure_repeats_at_most_a_prefetch(
            steps in prop::collection::vec((0..16u8, any::<usize>()), 0..150),
            acks_early: bool,
        ) {
            let mut world = World::new(acks_early);
            steps.iter().for_each(|step| world.step(*step));
            (0..300).for_each(|_| [0, 4, 9, 13].into_iter().for_each(|step| world.step((step, 0))));
            let distinct: BTreeSet<_> = world.arrived.iter().collect();
            prop_assert_eq!((distinct.len(), world.queue.len(), world.pump.pending()), (60, 0, 0));
            let failures = steps.iter().filter(|(step, _)| *step == 11).count();
            prop_assert!(world.arrived.len() - 60 <= failures * PREFETCH);
        }
    }

    #[test]
    fn one_refused_message_is_tried_alone_and_outlasts_its_source() {
        let mut world = World::new(false);
        world.step((0, 0));
        (0..PREFETCH).for_each(|_| world.step((8, 0)));
        world.step((11, 0));
        world.step((9, 0));
        assert_eq!((&world.unanswered[..], world.pump.pending()), (&[(9, 0)][..], 1));
        world.step((5, 0));
        assert_eq!((world.pump.pending(), world.pump.settled()), (0, 0));
    }
}
