//! Clients that join, leave, restart, fall silent and lose answers, with a coordinator that fails over.
//!
//! No two members that may commit have the same partition, every request gets one answer, and when the faults end
//! the group settles with each partition assigned once.

use std::collections::BTreeSet;

use super::tests::newcomer;
use super::*;
use crate::table::testing::{Dice, Table, seeds};

const PARTITIONS: u8 = 6;

#[derive(Clone, Debug, Default, PartialEq)]
enum Next {
    #[default]
    Join,
    Sync(Vec<Subscription>),
    Heartbeat,
}

#[derive(Debug, Default)]
struct Client {
    instance_id: Option<String>,
    id: String,
    offered_id: String,
    generation: i32,
    share: Vec<u8>,
    next: Next,
    waits_for: Option<Ticket>,
}

impl Client {
    fn caller(&self) -> Caller<'_> {
        Caller { generation: self.generation, member_id: &self.id, instance_id: self.instance_id.as_deref() }
    }

    fn on_answer(&mut self, answer: Result<Grant, ErrorCode>) {
        self.waits_for = None;
        self.next = match (answer, &self.next) {
            (Ok(grant), Next::Join) => {
                (self.id, self.generation) = (grant.member_id, grant.generation);
                Next::Sync(grant.members)
            }
            (Ok(grant), _) => {
                self.share = grant.assignment;
                Next::Heartbeat
            }
            (Err(code), _) => {
                match code {
                    ErrorCode::MemberIdRequired => self.id = self.offered_id.clone(),
                    ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => self.id.clear(),
                    ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {}
                    other => panic!("{other:?}"),
                }
                self.share.clear();
                Next::Join
            }
        };
    }
}

#[derive(Default)]
struct World {
    groups: Groups,
    table: Table,
    clients: Vec<Client>,
    now: u64,
    last_ticket: Ticket,
    unanswered: BTreeSet<Ticket>,
}

impl World {
    fn act(&mut self, place: usize) {
        let client = &mut self.clients[place];
        if client.waits_for.is_some() {
            return;
        }
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        match &client.next {
            Next::Join => {
                client.offered_id = format!("m{ticket}");
                let join = Join {
                    member_id: client.id.clone(),
                    instance_id: client.instance_id.clone(),
                    learns_id_first: place > 0,
                    can_skip_assignment: place.is_multiple_of(2),
                    ..newcomer(&client.offered_id)
                };
                self.groups.join("g", join, ticket, self.now);
            }
            Next::Sync(members) => {
                let share = |place| (0..PARTITIONS).skip(place).step_by(members.len()).collect::<Vec<_>>();
                let shares: Vec<_> = (0..members.len()).map(share).collect();
                let assignments =
                    members.iter().zip(&shares).map(|(to, share)| (&*to.member_id, &**share)).collect();
                let sync =
                    SyncRequest { caller: client.caller(), protocol_type: None, protocol: None, assignments };
                self.groups.sync("g", sync, ticket, self.now);
            }
            Next::Heartbeat => {
                if let Err(code) = self.groups.heartbeat("g", client.caller(), self.now) {
                    client.on_answer(Err(code));
                }
                return;
            }
        }
        client.waits_for = Some(ticket);
        self.unanswered.insert(ticket);
    }

    fn disturb(&mut self, dice: &mut Dice) {
        let place = dice.below(self.clients.len());
        let client = &mut self.clients[place];
        match dice.below(40) {
            0 => *client = Client { instance_id: client.instance_id.take(), ..Client::default() },
            1 => {
                self.groups.leave("g", &[(&client.id, client.instance_id.as_deref())], self.now).unwrap();
            }
            2 => client.waits_for = None,
            3 => self.now += dice.below(12_000) as u64,
            4 => {
                self.groups = Groups::load(&self.table.entries(), self.now).unwrap();
                self.clients.iter_mut().for_each(|client| client.waits_for = None);
                self.unanswered.clear();
            }
            _ => self.act(place),
        }
    }

    fn settle(&mut self) {
        self.groups.expire_members(self.now);
        let Effects { changes, answers } = self.groups.take_effects();
        self.table.apply(changes);
        for (ticket, answer) in answers {
            assert!(self.unanswered.remove(&ticket), "a second answer");
            if let Some(client) = self.clients.iter_mut().find(|client| client.waits_for == Some(ticket)) {
                client.on_answer(answer);
            }
        }
        assert_eq!(
            self.groups.bytes,
            self.groups.iter().map(|(name, group)| group.weigh(name)).sum::<usize>()
        );
    }

    /// The partitions of the clients whose commits would be accepted.
    fn owned(&self) -> Vec<u8> {
        let Some(Group { membership, .. }) = self.groups.get("g") else { return Vec::new() };
        let may_commit = |client: &&Client| {
            client.generation == membership.generation() && membership.members().contains_key(&client.id)
        };
        let mut owned: Vec<_> =
            self.clients.iter().filter(may_commit).flat_map(|it| it.share.clone()).collect();
        owned.sort_unstable();
        owned
    }
}

#[test]
fn group_shares_its_partitions_through_faults() {
    for seed in seeds() {
        let (mut world, mut dice) = (World::default(), Dice(seed));
        let client = |place: usize| Client {
            instance_id: (place > 1).then(|| place.to_string()),
            ..Client::default()
        };
        world.clients = (0..1 + dice.below(4)).map(client).collect();
        for _ in 0..300 {
            world.disturb(&mut dice);
            world.settle();
            let owned = world.owned();
            assert!(owned.is_sorted_by(|a, b| a < b), "seed {seed}: {:#?}", world.clients);
        }
        for _ in 0..60 {
            world.now += 500;
            for place in 0..world.clients.len() {
                world.act(place);
                world.settle();
            }
        }
        assert_eq!(world.owned(), Vec::from_iter(0..PARTITIONS), "seed {seed}: {:#?}", world.clients);
        assert!(world.clients.iter().all(|client| client.next == Next::Heartbeat), "seed {seed}");
        assert_eq!(world.unanswered, BTreeSet::new(), "seed {seed}");
    }
}
