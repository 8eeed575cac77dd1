//! The sides of a run on several logs, which are streams or the partitions of a topic. Connection `i` has log `i`
//! modulo their number, and each consumer reads all of its log.

use std::thread::Scope;

use anyhow::Result;

use crate::consuming::{Consumes, Consuming, Seen};
use crate::load::{Load, Sides};
use crate::phases::Handles;
use crate::publishing::{Prepared, Published, Publishes, Publishing};
use crate::results::tally::{Verdict, judge};
use crate::window::Window;

/// A run in which every message is confirmed.
pub(crate) struct Logs<'a, C, P, M> {
    pub(crate) load: Load<'a>,
    pub(crate) count: usize,
    /// The most unconfirmed messages of a producer.
    pub(crate) window: u32,
    /// See [`Sides::is_backlog`].
    pub(crate) is_backlog: bool,
    /// Connects a consumer to a log.
    pub(crate) consumer: &'a dyn Fn(usize) -> Result<C>,
    /// Connects the producer with this number to a log, and prepares its messages.
    pub(crate) producer: &'a dyn Fn(u16, usize) -> Result<(P, M)>,
}

impl<C, P, M> Logs<'_, C, P, M> {
    fn reads(&self, consumer: usize, producer: usize) -> bool {
        consumer % self.count == producer % self.count
    }
}

impl<C: Consumes + Send, P: Publishes + Send, M: Prepared + Send> Sides for Logs<'_, C, P, M> {
    fn spawn_consumers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>> {
        let connect =
            |number| Consuming::new((self.consumer)(number % self.count)?, self.load.consuming(number));
        let all = (0..self.load.consumers()).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Consuming::finish))
    }

    fn spawn_publishers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>> {
        let connect = |number| {
            let (producer, messages) = (self.producer)(number as u16, number % self.count)?;
            let task = self.load.publishing(number, Some(Window::new(self.window)), None);
            Publishing::new(producer, messages, task)
        };
        let all = (0..self.load.publishers()).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Publishing::finish))
    }

    fn readers_of(&self, producer: usize) -> u64 {
        (0..self.load.consumers()).filter(|consumer| self.reads(*consumer, producer)).count() as u64
    }

    fn confirms(&self) -> bool {
        true
    }

    fn is_backlog(&self) -> bool {
        self.is_backlog
    }

    fn verdict(&self, published: &[Published], seen: &[Seen]) -> Verdict {
        let mut total = Verdict::default();
        for (consumer, seen) in seen.iter().enumerate() {
            for (producer, of) in published.iter().enumerate() {
                let sent = if self.reads(consumer, producer) { of.sent } else { 0 };
                total.add(judge(&[&seen.streams[producer]], Some((sent, 0))));
            }
        }
        total
    }
}
