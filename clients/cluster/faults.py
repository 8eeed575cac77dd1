"""Disturbs a cluster in every way that machines, networks and operators do, while clients publish to queues of every
type, at once and for later, consume from them and their dead letters, declare and delete queues, and speak MQTT.
Workers of AMQP 0-9-1, AMQP 1.0, STOMP, OpenWire and Kafka use transactions, and producers of OpenWire, Kafka and the
stream protocol repeat what is not confirmed. Checks that nothing confirmed is lost, that whatever comes twice says so,
that order and offsets are kept, that commits are whole, that all nodes have the same queues and messages, and that
nobody has to help.

The broker's binary is in POSTHOUSE. Without options a sample of the quick faults is run, and with POSTHOUSE_LONG each
fault once. Prints the seed, and after each fault the longest time in which a publisher at one of the other nodes got
no confirm. A run that fails keeps its history, and the nodes' logs and data.

With --five-nodes, queues have three or five replicas, streams are tiered to S3, and further faults move queues and
replicas and disturb uploads. A run with --hours fails unless each of these has happened.
"""

import argparse
import faulthandler
import itertools
import os
import pathlib
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "lib"))
import hosts  # noqa: E402
import needs  # noqa: E402
import tally  # noqa: E402
import placement  # noqa: E402
from audit import audit  # noqa: E402
from checks import Failed, equal, true  # noqa: E402
from cluster import Cluster, running  # noqa: E402
from drives import HAS_POWER_CUTS  # noqa: E402
from kinds import copies, disks, files, homes, members, moves, network, points, processes, tiering, unfit  # noqa: E402
from kinds.combined import combined_with  # noqa: E402
from scene import Scene  # noqa: E402
from summary import Summary  # noqa: E402
from work import BACKLOG, QUEUE, STREAM, Clients  # noqa: E402

# It may return a remark on what happened.
Fault = Callable[[Scene], str | None]

QUICK: list[Fault] = [
    processes.killed,
    processes.killed_with_another,
    processes.killed_while_refusing,
    processes.power_cut,
    processes.power_cut_of_a_lone_leader,
    processes.stopped,
    processes.paused,
    processes.clock_ahead,
    processes.clock_behind,
    network.cut_off,
    network.cut_off_for_long,
    network.cut_off_with_a_consumer,
    network.misses_a_redeclaration,
    network.not_heard,
    network.deaf,
    network.cut_from_one,
    network.loses_packets,
    network.slow_link,
    network.connections_reset,
    network.connections_reset_one_way,
    disks.disk_full,
    disks.loses_its_data,
    disks.killed_while_copying,
    files.damaged_before_a_power_cut,
    members.drained,
    homes.killed_for_long,
    homes.cut_off_with_subscribers,
    homes.lost_with_buffered_messages,
]
AT_FAIL_POINTS: list[Fault] = [*points.INTERRUPTED, points.replaced_during_a_commit, copies.point_in_promotion]
SLOW: list[Fault] = [
    processes.paused_for_long,
    network.misses_a_declaration,
    network.deletes_too_late,
    network.ring_of_cuts,
    network.pauses_in_a_minority,
    disks.disk_slow,
    disks.killed_after_a_snapshot,
    disks.away_for_longer_than_the_log,
    disks.bit_flips_in_the_log,
    disks.bit_flips_in_a_segment,
    disks.backup_starts_beside_it,
    disks.copy_starts_beside_it,
    disks.restored_from_a_backup,
    members.drained_in_turn,
    members.forgotten,
    members.grows_and_shrinks,
    homes.retired_with_scheduled_messages,
    *files.DAMAGED,
    files.damaged_blocks_on_all_nodes,
    unfit.filled_through_the_largest_disk,
    unfit.away_while_disks_are_small,
    unfit.starts_on_a_full_disk,
    unfit.clock_far_off,
    copies.restored_under_load,
    copies.promoted_under_load,
    *AT_FAIL_POINTS,
]
ON_FIVE_NODES: list[Fault] = [
    network.leader_cut_from_an_outsider,
    processes.two_down_at_once,
    moves.sessions_moved,
    moves.queues_moved,
    moves.queue_move_cancelled,
    moves.rebalanced,
    moves.rebalance_cancelled,
    moves.decommissioned_and_rejoined,
    moves.decommission_cancelled,
    moves.replaced_automatically,
    moves.replacement_cancelled,
    tiering.s3_closed,
    tiering.s3_silent,
    *moves.CRASHES,
    *tiering.CRASHES,
]
# They add two nodes to three, and count on a replica on each.
GROWING = {members.grows_and_shrinks, network.ring_of_cuts}
ON_THREE_NODES = {*GROWING, files.damaged_before_a_power_cut, files.damaged_blocks_on_all_nodes}
POWER_CUTS = {processes.power_cut, processes.power_cut_of_a_lone_leader}
STANDALONE = {processes.killed, processes.stopped, processes.power_cut, unfit.starts_on_a_full_disk}
STANDALONE |= {copies.restored_under_load, copies.promoted_under_load, copies.point_in_promotion}
COMBINABLE = {processes.killed, processes.killed_with_another, processes.paused, network.cut_off, *POWER_CUTS}
COMBINABLE |= {disks.loses_its_data, disks.away_for_longer_than_the_log, *files.DAMAGED, *points.INTERRUPTED}
# One round in so many combines faults, unless the run is a sample or names its faults.
ROUNDS_PER_COMBINATION = 6
SAMPLE_ROUNDS = 3
# Nothing else shows a missing sync of a node. The seed chooses the rest of a sample.
IN_EVERY_SAMPLE = {processes.power_cut, files.damaged_before_a_power_cut}
# On a busy machine, unlimited publishers may outrun a consumer, which each round waits for.
SAMPLE_PACE = 3
# The long form has the machine to itself. Without a limit, its rounds still take three times as long on two cores.
LONG_PACE = 10
ROUNDS_PER_AUDIT = 5
# After which a client that waits for an answer is taken to wait for ever.
ROUND_SECONDS = 600

