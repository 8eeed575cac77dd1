//! Clients of both protocols that join, leave, restart in the other protocol, change their topics, are slow to give up
//! partitions and lose answers. Meanwhile topics change, and the coordinator fails over.
//!
//! The judge is what the clients believe: no two members ever read the same partition, and when the faults end each
//! subscribed partition is read.

use super::tests::{SESSION_MS, Scene, bare, classic, joining};
use super::*;
use crate::Uuid;
use crate::groups::consumer::{self, ConsumerSubscription};
use crate::groups::{Effects, Grant, Join, SyncRequest, Ticket};
use crate::table::testing::{Dice, seeds};

const SUBSCRIPTIONS: [&str; 4] = ["t", "tu", "tu", "uv"];

type Readings = BTreeSet<(char, i32)>;

#[derive(Debug, Default)]
struct Client {
    instance_id: Option<String>,
    id: String,
    epoch: i32,
    topics: &'static str,
    is_classic: bool,
    /// It takes new partitions at once, and gives up others only some time later.
    reads: Readings,
    assigned: Readings,
    topic_ids: BTreeMap<char, Uuid>,
    /// What it has last reported; none if its next heartbeat has all fields.
    reported: Option<Vec<(Uuid, Vec<i32>)>>,
    next: Next,
    waits_for: Option<Ticket>,
}

/// The next request of a classic client.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Join,
    Sync(Grant),
    Heartbeat,
}

impl Client {
    fn caller(&self) -> Caller<'_> {
        Caller { generation: self.epoch, member_id: &self.id, instance_id: self.instance_id.as_deref() }
    }

    fn take(&mut self, assigned: Readings) {
        self.reads.extend(&assigned);
        self.assigned = assigned;
    }

    fn give_up(&mut self) {
        if self.reads != self.assigned && self.waits_for.is_none() {
            (self.reads, self.next) = (self.assigned.clone(), Next::Join);
        }
    }

    fn lose_all(&mut self) {
        (self.reads, self.assigned, self.epoch, self.reported) = Default::default();
    }

    fn beat(&mut self, scene: &mut Scene, loses_answer: bool) {
        let owned: Vec<_> = self.reads.iter().map(|(topic, at)| (self.topic_ids[topic], vec![*at])).collect();
        let reported = self.reported.replace(owned.clone());
        let request = Heartbeat {
            epoch: self.epoch,
            instance_id: self.instance_id.as_deref(),
            assignor: self.id.ends_with('7').then_some("range"),
            owned: (reported != self.reported).then_some(owned),
            ..if reported.is_some() { bare(&self.id, 0) } else { joining(&self.id, self.topics) }
        };
        request.check().unwrap();
        match scene.groups.modern_heartbeat("g", &request, &scene.catalog, scene.now) {
            _ if loses_answer => self.reported = None,
            Ok(HeartbeatAnswer { epoch, assignment, .. }) => {
                self.epoch = epoch;
                let Some(all) = assignment else { return };
                self.topic_ids.extend(all.iter().map(|(id, _)| (char::from(id[0]), *id)));
                self.take(all.iter().flat_map(|(id, of)| of.iter().map(|at| (id[0].into(), *at))).collect());
            }
            Err(_) => self.lose_all(),
        }
    }

    fn send_classic(&mut self, Scene { groups, catalog, now, .. }: &mut Scene, ticket: Ticket) {
        match &self.next {
            Next::Join => {
                let mut join = classic(&ticket.to_string(), self.topics, &self.reads);
                // With the same offers, a static member's restart would cancel the round that its predecessor owed.
                join.protocols.extend(
                    self.id.is_empty().then(|| Protocol { name: ticket.to_string(), metadata: vec![] }),
                );
                let (member_id, instance_id) = (self.id.clone(), self.instance_id.clone());
                groups.join("g", Join { member_id, instance_id, ..join }, ticket, *now);
            }
            Next::Sync(grant) => {
                let shares = assign_cooperatively(grant, catalog);
                let assignments =
                    grant.members.iter().zip(&shares).map(|(to, it)| (&*to.member_id, &**it)).collect();
                let sync =
                    SyncRequest { caller: self.caller(), protocol_type: None, protocol: None, assignments };
                groups.sync("g", sync, ticket, *now);
            }
            Next::Heartbeat => {
                return groups
                    .heartbeat("g", self.caller(), *now)
                    .unwrap_or_else(|code| self.on_grant(Err(code)));
            }
        }
        self.waits_for = Some(ticket);
    }

    fn on_grant(&mut self, answer: Result<Grant, ErrorCode>) {
        self.waits_for = None;
        match (answer, std::mem::take(&mut self.next)) {
            (Ok(grant), Next::Join) => {
                (self.id, self.epoch, self.next) =
                    (grant.member_id.clone(), grant.generation, Next::Sync(grant));
            }
            (Ok(grant), _) => {
                self.take(readings(&consumer::assigned_partitions(&grant.assignment).unwrap_or_default()));
                self.next = Next::Heartbeat;
            }
            (Err(ErrorCode::RebalanceInProgress), _) => {}
            (Err(ErrorCode::IllegalGeneration), _) => self.lose_all(),
            (Err(ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId), _) => {
                self.id.clear();
                self.lose_all();
            }
            (Err(other), _) => panic!("{other:?}"),
        }
    }
}

