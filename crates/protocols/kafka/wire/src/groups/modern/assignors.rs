//! Chooses the member that each partition is to have.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::support::sort::ColdSort;

use super::subscriptions::Subscription;
use super::{MemberNumber, ModernGroup, stored};
use crate::groups::Step;

/// How often the uniform assignor evens out all pools at most. Once is enough if all members have the same topics.
const MAX_ROUNDS: usize = 16;

/// A way of sharing partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Evens out the members' numbers of partitions, and moves no others.
    Uniform,
    /// Gives each member a run of each topic, so that topics of one size are shared alike.
    Range,
}

impl Assignor {
    /// What clients call it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }
}

/// Topics that have the same subscribers, so that their partitions are interchangeable. Members are known by their
/// rank in the order of their names.
struct Pool {
    /// In order; at least one.
    subscribers: Vec<usize>,
    /// Each name with the target of each partition.
    topics: Vec<(String, Vec<Option<usize>>)>,
}

/// The partitions that members have in a pool, each as its index and its topic's place. The last is given away first.
type Holdings = BTreeMap<usize, Vec<(usize, usize)>>;

impl ModernGroup {
    /// Computes the targets of the group's epoch. Changes that follow each other closely share one computation.
    pub(super) fn assign_if_due(&mut self, step: &mut Step<'_>) {
        let interval = u64::from(step.settings.assignment_interval_ms());
        if self.assignment_epoch == self.epoch || self.assigned_at.is_some_and(|at| step.now < at + interval)
        {
            return;
        }
        // A static member keeps its rank when its id changes.
        let mut ranked: Vec<_> = self.members.values().collect();
        ranked.cold_sort_by_key(|it| (it.profile.instance_id.is_none(), it.profile.instance_id.clone()));
        let ranked: Vec<_> = ranked.into_iter().map(|it| (it.number, it.subscription)).collect();
        let mut pools = self.pools(&ranked);
        match self.assignor() {
            Assignor::Uniform => assign_uniformly(&mut pools, ranked.len()),
            Assignor::Range => pools.iter_mut().for_each(Pool::assign_ranges),
        }
        let targets: BTreeMap<_, _> = pools.into_iter().flat_map(|pool| pool.topics).collect();
        self.partitions.update_all(step, |topic, index, slot| {
            let rank = targets.get(topic).and_then(|targets| *targets.get(index as usize)?);
            slot.target = rank.map(|rank| ranked[rank].0);
        });
        (self.assignment_epoch, self.assigned_at) = (self.epoch, Some(step.now));
        stored::put_group(step, Some(self));
    }

    /// The subscribed topics with their present targets.
    fn pools(&self, ranked: &[(MemberNumber, Subscription)]) -> Vec<Pool> {
        let (mut ranks, mut by_list) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for (rank, (number, Subscription { named, matched })) in ranked.iter().enumerate() {
            ranks.insert(*number, rank);
            [*named, *matched].into_iter().for_each(|list| by_list.entry(list).or_default().push(rank));
        }
        let mut lists_of = BTreeMap::<_, Vec<_>>::new();
        for list in by_list.keys() {
            self.lists.get(*list).iter().for_each(|topic| lists_of.entry(topic).or_default().push(*list));
        }
        let mut topics_of = BTreeMap::<_, Vec<_>>::new();
        for (name, lists) in lists_of {
            let Some(topic) = self.partitions.0.get(name) else { continue };
            let target = |index| ranks.get(&topic.slots.get(&index)?.target?).copied();
            topics_of
                .entry(lists)
                .or_default()
                .push((name.clone(), (0..topic.shape.partitions).map(target).collect()));
        }
        let pools = topics_of.into_iter().map(|(lists, topics)| {
            let subscribers: BTreeSet<_> = lists.iter().flat_map(|list| &by_list[list]).copied().collect();
            Pool { subscribers: Vec::from_iter(subscribers), topics }
        });
        pools.collect()
    }
}

