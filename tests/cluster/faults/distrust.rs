//! Nodes whose files are damaged while they are down: the end of the log, definitions, checkpoint and identity.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Options, Queue, TIMEOUT, program};

use crate::cluster::Cluster;
use crate::cluster::membership::first_member::{await_line, kill, spawn, store};
use crate::cluster::replication::replicated::quorum;
use crate::management::eventually;

const KEY: &str = "the.binding.key";

/// Damages a file at an offset.
type Harm = fn(&Path, u64);

const TRUNCATE: Harm = |path, at| open(path).set_len(at).unwrap();
const REMOVE: Harm = |path, _| fs::remove_file(path).unwrap();
const FLIP: Harm =
    |path, at| open(path).write_all_at(&[fs::read(path).unwrap()[at as usize] ^ 1], at).unwrap();
const ZERO: Harm = |path, at| {
    let length = fs::metadata(path).unwrap().len();
    [at, length].into_iter().for_each(|length| TRUNCATE(path, length));
};

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

fn places(path: &Path, text: &str) -> Vec<u64> {
    let ascii: String =
        fs::read(path).unwrap_or_default().into_iter().map(|byte| char::from(byte.min(127))).collect();
    ascii.match_indices(text).map(|(at, _)| at as u64).collect()
}

fn body(number: u32) -> String {
    format!("<order {number}>")
}

/// Harms a node's log at a message. Returns `None` if the log lacks it.
fn harm_log(node: &Broker, number: u32, harm: Harm) -> Option<()> {
    let mut files = fs::read_dir(node.data_dir().join("wal")).unwrap().map(|file| file.unwrap().path());
    files.find_map(|path| places(&path, &body(number)).first().map(|at| harm(&path, *at)))
}

fn publish(node: &Broker, numbers: Range<u32>) {
    let mut peer = node.peer();
    numbers.for_each(|number| store(&mut peer, ("amq.direct", KEY), &body(number), persistent()));
}

#[track_caller]
fn expect(node: &Broker, queue: &str, numbers: Range<u32>) {
    let mut peer = node.peer();
    for number in numbers {
        assert_eq!(String::from_utf8_lossy(&eventually(|| peer.get(1, queue, true)).body), body(number));
    }
    assert!(peer.get(1, queue, true).is_none());
}

/// Returns what `posthouse check` prints about a damaged directory.
#[track_caller]
fn damage_of(node: &Broker) -> String {
    let output = program().arg("check").arg(node.data_dir()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn declare(node: &Broker, queue: &Queue<'_>, name: &str) {
    let mut peer = node.peer();
    peer.declare(1, queue);
    peer.bind(1, name, "amq.direct", KEY);
}

/// Returns a stopped cluster with twenty messages, of which the nodes after the second have only five.
fn killed_cluster(nodes: usize) -> Cluster {
    // With a node offline, damage must show even so.
    let mut cluster =
        Cluster::start_nodes(nodes, |_, options| options.set("POSTHOUSE__CLUSTER__SYNC_TWICE", false));
    declare(&cluster.nodes[0], &quorum("orders"), "orders");
    store(&mut with_classic(&cluster.nodes[1]), ("", "classic"), &body(100), persistent());
    publish(&cluster.nodes[0], 0..5);
    cluster.nodes[2..].iter_mut().for_each(Broker::kill);
    publish(&cluster.nodes[0], 5..20);
    cluster.nodes[..2].iter_mut().for_each(Broker::kill);
    cluster
}

fn with_classic(node: &Broker) -> posthouse_testkit::Peer {
    let mut peer = node.peer();
    peer.declare(1, &Queue::durable("classic"));
    peer
}

fn start_together(nodes: &mut [Broker]) {
    thread::scope(|scope| nodes.iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again())));
}

pub(in crate::cluster) fn await_health(node: &Broker) {
    eventually(|| (node.http().ask("GET", "health/checks/defects").0 == 200).then_some(()));
}

/// The second node has lost confirmed messages, and meets the third, which never had them, before the first.
fn heal_lost_end(number: u32, harm: Harm) -> Cluster {
    let mut cluster = killed_cluster(3);
    cluster.nodes[1].check();
    harm_log(&cluster.nodes[1], number, harm).unwrap();
    assert!(damage_of(&cluster.nodes[1]).contains("log positions"));
    let damaged = spawn(cluster.nodes[1].data_dir(), &cluster.options[1]);
    cluster.nodes[2].start_again();
    await_line(&damaged, "replica cannot vote");
    let refusal = cluster.nodes[1].ctl_refused(&["check_defects"]);
    assert!(refusal.contains("its log is damaged"), "{refusal}");
    // A restart does not make it forget.
    kill(damaged);
    damage_of(&cluster.nodes[1]);
    start_together(&mut cluster.nodes[..2]);
    await_health(&cluster.nodes[1]);
    cluster.let_lead(1);
    cluster.nodes[0].kill();
    expect(&cluster.nodes[1], "orders", 0..20);
    cluster
}

#[test]
fn node_with_a_truncated_log_elects_nobody_and_heals_with_its_classic_queues() {
    let mut cluster = heal_lost_end(10, TRUNCATE);
    expect(&cluster.nodes[1], "classic", 100..101);
    cluster.nodes[1].stop();
    cluster.nodes[1].check();
}

#[test]
fn node_without_its_last_log_file_elects_nobody_and_heals() {
    heal_lost_end(19, REMOVE);
}

