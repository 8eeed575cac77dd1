//! The messages of a commit: they are collected first, and then enter all of their queues in one record, or none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::message::chunk::Records;
use posthouse_queue::admission::limits::Capacity;
use posthouse_vhosts::queue::capacity::Reservations;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::update::{Effects, update_current};
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::recorder::Recorder;
use posthouse_vhosts::vhost::deduplication::{Fate, WindowEntry};

use super::leaders::Role;
use super::waiting::Waits;
use super::{Publisher, Slot, SlotId};
use crate::commit::markers::Marker;

/// Messages that are routed and not enqueued, in their order for each queue.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Collected(Vec<Slot>);

/// Consecutive collected messages for the same queues.
pub(crate) struct Portion<'a>(&'a Slot);

impl<'a> Portion<'a> {
    /// Their queues, each with whether it is reached through a lane.
    pub(crate) fn queues(&self) -> impl Iterator<Item = (&'a Arc<QueueHandle>, bool)> {
        self.0.targets.iter().map(|target| (&target.queue, target.is_led))
    }

    pub(crate) fn records(&self) -> &'a [u8] {
        self.0.builder.bytes()
    }

    /// Whether their publisher numbers them.
    pub(crate) fn is_numbered(&self) -> bool {
        self.0.numbered
    }
}

impl Collected {
    pub(crate) fn portions(&self) -> impl Iterator<Item = Portion<'_>> {
        self.0.iter().map(Portion)
    }

    /// Gives each portion to `take`, and frees it before the next one.
    pub(crate) fn consume(self, mut take: impl FnMut(Portion<'_>)) {
        self.0.into_iter().for_each(|slot| take(Portion(&slot)));
    }

    /// Whether all queues take their messages without a lane.
    pub(crate) fn is_here(&self) -> bool {
        self.0.iter().flat_map(|slot| &slot.targets).all(|target| !target.is_led)
    }

    pub(crate) fn queue_ids(&self) -> BTreeSet<QueueId> {
        self.0.iter().flat_map(|slot| &slot.targets).map(|target| target.queue.id).collect()
    }

    /// The values that deduplication exchanges have of them.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &WindowEntry> {
        self.0.iter().flat_map(|slot| slot.entries.iter())
    }

    /// Adds later messages.
    pub(crate) fn append(&mut self, mut later: Self) {
        self.0.append(&mut later.0);
    }

    /// Reserves capacity for all messages in the queues that are not reached through a lane. Returns none if one of
    /// them is too full, which counts as its refusal.
    pub(crate) fn reserve(&self, services: &Services) -> Option<Reservations> {
        let (mut reservations, mut scheduled) = (Reservations::default(), BTreeMap::new());
        for slot in self.0.iter().filter(|slot| slot.tracked || slot.waits.is_some()) {
            let bodies = Records::new(slot.builder.bytes()).map(|record| record.body().len() as u64);
            let wanted = Capacity { messages: slot.builder.count().into(), bytes: bodies.sum() };
            for queue in slot.targets.iter().filter(|target| !target.is_led).map(|target| &target.queue) {
                let fits = update_current(services, queue, |state, _| {
                    let mut refused = Vec::new();
                    if let Some(waits) = &slot.waits {
                        let earlier: &mut u64 = scheduled.entry(queue.id).or_default();
                        let waiting = state.machine.queue().map_or(0, |queue| queue.ready_or_entering());
                        waits.refuse(waiting + *earlier, slot.builder.count(), &mut refused);
                        *earlier += wanted.messages;
                    } else {
                        state.machine.refuse(slot.builder.bytes(), slot.builder.count(), &mut refused);
                        reservations.reserve(queue, &mut state.machine, wanted);
                    }
                    state
                        .machine
                        .queue()
                        .into_iter()
                        .for_each(|queue| queue.count_refused(refused.len() as u64));
                    refused.is_empty()
                });
                if fits == Some(false) {
                    return None;
                }
            }
        }
        Some(reservations)
    }
}

impl Publisher {
    /// Enqueues the gathered messages, and keeps later ones out of their queues until [`Self::take_collected`].
    pub(crate) fn collect(&mut self) {
        self.flush();
        self.collected = Some(Collected::default());
    }

    /// Returns the messages since [`Self::collect`].
    pub(crate) fn take_collected(&mut self) -> Collected {
        self.flush();
        self.collected.take().unwrap_or_default()
    }

