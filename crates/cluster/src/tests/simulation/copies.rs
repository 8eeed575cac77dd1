//! Snapshots of the simulated queues, in parts of a few notes. An outline names each message by the note that would
//! remove it, and so does a receiver that asks for one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Weak;

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};

use super::change::{self, Fact};
use super::process::State;
use crate::copying::{self, Incoming, Need, Outgoing, Reuse};
use crate::log::entry::EntryId;

/// One of so many offers finds the disk full.
const REFUSED_ONCE_IN: u64 = 7;

fn number_of(fact: &Fact) -> Option<(QueueId, Seq)> {
    match *fact {
        Fact::Entered(queue, seq, ..) | Fact::Removed(queue, seq) => Some((queue, seq)),
        _ => None,
    }
}

fn name((queue, seq): (QueueId, Seq)) -> Fact {
    Fact::Removed(queue, seq)
}

fn next_part(group: u16, facts: &mut Vec<Fact>, most: usize) -> Option<Vec<Bytes>> {
    let part: Vec<Fact> = facts.drain(..facts.len().min(most)).collect();
    (!part.is_empty()).then(|| vec![change::encode(group, &part)])
}

pub(super) struct Sent {
    group: u16,
    outline: Vec<Fact>,
    messages: Vec<Fact>,
}

impl Sent {
    pub(super) fn new(group: u16, mut facts: Vec<Fact>) -> Self {
        let outline = facts.iter().map(|fact| number_of(fact).map_or_else(|| fact.clone(), name)).collect();
        facts.retain(|fact| number_of(fact).is_some());
        Self { group, outline, messages: facts }
    }
}

impl Outgoing for Sent {
    fn outline(&mut self) -> Option<Vec<Bytes>> {
        next_part(self.group, &mut self.outline, 32)
    }

    fn limit_to(&mut self, lacking: Bytes) -> io::Result<()> {
        let lacking = if lacking.is_empty() { Vec::new() } else { change::decode(&lacking) };
        let lacking: BTreeSet<_> = lacking.iter().map(number_of).collect();
        self.messages.retain(|message| lacking.contains(&number_of(message)));
        Ok(())
    }

    fn next(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        Ok(next_part(self.group, &mut self.messages, 2))
    }
}

pub(super) struct Received {
    to: Weak<State>,
    group: u16,
    outline: Vec<Fact>,
    messages: BTreeMap<(QueueId, Seq), Fact>,
}

impl Received {
    pub(super) fn new(to: Weak<State>, group: u16) -> Self {
        Self { to, group, outline: Vec::new(), messages: BTreeMap::new() }
    }

    fn lacking(&self) -> Vec<Fact> {
        let numbers = self.outline.iter().filter_map(number_of);
        numbers.filter(|number| !self.messages.contains_key(number)).map(name).collect()
    }
}

impl Incoming for Received {
    fn take(&mut self, part: Bytes) -> io::Result<()> {
        for fact in change::decode(&part) {
            match fact {
                Fact::Entered(queue, seq, ..) => {
                    assert_eq!(self.messages.insert((queue, seq), fact), None, "a message is sent again");
                }
                _ => self.outline.push(fact),
            }
        }
        Ok(())
    }

    fn restart(&mut self) {
        self.outline.clear();
    }

    fn compare(&mut self, reuse: Reuse) -> io::Result<Need> {
        assert!(matches!(self.outline.last(), Some(Fact::Entry { .. })), "the outline's end is missing");
        let state = self.to.upgrade().unwrap();
        self.messages.retain(|_, _| reuse.interrupted);
        let own = state.replica(self.group).facts().into_iter().filter(|_| reuse.own);
        self.messages.extend(own.filter_map(|fact| Some((number_of(&fact)?, fact))));
        let (lacking, mut history) = (self.lacking(), state.histories[&self.group].lock());
        history.offers += 1;
        if (history.offers + history.len()).is_multiple_of(REFUSED_ONCE_IN) {
            return Ok(Need::Space(1));
        }
        history.reused += (self.outline.iter().filter_map(number_of).count() - lacking.len()) as u64;
        Ok(Need::Messages(change::encode(self.group, &lacking)))
    }

    fn lacking_bytes(&self) -> u64 {
        self.lacking().len() as u64
    }

    fn install(self: Box<Self>, last: EntryId) -> io::Result<()> {
        let state = self.to.upgrade().unwrap();
        let filled = |fact| number_of(fact).map_or(fact, |number| &self.messages[&number]).clone();
        let facts: Vec<Fact> = self.outline.iter().map(filled).collect();
        state.histories[&self.group].lock().note_copy(&facts);
        state.replace(self.group, facts, [copying::to_note(self.group, last)]);
        Ok(())
    }
}