# With --timed: the longest pause, and the faults in which confirms and deliveries must keep to it.
PROMISED_SECONDS = 3
CONFIRMS_GO_ON = {
    *("killed", "killed_while_refusing", "stopped", "paused", "paused_for_long", "clock_ahead", "clock_behind"),
    *("cut_off", "cut_off_for_long", "cut_off_with_a_consumer", "not_heard", "deaf", "cut_from_one"),
    *("away_for_longer_than_the_log", "drained", "forgotten"),
    *("killed_for_long", "cut_off_with_subscribers"),
}
DELIVERIES_GO_ON = {"drained", "forgotten", "grows_and_shrinks"}


def main() -> None:
    options = parse_options()
    hosts.isolate()
    print(f"seed {options.seed}", flush=True)
    signal.signal(signal.SIGALRM, give_up)
    founders, settings = 1 if options.standalone else 3, {}
    if options.five_nodes:
        founders, settings = 5, moves.SETTINGS | tiering.SETTINGS
    elif not options.standalone and not options.is_sample:  # For GROWING.
        settings = {"POSTHOUSE__CLUSTER__REPLICAS": "all", "POSTHOUSE__CLUSTER__GROUPS": "6"}
    with running(None, founders, options.history, settings, has_store=options.five_nodes) as cluster:
        choose_faults(cluster, options)
        if disks.killed_after_a_snapshot in options.faults:
            cluster.compact_definitions()
        run(cluster, options)


def parse_options() -> argparse.Namespace:
    """Adds `is_sample`."""
    names = [fault.__name__ for fault in QUICK + SLOW + ON_FIVE_NODES]
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"faults: {', '.join(names)}")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--rounds", type=positive(int), help="run so many faults")
    length.add_argument("--hours", type=positive(float), help="run faults for so long")
    parser.add_argument("--pace", type=positive(float), help="messages a second of each publisher")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="chooses and combines the faults")
    parser.add_argument("--only", nargs="+", choices=names, metavar="FAULT", help="run these faults only")
    parser.add_argument("--without", nargs="+", choices=names, metavar="FAULT", default=[], help="leave these out")
    parser.add_argument("--timed", action="store_true", help="limit pauses: for a release build on a quiet machine")
    parser.add_argument("--combined", action="store_true", help="combine faults in every round")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--five-nodes", action="store_true", help="also move queues and replicas, and tier streams")
    size.add_argument("--standalone", action="store_true", help="disturb one broker instead of a cluster")
    parser.add_argument("--history", type=pathlib.Path, metavar="FILE", help="keep the history there, for judge.py")
    options = parser.parse_args()
    is_specified = options.rounds or options.hours or options.only or options.combined or options.five_nodes
    options.is_sample = not (is_specified or os.environ.get("POSTHOUSE_LONG"))
    if not is_specified and not options.pace:
        options.pace = SAMPLE_PACE if options.is_sample else LONG_PACE
    return options


