//! One rule of modern groups at a time.

use super::*;
use crate::groups::tests::newcomer;
use crate::groups::{Groups, Join, MAX_BYTES, Offset, SyncRequest};
use crate::table::testing::{Dice, Table, seeds};
use crate::transactions::Producer;
use crate::{Uuid, Writer};

pub(super) const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u32 = 4_000;

/// A coordinator with the group "g", its table, its topics and its clock.
#[derive(Default)]
pub(super) struct Scene {
    pub(super) groups: Groups,
    pub(super) table: Table,
    pub(super) catalog: Catalog,
    pub(super) now: u64,
}

/// The id of a topic whose name is one letter.
pub(super) fn id_of(topic: char) -> Uuid {
    [topic as u8; 16]
}

/// Subscribes to the topics that have these letters.
pub(super) fn joining<'a>(member_id: &'a str, topics: &str) -> Heartbeat<'a> {
    let topics = Some(topics.chars().map(String::from).collect());
    Heartbeat { topics, rebalance_timeout_ms: Some(REBALANCE_MS), ..owning(member_id, JOINING, &[]) }
}

pub(super) fn bare(member_id: &str, epoch: i32) -> Heartbeat<'_> {
    Heartbeat { member_id, epoch, ..Heartbeat::default() }
}

fn owning<'a>(member_id: &'a str, epoch: i32, indexes: &[i32]) -> Heartbeat<'a> {
    Heartbeat {
        owned: Some(indexes.iter().map(|at| (id_of('t'), vec![*at])).collect()),
        ..bare(member_id, epoch)
    }
}

