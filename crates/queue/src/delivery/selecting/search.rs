//! What one selector has seen of a queue, and who waits for its messages.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use posthouse_model::args::selection::{Mode, Selection};
use posthouse_model::ids::{Seq, backlog_of, first_of_backlog};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::text::selector::Selector;

use crate::chunks::ranges::SeqRanges;
use crate::delivery::consumers::{ConsumerId, Standing};
use crate::delivery::groups::{Groups, Team};
use crate::delivery::run::Round;

/// So many ranges to look at again are kept without checking whether their messages are still ready.
const UNCHECKED_RANGES: usize = if cfg!(test) { 2 } else { 256 };

/// The searches of a queue.
#[derive(Debug, Default)]
pub(crate) struct Searches {
    /// By the consumer that began each, which may have left.
    pub(super) all: BTreeMap<ConsumerId, Search>,
    pub(super) members: BTreeMap<ConsumerId, Member>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) search: ConsumerId,
    pub(super) standing: Standing,
}

impl Searches {
    /// Returns the bytes of memory that grow with their work.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.all.values().map(Search::memory_bytes).sum()
    }

    /// Returns the team of any consumer.
    pub(crate) fn team_of(&self, id: ConsumerId) -> Team {
        self.members.get(&id).map(|member| member.search)
    }

    /// Returns the consumers of a search that have credit.
    pub(super) fn active_in(&self, team: Team) -> impl Iterator<Item = ConsumerId> {
        let active = self.members.iter().filter(|(_, member)| member.standing != Standing::Blocked);
        active.filter(move |(_, member)| Some(member.search) == team).map(|(&id, _)| id)
    }

    /// Changes a consumer's standing, and returns its search. Parking puts it last in line.
    pub(super) fn set(&mut self, id: ConsumerId, standing: Standing) -> Option<&mut Search> {
        let member = self.members.get_mut(&id)?;
        let search = self.all.get_mut(&member.search)?;
        search.reader.take_if(|reader| *reader == id);
        match (std::mem::replace(&mut member.standing, standing), standing) {
            (Standing::Parked, Standing::Parked) => {}
            (Standing::Parked, _) => search.parked.retain(|&other| other != id),
            (_, Standing::Parked) => search.parked.push_back(id),
            _ => {}
        }
        Some(search)
    }
}

#[derive(Debug)]
pub(super) struct Search {
    pub(super) selector: Option<Selector>,
    pub(super) mode: Mode,
    /// By the numbers of the backlogs.
    pub(super) places: BTreeMap<u8, Place>,
    /// The chunk that must be read before it can go on.
    pub(super) wanted: Option<Seq>,
    /// With message groups, the consumer that has asked for a chunk, and has the next turn. Two that replace each
    /// other's page for their own groups would otherwise never get a message.
    pub(super) reader: Option<ConsumerId>,
    /// How many consumers it has.
    pub(super) members: usize,
    /// Those with credit that have found nothing, in the order in which they are woken.
    pub(super) parked: VecDeque<ConsumerId>,
    /// Those that wait for the wanted chunk.
    pub(super) waiting: Vec<ConsumerId>,
    pub(super) round: Round,
}

/// How far a search is in one backlog.
#[derive(Debug, Default)]
pub(super) struct Place {
    /// The first message that it has not seen.
    pub(super) next: Seq,
    /// Messages before that one which have become ready since.
    again: SeqRanges,
    /// How many ranges of them were left by the last check.
    checked: usize,
    /// A chunk that was read for it, by its first number.
    pub(super) page: Option<(Seq, Arc<Chunk>)>,
    /// Where it stopped in the backlog's open tail.
    pub(super) in_tail: Option<TailPlace>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct TailPlace {
    /// The number of the tail's first message, which identifies the tail.
    pub(super) tail_first: Seq,
    /// The offset of the message [`Place::next`].
    pub(super) offset: usize,
}

impl Search {
    pub(super) fn new(Selection { selector, mode, .. }: Selection) -> Self {
        let (places, parked, waiting, round) = Default::default();
        Self { selector, mode, places, wanted: None, reader: None, members: 0, parked, waiting, round }
    }

    pub(super) fn browses(&self) -> bool {
        self.mode == Mode::Browse
    }

    /// Whether the consumers of both can have one search.
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        !self.browses() && self.mode == other.mode && self.selector == other.selector
    }

    pub(super) fn place(&mut self, backlog: u8) -> &mut Place {
        Place::among(&mut self.places, backlog)
    }

    /// Whether it has yet to look at messages of the backlog whose numbers end before `end`.
    pub(super) fn is_behind(&self, end: Seq) -> bool {
        self.places.get(&backlog_of(end)).is_none_or(|place| place.unseen(end).is_some())
    }

    /// Ends the wait for a chunk.
    pub(super) fn receive(&mut self, first_seq: Seq, chunk: Option<Arc<Chunk>>) {
        self.wanted = None;
        self.place(backlog_of(first_seq)).page = chunk.map(|chunk| (first_seq, chunk));
    }

    /// Notes that `first..=last` of a backlog have become ready. `any_ready` checks another range of that backlog.
    pub(super) fn look_again(&mut self, first: Seq, last: Seq, any_ready: impl Fn(Seq, Seq) -> bool) {
        let browses = self.browses();
        let place = self.places.get_mut(&backlog_of(first));
        let Some(place) = place.filter(|place| !browses && first < place.next) else { return };
        if place.again.ranges() >= UNCHECKED_RANGES.max(2 * place.checked) {
            // While its consumers have no credit, others may requeue and then settle any number of messages.
            for (first, last) in std::mem::take(&mut place.again).iter() {
                if any_ready(first, last) {
                    place.again.insert(first, last);
                }
            }
            place.checked = place.again.ranges();
        }
        let last = last.min(place.next - 1);
        place.again.take_within(first, last);
        place.again.insert(first, last);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let page_bytes = |place: &Place| place.page.as_ref().map_or(0, |(_, chunk)| chunk.memory_bytes());
        self.places.values().map(|place| place.again.memory_bytes() + page_bytes(place)).sum()
    }
}

impl Place {
    /// Returns the place in a backlog, at first its beginning.
    pub(super) fn among(places: &mut BTreeMap<u8, Self>, backlog: u8) -> &mut Self {
        places.entry(backlog).or_insert_with(|| Self { next: first_of_backlog(backlog), ..Self::default() })
    }

    /// Returns the first messages to look at in a backlog whose numbers end before `end`.
    pub(super) fn unseen(&self, end: Seq) -> Option<(Seq, Seq)> {
        self.again.first().or_else(|| (self.next < end).then(|| (self.next, end - 1)))
    }

    /// [Recalls](Groups::recall) up to `most` messages, unless it can look at others again. Returns false if it has
    /// tried in vain.
    pub(super) fn recall(&mut self, groups: &mut Groups, team: Team, most: u32) -> bool {
        if !self.again.is_empty() && !groups.stalls(team) {
            return true;
        }
        let recalled = groups.recall(backlog_of(self.next), most);
        recalled.iter().for_each(|&seq| self.again.insert(seq, seq));
        !recalled.is_empty()
    }

    /// Records that it has seen the [unseen](Self::unseen) messages up to `last`.
    pub(super) fn advance(&mut self, last: Seq) {
        self.again.take_within(0, last);
        if last >= self.next {
            (self.next, self.in_tail) = (last + 1, None);
        }
    }
}
