//! Connections for lanes and consumers, which fail apart from the wires that carry Raft. Within one, frames arrive in
//! order. When it is cut, each side still gets some of the frames in flight, possibly after frames of the next one.

use std::collections::{BTreeMap, VecDeque};

use super::NODES;
use super::random::Random;
use crate::link::Frame;

/// An event at one end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Event {
    /// A node with this boot number has called.
    Opened { boot: u32 },
    /// A frame.
    Frame(Frame),
    /// The connection has closed.
    Closed,
}

/// One connection: the node that called, the node that was called, and the frames in flight to each.
#[derive(Debug)]
struct Connection {
    ends: [usize; 2],
    events: [VecDeque<Event>; 2],
    is_cut: bool,
}

/// All connections, by their numbers.
#[derive(Default, Debug)]
pub(super) struct Network {
    connections: BTreeMap<usize, Connection>,
    next: usize,
}

/// One side of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct End {
    pub(super) connection: usize,
    /// 0 for the node that called, 1 for the other.
    side: usize,
}

impl Network {
    /// Connects two nodes, unless they are connected.
    pub(super) fn connect(&mut self, from: usize, boot: u32, to: usize) {
        if self.connections.values().any(|connection| connection.ends == [from, to] && !connection.is_cut) {
            return;
        }
        let events = [VecDeque::new(), VecDeque::from([Event::Opened { boot }])];
        self.connections.insert(self.next, Connection { ends: [from, to], events, is_cut: false });
        self.next += 1;
    }

    /// Sends a frame to the other side. It is lost if the connection was cut.
    pub(super) fn send(&mut self, from: End, frame: Frame) {
        if let Some(connection) = self.connections.get_mut(&from.connection)
            && !connection.is_cut
        {
            let body = [&frame.body[..], &frame.rest.concat()].concat().into();
            let frame = Frame { body, rest: Vec::new(), ..frame };
            connection.events[1 - from.side].push_back(Event::Frame(frame));
        }
    }

    /// Cuts a connection. Frames in flight are lost from a random point on.
    pub(super) fn cut(&mut self, number: usize, random: &mut Random) {
        if let Some(connection) = self.connections.get_mut(&number)
            && !std::mem::replace(&mut connection.is_cut, true)
        {
            for events in &mut connection.events {
                events.truncate(random.below(events.len() + 1));
                events.push_back(Event::Closed);
            }
        }
    }

    /// Ends all connections of a node that has died.
    pub(super) fn kill(&mut self, node: usize, random: &mut Random) {
        for number in self.numbers() {
            if self.connections[&number].ends.contains(&node) {
                self.cut(number, random);
            }
        }
        for connection in self.connections.values_mut() {
            for side in (0..2).filter(|&side| connection.ends[side] == node) {
                connection.events[side].clear();
            }
        }
    }

    /// The numbers of all connections.
    pub(super) fn numbers(&self) -> Vec<usize> {
        self.connections.keys().copied().collect()
    }

    /// The next event for a node that is awake: the node that gets it, its end, and the node at the other end.
    pub(super) fn next_event(
        &mut self,
        awake: [bool; NODES],
        random: &mut Random,
    ) -> Option<(usize, End, usize, Event)> {
        self.connections
            .retain(|_, connection| connection.events.iter().any(|e| !e.is_empty()) || !connection.is_cut);
        let waiting = self.connections.iter().flat_map(|(&connection, state)| {
            let sides = (0..2).filter(move |&side| awake[state.ends[side]] && !state.events[side].is_empty());
            sides.map(move |side| End { connection, side })
        });
        let waiting: Vec<End> = waiting.collect();
        let end = *waiting.get(random.below(waiting.len().max(1)))?;
        let connection = self.connections.get_mut(&end.connection)?;
        let event = connection.events[end.side].pop_front()?;
        Some((connection.ends[end.side], end, connection.ends[1 - end.side], event))
    }
}