fn named(request: Heartbeat<'_>) -> Heartbeat<'_> {
    Heartbeat { instance_id: Some("static"), ..request }
}

/// The first join of a classic consumer.
pub(super) fn classic(id: &str, topics: &str, owned: &BTreeSet<(char, i32)>) -> Join {
    let (topics, mut writer) = (BTreeSet::from_iter(topics.chars().map(String::from)), Writer::new(0, false));
    writer.i16(1).array(&topics, |writer, topic| _ = writer.string(topic)).nullable_bytes(None);
    writer.array(owned, |writer, (topic, at)| _ = writer.string(&topic.to_string()).numbers(&[*at]));
    let protocols = vec![Protocol { name: "custom".to_owned(), metadata: writer.into_bytes() }];
    Join { protocols, visible_topics: Some(topics), ..newcomer(id) }
}

impl Scene {
    pub(super) fn new(topics: &str, partitions: i32, assignment_interval_ms: u32) -> Self {
        let mut scene = Self::default();
        topics.chars().for_each(|topic| scene.resize(topic, partitions));
        let settings = Settings([Some(SESSION_MS as u32), None, Some(assignment_interval_ms)]);
        scene.groups.configure("g", settings, 0).unwrap();
        scene
    }

    /// "a" has epoch 2, keeps the partitions 0 and 1, and has to give up 2 and 3. "b" has epoch 3.
    fn rebalancing() -> Self {
        let mut scene = Self::new("t", 4, 0);
        assert_eq!(scene.beat(named(joining("a", "t"))), Ok((2, Some(vec![0, 1, 2, 3]))));
        assert_eq!(scene.beat(joining("b", "t")), Ok((3, Some(vec![]))));
        assert_eq!(scene.beat(bare("a", 2)), Ok((2, Some(vec![0, 1]))));
        scene
    }

    pub(super) fn resize(&mut self, topic: char, partitions: i32) {
        let new = TopicShape { id: id_of(topic), partitions };
        self.catalog.topics.entry(topic.into()).or_insert(new).partitions = partitions;
        self.catalog.topics.retain(|_, shape| shape.partitions > 0);
        self.catalog.version += 1;
    }

    /// Returns the epoch, and the indexes of the assignment.
    fn beat(&mut self, request: Heartbeat<'_>) -> Result<(i32, Option<Vec<i32>>), ErrorCode> {
        request.check().map_err(|(code, _)| code)?;
        let answer = self.groups.modern_heartbeat("g", &request, &self.catalog, self.now)?;
        Ok((answer.epoch, answer.assignment.map(|all| all.into_iter().flat_map(|it| it.1).collect())))
    }

    fn commit(
        &mut self,
        member_id: &str,
        generation: i32,
        index: i32,
        producer: Option<Producer>,
    ) -> ErrorCode {
        let offsets = vec![(Partition { topic: "t".to_owned(), index }, Offset::default())];
        let caller = Caller { generation, member_id, instance_id: None };
        ErrorCode::of(&self.groups.commit("g", (caller, producer), offsets, self.now))
    }

    pub(super) fn fail_over(&mut self) {
        self.table.apply(self.groups.take_effects().changes);
        self.groups = Groups::load(&self.table.entries(), self.now).unwrap();
    }

    fn pass(&mut self, ms: u64) {
        self.now += ms;
        self.groups.expire_members(self.now);
    }

    fn group(&self) -> &ModernGroup {
        self.groups.modern("g").unwrap()
    }

    fn targets(&self) -> Vec<Option<MemberNumber>> {
        self.group().partitions.slots().map(|(_, _, slot)| slot.target).collect()
    }

    fn loads(&self) -> BTreeSet<usize> {
        self.group()
            .describe()
            .iter()
            .map(|it| it.target.iter().map(|share| share.indexes.len()).sum())
            .collect()
    }
}

#[test]
fn partition_moves_only_when_its_owner_has_given_it_up() {
    let mut scene = Scene::rebalancing();
    assert_eq!(scene.beat(owning("a", 2, &[0, 1, 2])), Ok((2, None)));
    scene.fail_over();
    assert_eq!(scene.beat(bare("b", 3)), Ok((3, Some(vec![]))));
    assert_eq!(scene.group().state(), State::Reconciling);
    assert_eq!(scene.beat(owning("a", 2, &[0, 1])), Ok((3, Some(vec![0, 1]))));
    assert_eq!(scene.beat(bare("b", 3)), Ok((3, Some(vec![2, 3]))));
    assert_eq!(scene.group().state(), State::Stable);
    scene.groups.take_effects();
    assert_eq!(scene.beat(bare("b", 3)), Ok((3, None)));
    assert_eq!(scene.groups.take_effects().changes, []);
}

#[test]
fn member_that_unsubscribes_during_a_revocation_gives_up_the_rest() {
    let mut scene = Scene::rebalancing();
    assert_eq!(
        scene.beat(Heartbeat { topics: Some(BTreeSet::new()), ..bare("a", 2) }),
        Ok((2, Some(vec![])))
    );
    assert_eq!(scene.beat(bare("b", 3)), Ok((4, None)));
}

#[test]
fn member_that_holds_on_is_removed_also_after_a_failover() {
    let mut scene = Scene::rebalancing();
    scene.fail_over();
    scene.pass(u64::from(REBALANCE_MS) - 1);
    scene.beat(bare("a", 2)).unwrap();
    scene.pass(1);
    assert_eq!(scene.beat(bare("a", 2)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(scene.beat(bare("b", 3)), Ok((4, Some(vec![0, 1, 2, 3]))));
}

#[test]
fn previous_epoch_counts_after_a_lost_answer_and_a_late_request_releases_nothing() {
    let mut scene = Scene::rebalancing();
    scene.beat(owning("a", 2, &[0, 1])).unwrap();
    assert_eq!(scene.beat(owning("a", 2, &[0, 1])), Ok((3, Some(vec![0, 1]))));
    for request in [owning("a", 2, &[2]), bare("a", 2), owning("a", 1, &[]), owning("a", 4, &[])] {
        assert_eq!(scene.beat(request), Err(ErrorCode::FencedMemberEpoch));
    }
    scene.beat(bare("b", LEAVING)).unwrap();
    assert_eq!(scene.beat(owning("a", 3, &[0, 1])), Ok((4, Some(vec![0, 1, 2, 3]))));
    scene.beat(bare("a", 4)).unwrap();
    scene.beat(joining("c", "t")).unwrap();
    assert_eq!(scene.beat(owning("a", 3, &[0, 1])), Ok((4, None)));
    assert_eq!(scene.beat(bare("c", 5)), Ok((5, None)));
}

#[test]
fn static_member_hands_its_partitions_to_its_successor() {
    let mut scene = Scene::rebalancing();
    assert_eq!(scene.beat(named(joining("next", "t"))), Err(ErrorCode::UnreleasedInstanceId));
    assert_eq!(scene.beat(named(bare("a", RESTARTING))), Ok((RESTARTING, None)));
    scene.fail_over();
    assert_eq!(scene.beat(bare("b", 3)), Ok((3, Some(vec![2, 3]))));
    for _repeated in 0..2 {
        assert_eq!(scene.beat(named(joining("next", "t"))), Ok((3, Some(vec![0, 1]))));
    }
    assert_eq!(scene.beat(named(bare("a", 2))), Err(ErrorCode::FencedInstanceId));
    assert_eq!(scene.groups.leave("g", &[("", Some("static"))], 0), Ok(vec![ErrorCode::None]));
    assert_eq!(scene.beat(bare("b", 3)), Ok((4, Some(vec![0, 1, 2, 3]))));
}

#[test]
fn commit_with_an_earlier_epoch_counts_for_partitions_that_have_not_moved() {
    let mut scene = Scene::rebalancing();
    assert_eq!(scene.commit("a", 2, 3, None), ErrorCode::None);
    scene.beat(bare("b", LEAVING)).unwrap();
    assert_eq!(scene.beat(owning("a", 2, &[0, 1])), Ok((4, Some(vec![0, 1, 2, 3]))));
    scene.fail_over();
    assert_eq!(scene.commit("a", 2, 0, None), ErrorCode::None);
    assert_eq!(scene.commit("a", 2, 3, None), ErrorCode::StaleMemberEpoch);
    assert_eq!(scene.commit("a", 5, 0, None), ErrorCode::StaleMemberEpoch);
    assert_eq!(scene.commit("a", 2, 3, Some(Producer { id: 1, epoch: 0 })), ErrorCode::IllegalGeneration);
    assert_eq!(scene.commit("", -1, 0, None), ErrorCode::UnknownMemberId);
    assert_eq!(scene.group().check_fetch("a", 2), Err(ErrorCode::StaleMemberEpoch));
}

#[test]
fn offsets_stay_while_a_member_subscribes_and_nothing_is_left_in_the_end() {
    let mut scene = Scene::rebalancing();
    scene.commit("a", 2, 0, None);
    scene.groups.expire_offsets(2, 1, |_, _| false);
    assert_eq!(scene.groups.get("g").unwrap().offsets.committed().count(), 1);
    assert_eq!(scene.groups.delete("g", 2), Err(ErrorCode::NonEmptyGroup));
    scene.pass(SESSION_MS);
    scene.groups.configure("g", Settings::default(), scene.now).unwrap();
    scene.groups.expire_offsets(1_000_000, 1, |_, _| false);
    assert_eq!(scene.groups.bytes, 0);
    scene.fail_over();
    assert_eq!(scene.table.entries(), []);
}

#[test]
fn range_assignor_shares_topics_of_one_size_alike() {
    let mut scene = Scene::new("tu", 3, 0);
    scene.beat(joining("a", "tu")).unwrap();
    scene.beat(Heartbeat { assignor: Some("range"), ..named(joining("b", "tu")) }).unwrap();
    assert_eq!(scene.targets(), [2, 2, 1, 2, 2, 1].map(Some));
}

#[test]
fn uniform_assignor_moves_and_stores_only_what_it_must_in_a_large_group() {
    let (topics, mut scene) = ("abcdefghij", Scene::new("abcdefghij", 1_000, 1));
    (0..499).for_each(|number| _ = scene.beat(joining(&number.to_string(), topics)).unwrap());
    assert_eq!(scene.group().state(), State::Assigning);
    scene.pass(1);
    scene.beat(bare("1", 2)).unwrap();
    assert_eq!(scene.loads(), [20, 21].into());
    let before = scene.targets();
    scene.pass(1);
    scene.groups.take_effects();
    scene.beat(joining("last", topics)).unwrap();
    assert_eq!(scene.loads(), [20].into());
    assert_eq!(scene.targets().iter().zip(before).filter(|(now, before)| *now != before).count(), 20);
    assert_eq!(scene.groups.take_effects().changes.len(), 24);
}

#[test]
fn uniform_assignor_leaves_no_move_that_would_even_out_two_members() {
    for seed in seeds() {
        let (mut scene, mut dice) = (Scene::new("", 0, 0), Dice(seed));
        "tuvw".chars().for_each(|topic| scene.resize(topic, dice.below(30) as i32));
        for _ in 0..8 {
            let topics: String = "tuvw".chars().filter(|_| dice.below(2) == 0).collect();
            scene.beat(joining(&dice.below(6).to_string(), &topics)).unwrap();
        }
        let members = scene.group().describe();
        let load = |member: &Description<'_>| member.target.iter().map(|it| it.indexes.len()).sum::<usize>();
        for (member, share) in members.iter().flat_map(|it| it.target.iter().map(move |share| (it, share))) {
            let mut others = members.iter().filter(|it| it.topics.contains(share.topic));
            assert!(member.topics.contains(share.topic), "seed {seed}");
            assert!(others.all(|other| load(member) <= load(other) + 1), "seed {seed}");
        }
    }
}

#[test]
fn full_coordinator_refuses_newcomers_and_keeps_members_running() {
    let mut scene = Scene::new("t", 1, 0);
    scene.beat(joining("a", "t")).unwrap();
    scene.resize('u', 1_000_000);
    assert_eq!(scene.beat(joining("b", "u")), Err(ErrorCode::PolicyViolation));
    assert_eq!(scene.beat(bare("a", 2)), Ok((3, None)));
    scene.groups.bytes += MAX_BYTES;
    scene.resize('t', 2);
    assert_eq!((scene.beat(bare("a", 3)), scene.group().state()), (Ok((3, None)), State::Assigning));
    scene.groups.bytes -= MAX_BYTES;
    assert_eq!(scene.beat(bare("a", 3)), Ok((4, Some(vec![0, 1]))));
    let topics = Some((0..30_000).map(|number| number.to_string()).collect());
    assert_eq!(scene.beat(Heartbeat { topics, ..bare("a", 4) }), Err(ErrorCode::MessageTooLarge));
}

#[test]
fn group_whose_assignor_sends_data_of_its_own_stays_classic() {
    let (mut scene, caller) =
        (Scene::new("t", 1, 0), Caller { generation: 1, member_id: "a", instance_id: None });
    scene.groups.join("g", classic("a", "t", &BTreeSet::new()), 0, 0);
    let assignments = vec![("a", &b"\0\0\0\0\0\0\0\0\0\x01x"[..])];
    scene.groups.sync("g", SyncRequest { caller, protocol_type: None, protocol: None, assignments }, 0, 0);
    scene.groups.take_effects();
    assert_eq!(scene.beat(joining("b", "t")), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(
        (scene.groups.heartbeat("g", caller, 0), scene.groups.take_effects().changes),
        (Ok(()), vec![])
    );
}

#[test]
fn entries_have_the_bytes_that_are_drawn() {
    let mut scene = Scene::new("t", 1, 0);
    scene.beat(joining("a", "t")).unwrap();
    scene.fail_over();
    let expected: [(&[u8], &[u8]); 6] = [
        (b"C\0\x01g", b"\x01\0\0\0\x02\0\0\0\x02\0\0\0\0\0\0\0\0"),
        (b"L\0\x01g\0\x01", b"\x01\x02\x02t"),
        (b"M\0\x01g\0\x01a", b"\x01\0\x01\0\0\0\x02\0\0\0\0\0\0\x01\0\0\0\0\x01\x01\x01\0\0\0\x0f\xa0\x01"),
        (b"P\0\x01g\0\x01t\0\0\0\0", b"\x01\0\x01\0\x01\0\0\0\x02\0"),
        (b"T\0\x01g\0\x01t", b"\x01tttttttttttttttt\0\0\0\x01"),
        (b"s\0\x01g", b"\x01\x04\0\0\x27\x10\xff\xff\xff\xff\0\0\0\0"),
    ];
    assert_eq!(scene.table.entries(), expected.map(|(key, value)| (key.to_vec(), value.to_vec())));
}
