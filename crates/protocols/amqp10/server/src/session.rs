//! Sessions: how they begin and end, their flow frames, and how listings show them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use posthouse_amqp10::composites::performatives::{Begin, End, Flow};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_model::limits;
use posthouse_net::events;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_vhosts::connection::channel_counts::{ChannelCounts, PublishCounts};
use posthouse_vhosts::connection::reports::{ChannelReport, SessionReport, Wanted};
use posthouse_vhosts::connection::sender::COMMITS;

use super::answers::Answers;
use super::connection::Connection;
use super::links::{At, HANDLE_MAX, Link, Links, Member};
use super::outgoing::Outgoing;
use super::timeouts::Pauses;
use super::transactions::{Shares, Transactions};

/// The highest channel. The numbers above belong to [commits](COMMITS).
pub(super) const CHANNEL_MAX: u16 = COMMITS - 2;

/// The broker's windows. Credit limits a publisher, and each grant renews the window. Java has no larger integer.
const WINDOW: u32 = i32::MAX as u32;

pub(super) struct Session {
    /// The broker has ended it, and ignores its frames until the client does so too.
    pub(super) is_ending: bool,
    pub(super) links: Links,
    /// A delivery's tag is its id plus one. The channel here is the [number](number_of).
    pub(super) deliveries: Deliveries,
    pub(super) outgoing: Outgoing,
    /// The id of the client's next transfer frame.
    pub(super) next_incoming_id: u32,
    pub(super) answers: Answers,
    pub(super) published: PublishCounts,
    pub(super) shares: Shares,
    pub(super) pauses: Pauses,
}

/// The sessions of a connection, by channel. The broker answers on the channel that the client has chosen.
#[derive(Default)]
pub(super) struct Sessions(Vec<Option<Box<Session>>>);

/// The number that a session has as a channel in listings and in the broker, where numbers begin with 1.
pub(super) fn number_of(channel: u16) -> u16 {
    channel + 1
}

impl Sessions {
    /// The session on a channel, unless it is ending.
    #[inline]
    pub(super) fn get(&mut self, channel: u16) -> Option<&mut Session> {
        self.0.get_mut(usize::from(channel))?.as_deref_mut().filter(|session| !session.is_ending)
    }

    /// The sessions on these channels, all at once.
    pub(super) fn several(&mut self, channels: &BTreeSet<u16>) -> impl Iterator<Item = &mut Session> {
        let (mut rest, mut next) = (self.0.iter_mut(), 0);
        channels.iter().filter_map(move |&channel| {
            let skipped = channel - std::mem::replace(&mut next, channel + 1);
            rest.nth(skipped.into())?.as_deref_mut()
        })
    }

    /// The link at a place.
    #[inline]
    pub(super) fn link(&mut self, at: At) -> Option<&mut Link> {
        self.get(at.channel)?.links.get(at.handle)
    }

    /// Every channel that may have a session.
    pub(super) fn channels(&self) -> std::ops::Range<u16> {
        0..self.0.len() as u16
    }

    fn is_taken(&self, channel: u16) -> bool {
        self.0.get(usize::from(channel)).is_some_and(Option::is_some)
    }
}

impl Session {
    /// A flow frame without the fields of a link.
    pub(super) fn flow(&self) -> Flow {
        Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: WINDOW,
            next_outgoing_id: self.outgoing.next_id(),
            outgoing_window: WINDOW,
            ..Flow::default()
        }
    }

    /// A flow frame for a link.
    pub(super) fn flow_of(&self, handle: u32, delivery_count: u32, credit: u32) -> Flow {
        Flow {
            handle: Some(handle),
            delivery_count: Some(delivery_count),
            link_credit: Some(credit),
            ..self.flow()
        }
    }

    fn report(&self, transactions: &Transactions, wanted: Option<&Wanted>) -> ChannelReport {
        let declared = || transactions.declared_on(self.deliveries.channel - 1);
        let open = || declared().map(|(_, open)| &open.transaction).chain(self.shares.iter());
        let settled = || open().flat_map(|transaction| transaction.settled());
        ChannelReport {
            number: self.deliveries.channel,
            transactional: open().next().is_some(),
            confirm: true,
            consumers: self.deliveries.consumers() as u32,
            unacknowledged: self.deliveries.unacked.count(),
            uncommitted: open().map(|transaction| transaction.publishes()).sum(),
            acks_uncommitted: open().map(|transaction| transaction.deliveries()).sum(),
            unconfirmed: self.answers.unanswered(),
            held: wanted.map_or_else(Vec::new, |wanted| self.deliveries.held(wanted, settled())),
            counts: ChannelCounts { published: self.published, delivered: self.deliveries.counts },
            ..ChannelReport::default()
        }
    }
}

impl Connection {
    pub(super) fn on_begin(&mut self, channel: u16, begin: &Begin) {
        let max = self.terms.channel_max;
        if channel > max {
            let why = format!("expected a channel of at most {max}, got {channel}");
            return self.fail(Fault::new(condition::FRAMING_ERROR, why));
        }
        if self.sessions.is_taken(channel) || begin.remote_channel.is_some() {
            let why = format!("expected a new session on a free channel, got channel {channel}");
            return self.fail(Fault::new(condition::ILLEGAL_STATE, why));
        }
        let (begin, user) = (begin.clone(), self.client.identity.user.clone());
        self.after(self.client.broker.claim_channel(&user), move |this, claimed| {
            if let Err(error) = this.client.broker.check_channel_limit() {
                return this.fail(Fault::limit(error.to_string()));
            }
            let limits = this.client.broker.authorities().user_limits(&user).unwrap_or_default();
            let max = limits::bound(limits.max_channels);
            if claimed.is_ok() && this.place.add_channel(max) {
                return this.add_session(channel, &begin);
            }
            let max = max.unwrap_or_default();
            this.fail(Fault::limit(format!(
                "user '{user}' has reached the limit of {max} sessions and channels"
            )));
        });
    }