fn readings(partitions: &[(&str, Vec<i32>)]) -> Readings {
    partitions.iter().flat_map(|(topic, of)| of.iter().map(|at| (topic.as_bytes()[0].into(), *at))).collect()
}

/// What a classic leader sends: partitions in turn, but none that another member still reads.
fn assign_cooperatively(grant: &Grant, catalog: &Catalog) -> Vec<Vec<u8>> {
    let members: Vec<_> =
        grant.members.iter().map(|it| ConsumerSubscription::read(&it.metadata).unwrap()).collect();
    let mut shares = vec![Vec::new(); members.len()];
    for (topic, shape) in &catalog.topics {
        let subscribers = (0..members.len()).filter(|at| members[*at].topics.contains(&topic.as_str()));
        for (index, to) in (0..shape.partitions).zip(subscribers.cycle()) {
            if (0..members.len()).all(|at| at == to || !members[at].owned.contains(&(topic, vec![index]))) {
                shares[to].push(Share { topic, id: shape.id, indexes: vec![index] });
            }
        }
    }
    shares.iter().map(|shares| consumer::write_assignment(&[], shares)).collect()
}

struct World {
    scene: Scene,
    dice: Dice,
    clients: Vec<Client>,
    /// How many of four clients are classic.
    classic_share: usize,
    serial: u64,
}

impl World {
    fn restart(&mut self, place: usize) {
        self.serial += 1;
        let is_classic = self.dice.below(4) < self.classic_share;
        self.clients[place] = Client {
            instance_id: (place % 2 == 1).then(|| place.to_string()),
            id: if is_classic { String::new() } else { self.serial.to_string() },
            topics: SUBSCRIPTIONS[self.dice.below(SUBSCRIPTIONS.len())],
            is_classic,
            ..Client::default()
        };
    }

    fn act(&mut self, place: usize, loses_answer: bool) {
        self.serial += 1;
        let client = &mut self.clients[place];
        if !client.is_classic {
            client.beat(&mut self.scene, loses_answer);
        } else if client.waits_for.is_none() {
            client.send_classic(&mut self.scene, self.serial);
            client.waits_for.take_if(|_| loses_answer);
        }
    }

    fn disturb(&mut self) {
        let Self { scene, dice, clients, .. } = self;
        let (place, topic) = (dice.below(clients.len()), ['t', 'u', 'v'][dice.below(3)]);
        let client = &mut clients[place];
        // Classic leaders would have to watch the topics themselves.
        let is_modern = scene.groups.modern("g").is_some();
        match dice.below(80) {
            0 => self.restart(place),
            1 | 2 if !client.is_classic => {
                let epoch = if client.instance_id.is_some() { RESTARTING } else { LEAVING };
                let request =
                    Heartbeat { instance_id: client.instance_id.as_deref(), ..bare(&client.id, epoch) };
                let _ = scene.groups.modern_heartbeat("g", &request, &scene.catalog, scene.now);
                self.restart(place);
            }
            1..=3 => {
                scene.groups.leave("g", &[(&client.id, None)], scene.now).unwrap();
                self.restart(place);
            }
            4 if !client.is_classic => {
                (client.topics, client.reported) = (SUBSCRIPTIONS[dice.below(4)], None)
            }
            5 if is_modern => scene.resize(topic, dice.below(7) as i32),
            6 => {
                scene.catalog.topics.entry(topic.into()).and_modify(|shape| shape.id[1] += 1);
                scene.catalog.version += 1;
            }
            7 | 8 => scene.now += dice.below(6_000) as u64,
            9 | 10 => self.fail_over(),
            11..=16 => self.act(place, true),
            17..=30 => client.give_up(),
            _ => self.act(place, false),
        }
    }