fn assign_uniformly(pools: &mut [Pool], members: usize) {
    // Partitions with few candidates come first, so that the others can make up for them.
    pools.cold_sort_by_key(|pool| pool.subscribers.len());
    let mut loads = vec![0; members];
    let mut pools: Vec<_> = pools.iter_mut().map(|pool| (pool.keep_targets(&mut loads), pool)).collect();
    pools.iter_mut().for_each(|(holdings, pool)| pool.fill(holdings, &mut loads));
    for _ in 0..MAX_ROUNDS {
        if pools.iter_mut().map(|(holdings, pool)| pool.even_out(holdings, &mut loads)).sum::<usize>() == 0 {
            break;
        }
    }
}

impl Pool {
    fn assign_ranges(&mut self) {
        for (_, targets) in &mut self.topics {
            let (each, extra) =
                (targets.len() / self.subscribers.len(), targets.len() % self.subscribers.len());
            let subscribers = self.subscribers.iter().enumerate();
            let runs =
                subscribers.flat_map(|(at, rank)| std::iter::repeat_n(*rank, each + usize::from(at < extra)));
            targets.iter_mut().zip(runs).for_each(|(target, rank)| *target = Some(rank));
        }
    }

    /// Counts the targets that are still subscribers, and drops the others.
    fn keep_targets(&mut self, loads: &mut [usize]) -> Holdings {
        let mut holdings = Holdings::new();
        for (place, (_, targets)) in self.topics.iter_mut().enumerate() {
            for (index, target) in targets.iter_mut().enumerate() {
                target.take_if(|rank| self.subscribers.binary_search(rank).is_err());
                if let Some(rank) = *target {
                    loads[rank] += 1;
                    holdings.entry(rank).or_default().push((index, place));
                }
            }
        }
        // A newcomer so gets a part of each topic, and not the whole of the last.
        holdings.values_mut().for_each(|held| held.cold_sort_by(Ord::cmp));
        holdings
    }

    /// Gives each partition without a target to the subscriber with the fewest.
    fn fill(&mut self, holdings: &mut Holdings, loads: &mut [usize]) {
        let mut takers = self.by_load(loads);
        for (place, (_, targets)) in self.topics.iter_mut().enumerate() {
            for (index, target) in targets.iter_mut().enumerate().filter(|(_, target)| target.is_none()) {
                let Some((load, rank)) = takers.pop_first() else { return };
                (*target, loads[rank]) = (Some(rank), load + 1);
                holdings.entry(rank).or_default().push((index, place));
                takers.insert((load + 1, rank));
            }
        }
    }

    /// Moves partitions from the fullest member to the emptiest while they differ by two. Returns how many.
    fn even_out(&mut self, holdings: &mut Holdings, loads: &mut [usize]) -> usize {
        let least = self.subscribers.iter().map(|rank| loads[*rank]).min().unwrap_or(0);
        let overloaded = holdings.keys().filter(|rank| loads[**rank] > least + 1);
        let mut givers: BTreeSet<_> = overloaded.map(|rank| (Reverse(loads[*rank]), *rank)).collect();
        if givers.is_empty() {
            return 0;
        }
        let (mut takers, mut moves) = (self.by_load(loads), 0);
        while let Some(((_, giver), &(_, taker))) = givers.pop_first().zip(takers.first())
            && loads[giver] > loads[taker] + 1
        {
            let Some((index, place)) = holdings.get_mut(&giver).and_then(Vec::pop) else { continue };
            self.topics[place].1[index] = Some(taker);
            holdings.entry(taker).or_default().push((index, place));
            for (rank, load) in [(giver, loads[giver] - 1), (taker, loads[taker] + 1)] {
                takers.remove(&(loads[rank], rank));
                takers.insert((load, rank));
                loads[rank] = load;
            }
            givers.insert((Reverse(loads[giver]), giver));
            moves += 1;
        }
        moves
    }

    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        self.subscribers.iter().map(|rank| (loads[*rank], *rank)).collect()
    }
}
