//! One rule of the coordinator of groups at a time.

use super::*;
use crate::Writer;
use crate::table::TableError;
use crate::table::testing::Table;

type Answers = Vec<(Ticket, Result<Grant, ErrorCode>)>;

const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 4_000;
const RETENTION_MS: u64 = 86_400_000;

/// A coordinator with the group "g", its table and its clock.
#[derive(Default)]
struct Scene {
    groups: Groups,
    table: Table,
    now: u64,
}

pub(super) fn subscription(topic: &str) -> Vec<u8> {
    let mut writer = Writer::new(0, false);
    writer.i16(0).array([topic], |writer, topic| _ = writer.string(topic));
    writer.into_bytes()
}

/// The first join of a client that gets this id.
pub(super) fn newcomer(id: &str) -> Join {
    Join {
        new_member_id: id.to_owned(),
        session_timeout_ms: SESSION_MS as i32,
        rebalance_timeout_ms: REBALANCE_MS as i32,
        protocol_type: "consumer".to_owned(),
        protocols: vec![Protocol { name: "range".to_owned(), metadata: subscription("t") }],
        ..Join::default()
    }
}

fn again(id: &str) -> Join {
    Join { member_id: id.to_owned(), ..newcomer("unused") }
}

fn named(join: Join) -> Join {
    Join { instance_id: Some("static".to_owned()), ..join }
}

fn offering(names: &[&str], join: Join) -> Join {
    let protocols = names.iter().map(|name| Protocol { name: (*name).to_owned(), metadata: Vec::new() });
    Join { protocols: protocols.collect(), ..join }
}

fn member(member_id: &str, generation: i32) -> Caller<'_> {
    Caller { generation, member_id, instance_id: None }
}

fn partition(topic: &str) -> Partition {
    Partition { topic: topic.to_owned(), index: 0 }
}

fn transaction(epoch: u16, serial: u64) -> Transaction {
    Transaction { producer: Producer { id: 7, epoch }, serial }
}

fn only(mut answers: Answers) -> Result<Grant, ErrorCode> {
    assert_eq!(answers.len(), 1, "{answers:?}");
    answers.remove(0).1
}

impl Scene {
    /// In generation 2, "a" leads and has "A", and "b" has "B".
    fn of_two(shape_a: fn(Join) -> Join) -> Self {
        let mut scene = Self::default();
        scene.join(shape_a(newcomer("a")));
        assert_eq!(scene.join(newcomer("b")), []);
        assert_eq!(scene.join(shape_a(again("a"))).len(), 2);
        assert_eq!(scene.sync(member("b", 2), &[]), []);
        let answers = scene.sync(member("a", 2), &[("a", b"A"), ("b", b"B")]);
        let shares: Vec<_> = answers.into_iter().map(|(_, grant)| grant.unwrap().assignment).collect();
        assert_eq!(shares, [b"A", b"B"]);
        scene
    }

    fn settle(&mut self) -> Answers {
        let Effects { changes, answers } = self.groups.take_effects();
        self.table.apply(changes);
        answers
    }

    fn join(&mut self, join: Join) -> Answers {
        self.groups.join("g", join, 0, self.now);
        self.settle()
    }

    fn sync(&mut self, caller: Caller<'_>, assignments: &[(&str, &[u8])]) -> Answers {
        let sync =
            SyncRequest { caller, protocol_type: None, protocol: None, assignments: assignments.to_vec() };
        self.groups.sync("g", sync, 0, self.now);
        self.settle()
    }

    fn heartbeat(&mut self, caller: Caller<'_>) -> ErrorCode {
        ErrorCode::of(&self.groups.heartbeat("g", caller, self.now))
    }