    /// The successor has all that a modern group had.
    fn fail_over(&mut self) {
        let picture = |group: &ModernGroup| {
            let members = group.members.iter().map(|(id, it)| {
                (id, &it.profile, it.number, it.epoch, it.previous_epoch, it.progress, it.subscription)
            });
            let ModernGroup { epoch, assignment_epoch, lists, partitions, .. } = group;
            format!("{:?}", (epoch, assignment_epoch, lists, partitions, Vec::from_iter(members)))
        };
        let before = self.scene.groups.modern("g").map(picture);
        self.scene.fail_over();
        assert_eq!(self.scene.groups.modern("g").map(picture), before);
        self.clients.iter_mut().for_each(|client| client.waits_for = None);
    }

    /// Delivers the answers, and returns what the members read.
    fn settle(&mut self, seed: u64) -> Readings {
        let Scene { groups, table, catalog, now } = &mut self.scene;
        groups.expire_members(*now);
        let Effects { changes, answers } = groups.take_effects();
        table.apply(changes);
        for (ticket, answer) in answers {
            if let Some(client) = self.clients.iter_mut().find(|client| client.waits_for == Some(ticket)) {
                client.on_grant(answer);
            }
        }
        let (group, mut read) = (groups.get("g").unwrap(), Readings::new());
        assert_eq!(groups.bytes, group.weigh("g"), "seed {seed}");
        for client in &mut self.clients {
            let is_member = match &group.modern {
                Some(modern) => modern.members.contains_key(&client.id),
                None => group.membership.members().contains_key(&client.id),
            };
            // A classic group fences a member that has missed a rebalance by its generation.
            let is_left_behind =
                group.membership.state() == State::Stable && client.epoch != group.membership.generation();
            if client.is_classic && is_left_behind {
                (client.reads, client.assigned) = Default::default();
            }
            if client.is_classic && group.modern.is_none() {
                let exists = |(topic, at): &(char, i32)| {
                    catalog.topics.get(&topic.to_string()).is_some_and(|it| *at < it.partitions)
                };
                client.reads.retain(exists);
                client.assigned.retain(exists);
            }
            for partition in client.reads.iter().filter(|_| is_member) {
                assert!(
                    read.insert(*partition),
                    "seed {seed}: {partition:?} has two readers: {client:?} {group:?}"
                );
            }
        }
        read
    }
}

#[test]
fn no_partition_has_two_readers_through_faults_and_changes_of_protocol() {
    for seed in seeds() {
        let mut dice = Dice(seed);
        let clients: Vec<_> = (0..2 + dice.below(4)).map(|_| Client::default()).collect();
        let (scene, places) = (Scene::new("tu", 5, 1_000 * dice.below(2) as u32), 0..clients.len());
        let mut world = World { scene, clients, classic_share: dice.below(4), dice, serial: 0 };
        places.clone().for_each(|place| world.restart(place));
        for _ in 0..400 {
            world.disturb();
            world.settle(seed);
        }
        for _ in 0..3 * SESSION_MS / 500 {
            world.scene.now += 500;
            for place in places.clone() {
                world.clients[place].give_up();
                world.act(place, false);
                world.settle(seed);
            }
        }
        let (read, World { scene, clients, .. }) = (world.settle(seed), &world);
        let size =
            |topic: char| scene.catalog.topics.get(&topic.to_string()).map_or(0, |shape| shape.partitions);
        let topics = clients.iter().flat_map(|client| client.topics.chars());
        let (all, group) =
            (topics.flat_map(|it| (0..size(it)).map(move |at| (it, at))), scene.groups.get("g").unwrap());
        assert_eq!(group.state(), State::Stable, "seed {seed}: {clients:?} {group:?}");
        assert_eq!(group.modern.is_none(), clients.iter().all(|client| client.is_classic), "seed {seed}");
        assert_eq!(read, all.collect(), "seed {seed}: {clients:?} {group:?}");
    }
}