#[test]
fn one_of_two_nodes_heals_from_the_other_and_reports_a_defect_until_then() {
    let mut cluster = killed_cluster(2);
    harm_log(&cluster.nodes[1], 19, FLIP).unwrap();
    start_together(&mut cluster.nodes);
    await_health(&cluster.nodes[1]);
    let states = cluster.nodes[1].ctl(&["list_replicas"]);
    assert!(!states.contains("learner"), "{states}");
    cluster.let_lead(1);
    expect(&cluster.nodes[1], "orders", 0..20);
}

#[test]
fn longest_log_continues_when_no_node_has_the_end() {
    let mut cluster = killed_cluster(3);
    harm_log(&cluster.nodes[0], 10, TRUNCATE).unwrap();
    harm_log(&cluster.nodes[1], 17, ZERO).unwrap();
    start_together(&mut cluster.nodes);
    assert!(cluster.nodes[1].log().contains("messages may be lost"));
    publish(&cluster.nodes[2], 17..20);
    cluster.nodes.iter().for_each(await_health);
    cluster.nodes.iter_mut().for_each(Broker::kill);
    start_together(&mut cluster.nodes);
    expect(&cluster.nodes[0], "orders", 0..20);
}

/// Damages the four files that have spares at once, in each way.
fn repair_from_spares(change: impl Fn(Options) -> Options, harms: &[Harm]) {
    let mut cluster = Cluster::start_nodes(3, |_, options| change(options));
    let node = &mut cluster.nodes[1];
    declare(node, &quorum("orders"), "orders");
    declare(node, &Queue::durable("classic"), "classic");
    publish(node, 0..1);
    for (number, harm) in (1..).zip(harms) {
        node.stop();
        for file in
            fs::read_dir(node.data_dir()).unwrap().map(|file| file.unwrap().path()).collect::<Vec<_>>()
        {
            let offsets = match file.file_name().unwrap().to_str().unwrap() {
                "meta.redb" => [places(&file, KEY), vec![4100]].concat(),
                "NODE" => places(&file, "\nboot").into_iter().map(|at| at - 1).collect(),
                "FORMAT" => vec![34],
                name if name.starts_with("checkpoint-") => vec![70],
                _ => continue,
            };
            offsets.into_iter().take_while(|_| file.exists()).for_each(|at| harm(&file, at));
        }
        let settings = cluster.options[1].settings.iter().map(|(variable, value)| (variable, value));
        let output = program().envs(settings).arg("check").arg(node.data_dir()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert_eq!((output.status.code(), said.matches("damage: ").count()), (Some(1), 4), "{output:?}");
        node.start_again();
        eventually(|| (node.log().matches("damage repaired").count() == 4).then_some(()));
        assert!(
            node.ctl(&["scrub_status", "node", "repairs"])
                .contains(&format!("{}\t4\n", crate::cluster::name(1)))
        );
        publish(node, number..number + 1);
    }
    cluster.let_lead(1);
    for queue in ["orders", "classic"] {
        expect(&cluster.nodes[1], queue, 0..harms.len() as u32 + 1);
    }
}

#[test]
fn damaged_definitions_checkpoint_identity_and_format_are_repaired() {
    repair_from_spares(|options| options, &[FLIP, TRUNCATE, REMOVE]);
}

#[test]
fn encrypted_node_is_repaired_too() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    fs::write(keys.path(), "5a".repeat(32)).unwrap();
    repair_from_spares(
        |options| options.set("POSTHOUSE__ENCRYPTION__KEY_FILE", keys.path().display()),
        &[TRUNCATE],
    );
}

#[test]
fn crash_between_the_copies_is_no_damage_and_one_during_a_repair_loses_nothing() {
    let mut cluster = Cluster::start();
    declare(&cluster.nodes[1], &Queue::durable("classic"), "classic");
    publish(&cluster.nodes[1], 0..1);
    let [other, node, _] = &mut cluster.nodes[..] else { panic!() };
    node.fail_at("definitions.before_spare", "pause");
    thread::scope(|scope| {
        scope.spawn(|| other.ctl(&["add_vhost", "shop"]));
        node.await_fail_point("definitions.before_spare");
        node.kill();
    });
    node.check();
    REMOVE(&node.data_dir().join("meta.redb"), 0);
    let options = cluster.options[1].clone().set("FAILPOINTS", format!("{}=abort", "definitions.rebuilt"));
    assert!(!spawn(node.data_dir(), &options).wait(TIMEOUT).success());
    assert!(node.data_dir().join("meta.redb.new").exists());
    node.start_again();
    expect(node, "classic", 0..1);
    cluster.all_print(&[1], &["list_vhosts"], "shop");
}

#[test]
fn standalone_broker_reports_a_lost_end_and_refuses_a_flipped_binding() {
    let options = Options::log().standalone("it has no spare copies");
    let mut broker = Broker::start(options.clone());
    declare(&broker, &Queue::durable("classic"), "classic");
    publish(&broker, 0..5);
    broker.kill();
    harm_log(&broker, 3, ZERO).unwrap();
    damage_of(&broker);
    broker.start_again();
    await_line(broker.process(), "damage found");
    publish(&broker, 3..6);
    broker.kill();
    broker.start_again();
    expect(&broker, "classic", 0..6);
    broker.stop();
    let file = broker.data_dir().join("meta.redb");
    places(&file, KEY).into_iter().for_each(|at| FLIP(&file, at));
    let mut refused = broker.attempt_start(&options);
    assert_eq!(refused.wait(TIMEOUT).code(), Some(1));
    await_line(&refused, "meta.redb: the file is damaged");
}