def choose_faults(cluster: Cluster, options: argparse.Namespace) -> None:
    """Adds `faults` to the options: the kinds that are wanted, and possible here."""
    faults = [
        fault
        for fault in (QUICK if options.is_sample else QUICK + SLOW + ON_FIVE_NODES)
        if fault not in (ON_THREE_NODES if options.five_nodes else ON_FIVE_NODES)
        if fault.__name__ in (options.only or [fault.__name__]) and fault.__name__ not in options.without
        if fault in STANDALONE or not options.standalone
    ]
    if {*moves.CRASHES, *tiering.CRASHES}.intersection(faults):
        true(cluster.members[0].has_fail_points(), "expected a build with --features fail-points")
    for kinds, is_possible, need in (
        ({*POWER_CUTS, files.damaged_before_a_power_cut}, HAS_POWER_CUTS, needs.LOOP_DEVICES),
        (AT_FAIL_POINTS, cluster.members[0].has_fail_points(), "a build with --features fail-points"),
    ):
        if not is_possible and (left_out := [fault.__name__ for fault in faults if fault in kinds]):
            tally.skip(", ".join(left_out), need)
            faults = [fault for fault in faults if fault not in kinds]
    combinable = [fault for fault in faults if fault in COMBINABLE and not options.standalone]
    combined = [combined_with(combinable)] if combinable else []
    if options.combined:
        faults = combined
    elif options.is_sample:
        random.Random(options.seed).shuffle(faults)
        faults = sorted(faults, key=lambda fault: fault not in IN_EVERY_SAMPLE)[:SAMPLE_ROUNDS]
    elif not options.only:
        faults += combined * (len(faults) // (ROUNDS_PER_COMBINATION - 1))
    true(faults, "no fault is left")
    options.faults = faults
    if not options.rounds and not options.hours:
        options.rounds = len(faults)


def positive(kind: type[float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not kind(text) > 0:
            raise argparse.ArgumentTypeError(f"expected a number above 0, got {text}")
        return kind(text)

    return number


def give_up(*_: object) -> None:
    raise Failed(f"a round has not ended after {ROUND_SECONDS} s")


def run(cluster: Cluster, options: argparse.Namespace) -> None:
    clients = Clients(cluster, random.Random(options.seed), options.pace)
    summary, rounds = Summary(cluster, clients), schedule(options)
    try:
        clients.start()
        if options.five_nodes:
            clients.begin_tiering().await_uploads()
            placement.settle(cluster)
            for queue, count in {QUEUE: 3, BACKLOG: 5, STREAM: 5}.items():
                placement.await_replicas(cluster, queue, count)
        for first in rounds:
            with clients.publishing():
                for fault, seed in itertools.chain([first], itertools.islice(rounds, ROUNDS_PER_AUDIT - 1)):
                    signal.alarm(ROUND_SECONDS)
                    disturb(cluster, clients, fault, random.Random(seed), summary, options.timed)
            signal.alarm(ROUND_SECONDS)
            audit(cluster, clients)
            cluster.check_nodes()
            summary.audits += 1
    finally:
        signal.alarm(0)
        clients.end()
        summary.print()
    if options.hours:
        wanted = {fault.__name__ for fault in options.faults if fault in ON_FIVE_NODES}
        equal(sorted(wanted - set(summary.rows)), [], "faults for which the run was too short")
    if options.timed:
        rows = summary.rows.items()
        late = [kind for kind, row in rows if kind in CONFIRMS_GO_ON and row.confirms > PROMISED_SECONDS]
        late += [kind for kind, row in rows if kind in DELIVERIES_GO_ON and row.deliveries > PROMISED_SECONDS]
        equal(late, [], f"faults with a pause of more than {PROMISED_SECONDS} s")


def schedule(options: argparse.Namespace) -> Iterator[tuple[Fault, float]]:
    """Each fault once, in any order, before one comes again. Each round has a seed of its own.

    With --hours that holds separately for the faults of five nodes, which get every other round.
    """
    choose, began = random.Random(options.seed), time.monotonic()

    def shuffled(faults: list[Fault]) -> Iterator[Fault]:
        return (fault for _ in itertools.count() for fault in choose.sample(faults, len(faults)))

    favoured = [fault for fault in options.faults if options.hours and fault in ON_FIVE_NODES]
    pools = filter(None, [favoured, [fault for fault in options.faults if fault not in favoured]])
    for fault in itertools.islice(itertools.chain.from_iterable(zip(*map(shuffled, pools))), options.rounds):
        if options.hours and time.monotonic() - began > options.hours * 3600:
            return
        yield fault, choose.random()


def disturb(
    cluster: Cluster, clients: Clients, fault: Fault, choose: random.Random, summary: Summary, is_timed: bool
) -> None:
    """Runs a fault, and checks that the clients get over it."""
    kind = fault.__name__
    cluster.await_members()
    scene = Scene(cluster, clients, choose, is_timed, node=choose.choice([cluster.leader(QUEUE), *cluster.members]))
    clients.await_confirms()
    cluster.note(kind)
    for pulse in [*clients.confirms.values(), *clients.deliveries.values()]:
        pulse.reset()
    began = time.strftime("%H:%M:%S")
    try:
        remark = fault(scene)
        clients.await_confirms()
        scene.wait()
        clients.await_deliveries(delayed_too=False)  # The audit waits for the others.
        clients.await_other_clients()
        if cluster.is_large:
            placement.settle(cluster)
        cluster.check_nodes()
    except BaseException as error:
        print(f"FAIL {kind} of {scene.node.name}, begun at {began}: {type(error).__name__}: {error}", flush=True)
        faulthandler.dump_traceback()  # It shows what a stuck client waits for.
        raise
    confirms = max(clients.confirms[other].longest_pause() for other in scene.others or [None])
    summary.add(kind, confirms, max(pulse.longest_pause() for pulse in clients.deliveries.values()))
    remark = f"; {remark}" if remark else ""
    print(f"{began} {scene.node.name} {kind}: longest pause {confirms:.1f} s{remark}", flush=True)


main()