    fn add_session(&mut self, channel: u16, begin: &Begin) {
        let (sessions, index) = (&mut self.sessions.0, usize::from(channel));
        sessions.resize_with(sessions.len().max(index + 1), || None);
        sessions[index] = Some(Box::new(Session {
            is_ending: false,
            links: Links::default(),
            deliveries: Deliveries::new(number_of(channel)),
            outgoing: Outgoing::new(channel, begin.incoming_window, self.terms.frame_max_out),
            next_incoming_id: begin.next_outgoing_id,
            answers: Answers::default(),
            published: PublishCounts::default(),
            shares: Shares::default(),
            pauses: Pauses::default(),
        }));
        self.client.info.channels.fetch_add(1, Relaxed);
        events::channel_created(&self.client, number_of(channel));
        let (remote_channel, handle_max) = (Some(channel), Some(HANDLE_MAX));
        let (incoming_window, outgoing_window) = (WINDOW, WINDOW);
        self.send(
            channel,
            &Begin { remote_channel, next_outgoing_id: 0, incoming_window, outgoing_window, handle_max },
        );
    }

    pub(super) fn on_end(&mut self, channel: u16, end: &End<'_>) {
        if !self.sessions.is_taken(channel) {
            return self.on_stray_frame(channel);
        }
        if end.error.is_none() {
            self.note_orderly_end(channel);
        }
        let is_answer = self.sessions.get(channel).is_none();
        self.freeing_names(|this| this.release_session(channel));
        self.sessions.0[usize::from(channel)] = None;
        self.place.remove_channel();
        self.client.info.channels.fetch_sub(1, Relaxed);
        if !is_answer {
            self.when_handled(move |this| this.send(channel, &End::default()));
        }
    }

    /// Handles a frame on a channel without a live session.
    #[cold]
    pub(super) fn on_stray_frame(&mut self, channel: u16) {
        if !self.sessions.is_taken(channel) {
            self.fail(Fault::new(
                condition::ILLEGAL_STATE,
                format!("there is no session on channel {channel}"),
            ));
        }
    }

    /// Ends a session with an error.
    #[cold]
    pub(super) fn fail_session(&mut self, channel: u16, fault: &Fault) {
        self.flush();
        self.freeing_names(|this| this.release_session(channel));
        events::channel_failed(&self.client.info, &fault.to_string());
        self.send(channel, &End { error: Some(fault.error()) });
    }

    /// Detaches all links of a session, which requeues their deliveries and rolls back its own transactions.
    pub(super) fn release_session(&mut self, channel: u16) {
        let Some(session) = self.sessions.get(channel) else { return };
        session.links.handles().for_each(|handle| drop(self.release_link(At { channel, handle })));
        let Some(session) = self.sessions.get(channel) else { return };
        (session.is_ending, session.answers) = (true, Answers::default());
        session.outgoing.discard();
        self.transactions.inherit(channel, std::mem::take(&mut session.shares));
        self.answering.retain(|other| *other != channel);
        events::channel_closed(&self.client, number_of(channel));
    }

    pub(super) fn on_flow(&mut self, channel: u16, flow: &Flow) {
        let Some(session) = self.sessions.get(channel) else { return self.on_stray_frame(channel) };
        let was_stalled = session.outgoing.room() == 0;
        session.outgoing.set_window(&mut self.out, flow.next_incoming_id.unwrap_or(0), flow.incoming_window);
        if was_stalled && session.outgoing.room() > 0 {
            self.consuming.schedule_all_consumers(&session.deliveries);
        }
        let answer = match flow.handle.map(|handle| (handle, session.links.get(handle))) {
            None => session.flow(),
            Some((handle, None)) => return self.on_stray_handle(At { channel, handle }),
            Some((_, Some(Link::Detached))) => return,
            Some((handle, Some(Link::Inbound(link)))) => {
                let (count, credit) = link.credit.state();
                session.flow_of(handle, count, credit)
            }
            Some((handle, Some(Link::Replies(link)))) => {
                link.credit.update(flow);
                return self.send_replies(At { channel, handle });
            }
            Some((_, Some(Link::Outbound(link)))) => {
                link.credit.update(flow);
                for &Member { slot, .. } in &link.members {
                    match flow.drain.0 {
                        true => self.consuming.seek_end(&self.client, slot),
                        false => self.consuming.forget_end(slot),
                    }
                    self.consuming.schedule_consumer(slot);
                }
                return;
            }
        };
        if flow.echo.0 {
            self.send(channel, &answer);
        }
    }

    /// Reports the sessions and consumers, and which of the `wanted` messages they hold.
    pub(super) fn report(&self, wanted: Option<&Wanted>) -> SessionReport {
        let open = self.sessions.0.iter().flatten().filter(|session| !session.is_ending);
        SessionReport {
            info: Arc::clone(&self.client.info),
            channels: open.map(|session| session.report(&self.transactions, wanted)).collect(),
            consumers: self.consuming.consumers().map(|consumer| consumer.report()).collect(),
        }
    }
}
