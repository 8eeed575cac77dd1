//! The faults of a simulated cluster. Several may last at once.

use posthouse_model::ids::QueueId;

use super::change::PADDING;
use super::cluster::Cluster;
use super::node::Node;
use super::random::Random;
use super::scheduler;
use super::wires::Way;
use super::{FOUNDERS, GROUPS, NODES, SERVING};

/// How far wall clocks step, in ticks.
const CLOCK_STEP: usize = 300;

pub(super) struct Faults {
    /// One tick in so many has a fault.
    calm: usize,
    pub(super) count: u64,
    /// The faults that last, and when each ends.
    lasting: Vec<(i64, Lasting)>,
    /// Whether a node has lost data. A second one could take a majority with it.
    has_lost_data: bool,
    /// Whether replicas find damaged segments instead, any number of them.
    has_bad_segments: bool,
}

enum Lasting {
    Down(usize),
    Paused(usize),
    Stalled(usize),
    Drained(usize),
    Cut(Vec<Way>),
}

impl Faults {
    pub(super) fn new(seed: u64, random: &mut Random) -> Self {
        let (calm, has_bad_segments) = ([8, 20, 50][random.below(3)], seed.is_multiple_of(5));
        Self { calm, count: 0, lasting: Vec::new(), has_lost_data: false, has_bad_segments }
    }
}

impl Cluster {
    /// Ends the faults whose time has come, and perhaps begins one.
    pub(super) fn fail_or_repair(&mut self) {
        self.repair_until(self.time);
        if !self.random.once_in(self.faults.calm) {
            return;
        }
        self.faults.count += 1;
        let (node, group) = (self.choose_node(), GROUPS[self.random.below(GROUPS.len())]);
        match self.random.below(32) {
            0 => self.crash(node, false),
            1..=2 => self.crash(node, true),
            3 if self.random.once_in(2) => (0..NODES).for_each(|node| self.crash(node, true)),
            4 => self.pause(node),
            5 => {
                self.nodes[node].is_stalled = true;
                self.last(Lasting::Stalled(node));
            }
            6..=8 => self.cut(node),
            9..=11 => self.wires.reset(&mut self.random),
            12..=16 => self.transfer(group),
            17 => {
                self.set_drained(node, true);
                self.last(Lasting::Drained(node));
            }
            18 if self.faults.has_bad_segments => self.find_bad_segment(node, group),
            18..=19 if self.is_placed => self.move_replica(group),
            18 => self.lose_data(node),
            19 if self.random.once_in(2) => {
                self.members.values_mut().for_each(|nodes| *nodes = (0..NODES).collect())
            }
            20..=21 => self.nodes[node].clock = self.random.below(2 * CLOCK_STEP) as i64 - CLOCK_STEP as i64,
            22..=26 => {
                let numbers = self.network.numbers();
                if let Some(&number) = numbers.get(self.random.below(numbers.len().max(1))) {
                    self.network.cut(number, &mut self.random);
                }
            }
            _ => self.disturb_leader(node),
        }
    }

    /// Half of the faults hit the leader that clients use.
    fn choose_node(&mut self) -> usize {
        let leader = self.leader_of(SERVING).filter(|_| self.random.once_in(2));
        leader.unwrap_or_else(|| self.random.below(NODES))
    }

    /// A node that believes that it leads a group.
    pub(super) fn leader_of(&self, group: u16) -> Option<usize> {
        self.nodes.iter().position(|node| {
            let replicas = node.awake().and_then(|process| process.replicas.get());
            replicas.and_then(|replicas| replicas.leader(group)) == Some(node.id)
        })
    }

    /// Lets a fault last for a moment, for an election, or for longer than links bear silence.
    fn last(&mut self, fault: Lasting) {
        let ticks = [10, 10, 100, 200, 200, 700][self.random.below(6)];
        self.faults.lasting.push((self.time + self.random.below(ticks) as i64, fault));
    }

    pub(super) fn repair_all(&mut self) {
        self.repair_until(i64::MAX);
    }

    fn repair_until(&mut self, time: i64) {
        let ended: Vec<_> = self.faults.lasting.extract_if(.., |(until, _)| *until <= time).collect();
        for (_, fault) in ended {
            match fault {
                Lasting::Down(node) => self.start_node(node),
                Lasting::Paused(node) => {
                    self.nodes[node].is_paused = false;
                    self.nodes[node].process.iter().for_each(|process| scheduler::resume(process.owner));
                }
                Lasting::Stalled(node) => self.nodes[node].is_stalled = false,
                Lasting::Drained(node) => self.set_drained(node, false),
                Lasting::Cut(_) => self.apply_cuts(),
            }
        }
    }