    #[cold]
    pub(super) fn set_aside(&mut self, ids: &[SlotId]) {
        for &id in ids {
            let slot = &mut self.slots[id as usize];
            if slot.builder.is_empty() {
                continue;
            }
            self.published.messages += u64::from(slot.builder.count());
            self.published.bytes += slot.builder.bytes().len() as u64;
            self.stored_bytes += (slot.builder.bytes().len() * slot.targets.len()) as u64;
            let (entries, waits) =
                (std::mem::take(&mut slot.entries), slot.waits.as_mut().map(Waits::split_off));
            let copy = Slot { waits, ..slot.again(slot.targets.clone(), slot.builder.bytes(), entries) };
            self.collected.get_or_insert_default().0.push(copy);
            slot.clear();
            self.spare_bytes -= slot.spare_bytes;
            slot.spare_bytes = slot.spare();
            self.spare_bytes += slot.spare_bytes;
        }
        if self.spare_bytes > super::SPARE_BYTES_MAX {
            self.free_buffers();
        }
    }

    /// Drops collected messages. Deduplication exchanges forget their values.
    pub(crate) fn discard(&mut self, collected: Collected) {
        let Some(vhost) = &self.compared_in else { return };
        let mut decided = Vec::new();
        for mut slot in collected.0.into_iter().filter(|slot| !slot.entries.is_empty()) {
            slot.entries.settle(vhost, |_| Fate::Refused, false, &mut Vec::new(), &mut decided);
        }
        decided.iter().for_each(|session| session.decided());
    }

    /// Runs `change` under the log's staging lock. Unless it fails, the messages then enter their queues, even full
    /// ones. A crash leaves all or none of what `group`, or the log, records of both.
    pub(crate) fn enqueue_with<T, E>(
        &mut self,
        Collected(mut slots): Collected,
        group: Option<GroupId>,
        marker: Option<Marker>,
        change: impl FnOnce(&mut Effects<'static>, Option<&mut Recorder<'_>>) -> Result<T, E>,
    ) -> Result<T, E> {
        let (broker, mut enqueuer) = (self.broker.clone(), self.take_enqueuer());
        let services = broker.services();
        let must_enter = std::mem::replace(&mut enqueuer.must_enter, true);
        slots.iter_mut().for_each(|slot| slot.split(services));
        // A checkpoint with some of a session's acknowledgements only makes the others come again.
        let is_delicate = !slots.is_empty() || self.role != Role::Session;
        // A commit of transient messages must not begin to wait for the disk.
        let marker = marker.filter(|_| self.role != Role::Session || slots.iter().any(Slot::is_logged));
        let enter = |mut recorder: Option<&mut Recorder<'_>>| {
            let result = change(&mut enqueuer.effects, recorder.as_deref_mut());
            if result.is_err() {
                slots.clear();
            }
            let (compared_in, now_ms) = (self.compared_in.as_deref(), self.received_ms);
            let mut record = |mut recorder: Option<&mut Recorder<'_>>| {
                for slot in &mut slots {
                    let pressed =
                        enqueuer.enqueue(services, slot, compared_in, recorder.as_deref_mut(), now_ms);
                    self.pressed = pressed.or(self.pressed.take());
                    while let Some(mut slot) = enqueuer.missed.pop() {
                        slot.split(services);
                        enqueuer.enqueue(services, &mut slot, compared_in, recorder.as_deref_mut(), now_ms);
                    }
                }
                recorder.into_iter().for_each(|recorder| enqueuer.effects.record(recorder));
            };
            match (marker.filter(|_| result.is_ok()), recorder) {
                (Some(marker), Some(recorder)) => {
                    marker.around(services, group, recorder, |it| record(Some(it)))
                }
                (_, recorder) => record(recorder),
            }
            result
        };
        let result = match services.recorder() {
            Some(mut recorder) => {
                let before = recorder.position();
                let result = recorder.whole(group, |recorder| enter(Some(recorder)));
                let after = recorder.position();
                if is_delicate && after > before {
                    services.note_commit(after);
                }
                drop(recorder);
                broker.count_staged(before, after);
                result
            }
            None => enter(None),
        };
        enqueuer.must_enter = must_enter;
        for Slot { waits, backlog, .. } in &mut slots {
            waits.iter_mut().for_each(|waits| waits.notify(*backlog));
        }
        self.finish_hand_over(&[], enqueuer);
        result
    }
}