    fn commit(&mut self, by: (Caller<'_>, Option<Producer>), topic: &str, next: i64) -> ErrorCode {
        let offset = Offset { next, committed_at: self.now, ..Offset::default() };
        ErrorCode::of(&self.groups.commit("g", by, vec![(partition(topic), offset)], self.now))
    }

    fn offset(&self, topic: &str) -> Option<i64> {
        Some(self.groups.get("g")?.offsets.get(&partition(topic))?.next)
    }

    fn pass(&mut self, ms: u64) -> Answers {
        self.now += ms;
        self.groups.expire_members(self.now);
        self.settle()
    }

    fn fail_over(&mut self) {
        self.settle();
        self.groups = Groups::load(&self.table.entries(), self.now).unwrap();
    }

    fn members(&self) -> Vec<&str> {
        self.groups.get("g").unwrap().membership.members().keys().map(String::as_str).collect()
    }
}

#[test]
fn client_that_learns_its_id_first_is_no_member_until_it_uses_it() {
    let mut scene = Scene::default();
    let first = |id| Join { learns_id_first: true, ..newcomer(id) };
    assert_eq!(only(scene.join(first("a"))), Err(ErrorCode::MemberIdRequired));
    assert_eq!(only(scene.join(first("b"))), Err(ErrorCode::MemberIdRequired));
    assert!(scene.members().is_empty() && !scene.groups.get("g").unwrap().is_listed());
    assert_eq!(only(scene.join(again("a"))).unwrap().leader, "a");
    scene.pass(SESSION_MS);
    assert_eq!(only(scene.join(again("b"))), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn silent_member_is_removed_when_its_session_ends() {
    let mut scene = Scene::of_two(|join| join);
    scene.pass(SESSION_MS - 1);
    assert_eq!(scene.heartbeat(member("b", 2)), ErrorCode::None);
    scene.pass(1);
    assert_eq!(scene.heartbeat(member("b", 2)), ErrorCode::RebalanceInProgress);
    assert_eq!(scene.commit((member("b", 2), None), "t", 5), ErrorCode::None);
    assert_eq!(scene.commit((member("a", 2), None), "t", 6), ErrorCode::UnknownMemberId);
    let grant = only(scene.join(again("b"))).unwrap();
    assert_eq!((grant.generation, grant.leader.as_str(), grant.members.len()), (3, "b", 1));
    assert_eq!(scene.commit((member("b", 2), None), "t", 7), ErrorCode::IllegalGeneration);
    assert_eq!(scene.commit((member("b", 3), None), "t", 8), ErrorCode::RebalanceInProgress);
    assert_eq!(scene.commit((Caller::OUTSIDER, None), "t", 9), ErrorCode::UnknownMemberId);
    assert_eq!(scene.offset("t"), Some(5));
}

#[test]
fn rebalance_goes_on_without_members_that_neither_join_nor_sync() {
    let mut scene = Scene::of_two(|join| join);
    scene.join(newcomer("c"));
    scene.join(again("a"));
    assert_eq!(scene.pass(REBALANCE_MS - 1), []);
    assert_eq!(scene.pass(1).len(), 2);
    assert_eq!(scene.members(), ["a", "c"]);
    scene.sync(member("c", 3), &[]);
    assert_eq!(only(scene.pass(REBALANCE_MS)), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(scene.members(), ["c"]);
}

#[test]
fn follower_causes_a_rebalance_only_with_other_metadata() {
    let mut scene = Scene::of_two(|join| join);
    assert_eq!(only(scene.join(again("b"))).unwrap().generation, 2);
    assert_eq!(scene.join(offering(&["range"], again("b"))), []);
    assert_eq!(scene.heartbeat(member("a", 2)), ErrorCode::RebalanceInProgress);
}

#[test]
fn restarted_static_leader_keeps_its_share_and_fences_its_predecessor() {
    let mut scene = Scene::of_two(named);
    let grant = only(scene.join(named(newcomer("a2")))).unwrap();
    assert_eq!((grant.generation, grant.leader.as_str(), grant.members.len()), (2, "a", 0));
    let grant = only(scene.join(Join { can_skip_assignment: true, ..named(newcomer("a3")) })).unwrap();
    assert_eq!((grant.leader.as_str(), grant.skips_assignment, grant.members.len()), ("a3", true, 2));
    scene.fail_over();
    let of = |id| Caller { instance_id: Some("static"), ..member(id, 2) };
    assert_eq!(only(scene.sync(of("a3"), &[])).unwrap().assignment, b"A");
    assert_eq!(scene.heartbeat(of("a")), ErrorCode::FencedInstanceId);
    assert_eq!(scene.heartbeat(member("b", 2)), ErrorCode::None);

    let protocols = vec![Protocol { name: "range".to_owned(), metadata: subscription("other") }];
    assert_eq!(scene.join(Join { protocols, ..named(newcomer("a4")) }), []);
    assert_eq!(only(scene.join(named(newcomer("a5")))), Err(ErrorCode::FencedInstanceId));
}

#[test]
fn static_member_outlasts_a_rebalance_and_is_removed_by_its_name() {
    let mut scene = Scene::of_two(named);
    scene.join(offering(&["range"], again("b")));
    let grant = only(scene.pass(REBALANCE_MS)).unwrap();
    assert_eq!((grant.leader.as_str(), grant.members.len()), ("b", 2));
    let leaving = [("b", Some("static")), ("", Some("static")), ("", Some("static"))];
    let codes = [ErrorCode::FencedInstanceId, ErrorCode::None, ErrorCode::UnknownMemberId];
    assert_eq!(scene.groups.leave("g", &leaving, scene.now), Ok(codes.to_vec()));
    assert_eq!(scene.members(), ["b"]);
}

#[test]
fn protocol_is_the_most_preferred_of_those_that_all_support() {
    let mut scene = Scene::default();
    scene.join(offering(&["x", "y", "z"], newcomer("a")));
    scene.join(offering(&["w", "z", "y"], newcomer("b")));
    scene.join(offering(&["x", "z", "y"], newcomer("c")));
    for refused in [
        offering(&["x", "w"], newcomer("d")),
        Join { protocol_type: "connect".into(), ..offering(&["z"], newcomer("d")) },
    ] {
        assert_eq!(only(scene.join(refused)), Err(ErrorCode::InconsistentGroupProtocol));
    }
    let answers = scene.join(offering(&["x", "y", "z"], again("a")));
    assert_eq!(answers[0].1.as_ref().unwrap().protocol, "z");
}

#[test]
fn limits_refuse_growth_and_nothing_else() {
    let mut scene = Scene::default();
    let sized = |bytes, id: &str| Join {
        protocols: vec![Protocol { name: "range".to_owned(), metadata: vec![0; bytes] }],
        ..newcomer(id)
    };
    assert_eq!(only(scene.join(sized(MAX_MEMBER_BYTES + 1, "a"))), Err(ErrorCode::MessageTooLarge));
    let hasty = Join { session_timeout_ms: 999, ..newcomer("a") };
    assert_eq!(only(scene.join(hasty)), Err(ErrorCode::InvalidSessionTimeout));
    assert_eq!(scene.groups.delete(&"g".repeat(256), 0), Err(ErrorCode::InvalidGroupId));
    assert_eq!(scene.groups.iter().count(), 0);

    (0..MAX_MEMBERS).for_each(|number| drop(scene.join(newcomer(&number.to_string()))));
    assert_eq!(only(scene.join(newcomer("a"))), Err(ErrorCode::GroupMaxSizeReached));

    let mut scene = Scene::default();
    assert_eq!(scene.commit((Caller::OUTSIDER, None), "t", 1), ErrorCode::None);
    scene.groups.bytes += MAX_BYTES;
    assert_eq!(only(scene.join(newcomer("a"))), Err(ErrorCode::PolicyViolation));
    assert_eq!(scene.commit((Caller::OUTSIDER, None), "u", 1), ErrorCode::PolicyViolation);
    assert_eq!(scene.commit((Caller::OUTSIDER, None), "t", 2), ErrorCode::None);
}

#[test]
fn existing_group_goes_on_within_its_headroom_while_new_ones_are_refused() {
    let mut scene = Scene::default();
    scene.commit((Caller::OUTSIDER, None), "t", 0);
    for id in 1..1_000 {
        scene.groups.limit(0, 10_000);
        let open = Transaction { producer: Producer { id, epoch: 0 }, serial: 1 };
        assert_eq!(scene.groups.begin_transaction("new", open, id), Err(ErrorCode::PolicyViolation));
        scene.groups.begin_transaction("g", open, id).unwrap();
        assert_eq!(scene.commit((Caller::OUTSIDER, Some(open.producer)), "t", id as i64), ErrorCode::None);
        scene.groups.end_transaction("g", open, true, id);
    }
    assert!(only(scene.join(newcomer("a"))).is_ok());
    assert_eq!((scene.offset("t"), scene.groups.count()), (Some(999), 1));
    let protocols = vec![Protocol { name: "range".to_owned(), metadata: vec![0; 9_500] }];
    assert_eq!(only(scene.join(Join { protocols, ..newcomer("b") })), Err(ErrorCode::PolicyViolation));
}

#[test]
fn sessions_keep_their_time_when_the_clock_is_set() {
    let mut scene = Scene::of_two(|join| join);
    scene.groups.shift_timeouts(1 << 40);
    for (after_ms, members) in [(SESSION_MS - 1, 2), (SESSION_MS, 0)] {
        scene.groups.expire_members((1 << 40) + after_ms);
        assert_eq!(scene.groups.get("g").unwrap().membership.members().len(), members);
    }
}

#[test]
fn offsets_expire_unless_a_member_uses_them() {
    let mut scene = Scene::of_two(|join| join);
    for topic in ["t", "unused"] {
        scene.commit((member("a", 2), None), topic, 1);
    }
    let sweep = |scene: &mut Scene, now| {
        scene.groups.expire_offsets(now, RETENTION_MS, |_, _| false);
        (scene.offset("t"), scene.offset("unused"))
    };
    assert_eq!(sweep(&mut scene, RETENTION_MS - 1), (Some(1), Some(1)));
    assert_eq!(sweep(&mut scene, RETENTION_MS), (Some(1), None));
    scene.pass(RETENTION_MS);
    assert_eq!(sweep(&mut scene, 2 * RETENTION_MS - 1), (Some(1), None));
    assert_eq!(sweep(&mut scene, 2 * RETENTION_MS), (None, None));
    scene.settle();
    assert_eq!((scene.table.entries(), scene.groups.bytes), (Vec::new(), 0));
}

#[test]
fn offsets_end_at_their_own_time_or_with_their_stream() {
    let mut scene = Scene::default();
    let brief = Offset { expires_at: Some(5), ..Offset::default() };
    let offsets = vec![(partition("brief"), brief), (partition("t"), Offset::default())];
    scene.groups.commit("g", (Caller::OUTSIDER, None), offsets, 0).unwrap();
    scene.groups.expire_offsets(5, RETENTION_MS, |_, _| false);
    assert_eq!((scene.offset("brief"), scene.offset("t")), (None, Some(0)));
    scene.groups.expire_offsets(5, RETENTION_MS, |_, _| true);
    assert!(scene.groups.get("g").is_none());
}

#[test]
fn only_what_no_member_uses_is_deleted() {
    let mut scene = Scene::of_two(|join| join);
    for topic in ["t", "unused"] {
        scene.commit((member("a", 2), None), topic, 1);
    }
    let codes = scene.groups.delete_offsets("g", &[partition("t"), partition("unused")], 0);
    assert_eq!(codes, Ok(vec![ErrorCode::GroupSubscribedToTopic, ErrorCode::None]));
    assert_eq!((scene.offset("t"), scene.offset("unused")), (Some(1), None));
    assert_eq!(scene.groups.delete("g", 0), Err(ErrorCode::NonEmptyGroup));
    scene.now += SESSION_MS;
    assert_eq!(scene.groups.delete("g", scene.now), Ok(()));
    assert_eq!(scene.groups.delete("g", scene.now), Err(ErrorCode::GroupIdNotFound));
    scene.settle();
    assert_eq!(scene.table.entries(), []);
}

#[test]
fn offsets_of_a_transaction_wait_for_its_commit() {
    let mut scene = Scene::default();
    let (first, second) = (transaction(1, 1), transaction(1, 2));
    let by = (Caller::OUTSIDER, Some(first.producer));
    assert_eq!(scene.commit(by, "t", 4), ErrorCode::InvalidTxnState);
    scene.groups.begin_transaction("g", first, 0).unwrap();
    assert_eq!(scene.commit(by, "t", 5), ErrorCode::None);
    scene.fail_over();
    assert!(
        scene.offset("t").is_none() && scene.groups.get("g").unwrap().offsets.is_unstable(&partition("t"))
    );
    scene.groups.end_transaction("g", first, true, 0);
    assert_eq!(scene.offset("t"), Some(5));

    // A former coordinator repeats itself.
    assert_eq!(scene.groups.begin_transaction("g", first, 0), Err(ErrorCode::ProducerFenced));
    scene.groups.begin_transaction("g", second, 0).unwrap();
    scene.commit(by, "t", 6);
    scene.groups.end_transaction("g", first, true, 0);
    assert_eq!(scene.groups.delete("g", 0), Err(ErrorCode::NonEmptyGroup));
    scene.groups.end_transaction("g", transaction(2, 2), false, 0);
    scene.fail_over();
    assert_eq!(scene.commit(by, "t", 7), ErrorCode::InvalidProducerEpoch);
    assert!(
        scene.offset("t") == Some(5) && !scene.groups.get("g").unwrap().offsets.is_unstable(&partition("t"))
    );
}

#[test]
fn stored_bytes_are_those_of_version_1() {
    let mut scene = Scene::default();
    scene.join(Join { client_id: "c".into(), host: "h".into(), ..named(offering(&["p"], newcomer("a"))) });
    scene.sync(member("a", 1), &[("a", b"A")]);
    let offset = Offset {
        next: 5,
        leader_epoch: 2,
        metadata: "m".into(),
        stream: 9,
        committed_at: 3,
        expires_at: None,
    };
    scene.groups.begin_transaction("g", transaction(1, 4), 0).unwrap();
    for producer in [None, Some(transaction(1, 4).producer)] {
        scene
            .groups
            .commit("g", (member("a", 1), producer), vec![(partition("t"), offset.clone())], 0)
            .unwrap();
    }
    scene.settle();
    let offset = b"\x01\0\0\0\0\0\0\0\x05\0\0\0\x02\x02m\0\0\0\0\0\0\0\x09\
        \0\0\0\0\0\0\0\x03\xff\xff\xff\xff\xff\xff\xff\xff";
    let expected: [(&[u8], &[u8]); 5] = [
        (b"g\0\x01g", b"\x01\0\0\0\x01\x09consumer\x02p\x02a\0\0\0\0\0\0\0\0"),
        (b"m\0\x01g\0\x01a", b"\x01\x07static\x02c\x02h\0\0\x27\x10\0\0\x0f\xa0\x02\x02p\x01\x02A"),
        (b"o\0\x01g\0\x01t\0\0\0\0", offset),
        (b"p\0\x01g\0\0\0\0\0\0\0\x07", b"\x01\0\x01\0\0\0\0\0\0\0\x04\xff\xff\xff\xff\xff\xff\xff\xff"),
        (b"q\0\x01g\0\0\0\0\0\0\0\x07\0\x01t\0\0\0\0", offset),
    ];
    let mut entries = scene.table.entries();
    assert_eq!(entries, expected.map(|(key, value)| (key.to_vec(), value.to_vec())));
    assert_eq!(
        Groups::load(&entries, 0).unwrap().get("g").unwrap().offsets,
        scene.groups.get("g").unwrap().offsets
    );
    entries[0].1[0] = 2;
    assert_eq!(Groups::load(&entries, 0).unwrap_err(), TableError::Version(2));
}