    fn crash(&mut self, node: usize, loses_power: bool) {
        self.kill(node);
        if loses_power {
            self.nodes[node].disk = self.nodes[node].disk.crash();
        }
        self.last(Lasting::Down(node));
    }

    fn pause(&mut self, node: usize) {
        if let Some(process) = &self.nodes[node].process {
            scheduler::pause(process.owner);
            self.nodes[node].is_paused = true;
            self.last(Lasting::Paused(node));
        }
    }

    fn set_drained(&self, node: usize, is_drained: bool) {
        if let Some(replicas) = self.nodes[node].process.as_ref().and_then(|process| process.replicas.get()) {
            replicas.set_drained(is_drained);
        }
    }

    /// Cuts a node from one other or from all, in one direction or both.
    fn cut(&mut self, node: usize) {
        let others =
            if self.random.once_in(3) { vec![self.random.below(NODES)] } else { (0..NODES).collect() };
        let directions = [0..1, 1..2, 0..2][self.random.below(3)].clone();
        let ways =
            others.into_iter().flat_map(|other| [(node, other), (other, node)][directions.clone()].to_vec());
        self.last(Lasting::Cut(ways.collect()));
        self.apply_cuts();
    }

    fn apply_cuts(&self) {
        let ways = self.faults.lasting.iter().flat_map(|(_, fault)| match fault {
            Lasting::Cut(ways) => &ways[..],
            _ => &[],
        });
        self.wires.cut_only(ways.copied().collect());
    }

    /// Asks a leader to hand over to any member, whatever its state.
    fn transfer(&mut self, group: u16) {
        let members = &self.members[&group];
        let to = self.nodes[members[self.random.below(members.len())]].id;
        if let Some(process) = self.leader_of(group).and_then(|leader| self.nodes[leader].awake()) {
            let replicas = process.replicas.clone();
            scheduler::spawn(process.owner, async move {
                replicas.get().unwrap().begin_transfer(group, to).await
            });
        }
    }

    /// Places a replica on the node that has none of the group. Nodes hear of it one by one.
    fn move_replica(&mut self, group: u16) {
        let members = self.members.get_mut(&group).unwrap();
        let new = (0..NODES).find(|node| !members.contains(node)).unwrap();
        members[self.random.below(FOUNDERS.len())] = new;
    }

    fn find_bad_segment(&self, node: usize, group: u16) {
        let replicas = self.nodes[node].awake().and_then(|process| process.replicas.get());
        if let Some(replicas) = replicas.filter(|_| self.members[&group].contains(&node)) {
            replicas.replace(group);
        }
    }

    /// Replaces a node's disk by an empty one, or changes a bit in its log.
    fn lose_data(&mut self, at: usize) {
        if self.nodes[at].process.is_none() || std::mem::replace(&mut self.faults.has_lost_data, true) {
            return;
        }
        if self.random.once_in(2) {
            self.damage_log(at);
        } else {
            self.kill(at);
            let Node { id, boot, .. } = self.nodes[at];
            self.nodes[at] = Node { boot, ..Node::new(id + NODES as u64, self.random.next()) };
        }
        self.crash(at, true);
    }

    fn damage_log(&mut self, node: usize) {
        let Node { disk, process: Some(process), .. } = &self.nodes[node] else { return };
        // Damage in the last write cannot be told from a write that the crash has torn.
        for _ in 0..2 {
            process.wal().stage().queue_deleted(QueueId(u64::MAX));
            process.wal().sync().unwrap();
        }
        let files = disk.contents().into_iter().filter(|(path, _)| path.starts_with("/data/wal"));
        let mut places = Vec::new();
        for (path, bytes) in files {
            let padded = bytes.chunks(64).enumerate().filter(|(_, run)| *run == [PADDING; 64]);
            places.extend(padded.map(|(at, _)| (path.clone(), 64 * at as u64)));
        }
        if let Some((path, at)) = places.get(self.random.below(places.len().max(1))) {
            disk.corrupt(path, *at, 1);
        }
    }

    /// Lets a leader throttle publishers, or lose its patience with a node.
    fn disturb_leader(&mut self, node: usize) {
        let Some(process) = self.nodes[node].awake() else { return };
        let mut replica = process.state.replica(SERVING);
        match self.random.below(3) {
            1 if !self.delivered.is_patient => replica.open_queues(),
            2 if !self.delivered.is_patient => replica.lose(self.random.below(NODES)),
            _ => replica.change_pressure(&mut self.random),
        }
    }
}
