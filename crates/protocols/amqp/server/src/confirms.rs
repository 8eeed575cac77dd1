//! Publisher confirms: `basic.ack` and `basic.nack` to publishers.

use std::sync::atomic::Ordering::Relaxed;

use posthouse_amqp::messages::publish::write_confirm;
use posthouse_amqp::method::Method;
use posthouse_node::publish::confirms::Answer;
use posthouse_node::publish::publishing::Answers;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::sender::{Origin, Sender};
use posthouse_vhosts::vhost::activity::Counted;

use super::channel;
use super::session::Session;

impl Session {
    /// Confirms the publishes since the last call where possible, and records the positions that the rest wait for.
    pub(crate) fn note_confirms(&mut self) {
        let Answers { refused, needs } = self.publishing.take_answers(&self.client);
        self.send_nacks(refused);
        let Some(needs) = needs.filter(|_| !self.confirming.is_empty()) else { return };
        let mut publishes = 0;
        for &number in &self.confirming {
            let channel = channel::find(&mut self.channels, number);
            if let Some(confirms) = channel.and_then(|channel| channel.confirms.as_mut()) {
                publishes += confirms.note_batch(needs);
            }
        }
        self.client.count(Counted::ConfirmWanted, publishes);
        self.send_confirms();
    }

    /// Nacks publishes that a full queue refused. Without confirm mode the client is not notified.
    #[inline]
    pub(crate) fn send_nacks(&mut self, refused: Vec<Origin>) {
        if !refused.is_empty() {
            self.nack_each(refused);
        }
    }

    #[cold]
    fn nack_each(&mut self, refused: Vec<Origin>) {
        for (number, publish) in refused {
            let Some(channel) = channel::find(&mut self.channels, number) else { continue };
            if let Some(transaction) = &mut channel.transaction {
                transaction.refuse();
            }
            let confirms = channel.confirms.as_mut();
            if let Some(Answer { number: delivery_tag, multiple }) = confirms.and_then(|c| c.refuse(publish))
            {
                // As RabbitMQ does, with `requeue`, which means nothing here.
                self.send(number, &Method::BasicNack { delivery_tag, multiple, requeue: true });
            }
        }
    }

    /// Sends the confirms that are due, and asks to be woken for the rest.
    pub(crate) fn send_confirms(&mut self) {
        let (passed, refused) = self.client.passed_and_refused();
        self.send_nacks(refused);
        let mut next: Option<Positions> = None;
        let (mut index, mut confirmed, mut unconfirmed) = (0, 0, 0);
        while let Some(&number) = self.confirming.get(index) {
            let passed = self.client.passed_for(Sender::of_channel(number), passed);
            let channel = channel::find(&mut self.channels, number);
            let waits_for = channel.and_then(|channel| {
                let confirms = channel.confirms.as_mut()?;
                if let Some(Answer { number: delivery_tag, multiple }) = confirms.confirm(passed) {
                    write_confirm(&mut self.out.bytes, number, delivery_tag, multiple);
                    let count = confirms.take_count();
                    channel.published.confirm += count;
                    confirmed += count;
                }
                let needs = confirms.waits_for()?;
                unconfirmed += confirms.unconfirmed();
                Some(needs)
            });
            match waits_for {
                Some(needs) => {
                    if let Some(needs) = needs.after_answers(passed) {
                        next = Some(next.filter(|other| other.passed_by(needs)).unwrap_or(needs));
                    }
                    index += 1;
                }
                None => {
                    if let Some(channel) = self.channel(number) {
                        channel.is_confirming = false;
                    }
                    self.confirming.swap_remove(index);
                }
            }
        }
        self.client.count(Counted::Confirmed, confirmed);
        self.client.info.unconfirmed.store(unconfirmed, Relaxed);
        if let Some(needs) = next {
            self.client.wake_after(needs);
        }
    }
}
