//! Describes the connection for listings.

use std::sync::atomic::Ordering;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_queue::delivery::single_active::Activity;
use posthouse_vhosts::connection::reports::{ChannelReport, ConsumerReport, SessionReport};
use posthouse_vhosts::connection::stream_reports::{PublisherReport, StreamReport, SubscriptionReport};

use super::Session;
use super::subscriptions::{State, Subscription};

impl Session {
    pub(super) fn report(&self) -> SessionReport {
        let publishers = self.publishers.iter().map(|(&id, publisher)| PublisherReport {
            id,
            stream: publisher.watch.log().name().to_owned(),
            reference: publisher.reference.to_string(),
            counts: publisher.counts,
        });
        let subscriptions = self.subscriptions.iter().map(|(&id, subscription)| subscription.report(id));
        let channel = ChannelReport {
            confirm: true,
            consumers: self.subscriptions.len() as u32,
            unconfirmed: self.client.info.unconfirmed.load(Ordering::Relaxed),
            counts: self.counts,
            streams: StreamReport {
                publishers: publishers.collect(),
                subscriptions: subscriptions.collect(),
            },
            ..ChannelReport::default()
        };
        let consumers = self.subscriptions.iter().map(|(id, subscription)| {
            let properties = subscription.properties.iter();
            ConsumerReport {
                id: subscription.reader.id(),
                channel: channel.number,
                tag: format!("stream.subid-{id}"),
                ack_required: false,
                prefetch: 0,
                timeout_ms: None,
                arguments: FieldTable(
                    properties.map(|(name, it)| (name.clone(), FieldValue::string(it))).collect(),
                ),
            }
        });
        SessionReport {
            info: self.client.info.clone(),
            consumers: consumers.collect(),
            channels: vec![channel],
        }
    }
}

impl Subscription {
    fn report(&self, id: u8) -> SubscriptionReport {
        let end = self.watch.log().ends().map_or(self.end, |ends| ends.stable);
        let next = self.runs.front().map(|run| run.first_seq).or_else(|| self.reader.position());
        let next = next.filter(|_| !matches!(self.state, State::Waiting));
        SubscriptionReport {
            id,
            consumer: self.reader.id(),
            stream: self.watch.log().name().to_owned(),
            activity: match (&self.member, &self.state) {
                (None, _) => Activity::Up,
                (_, State::Waiting) => Activity::Waiting,
                _ => Activity::SingleActive,
            },
            credit: self.credit.available(),
            delivered: self.delivered,
            offset: self.last_delivered.unwrap_or(0),
            lag: next.map_or(0, |next| end.saturating_sub(next)),
            properties: self.properties.clone(),
        }
    }
}
