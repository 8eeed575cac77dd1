"""How capacity grows with a cluster, told from each node's work under the same load: `benches/cluster BINARY sizes`.

The nodes share this machine's cores, so no larger cluster is faster here. With a machine for each node, a cluster is
full when its busiest node is. The load must leave the cores idle part of the time, or the nodes' shares are the
scheduler's.
"""

import argparse
import collections
import contextlib
import statistics
import time

import checks
from measuring import show_cells, show_heading
from processes import QUORUM, Load, Node, posthouse_cluster

REPLICAS = 3
# Of producers, and of consumers. Every size divides it.
CLIENTS = 45
# Groups get queues by a hash of their names, so only many queues load them evenly.
QUEUES_PER_CLIENT = 8
IDLE_SECONDS = 4
PATIENCE = 90


def sizes(options: argparse.Namespace) -> None:
    clusters: list[tuple[int, int | None]] = [(3, 6), (5, 10), (9, 18), (9, None)]
    if options.default_groups:
        clusters = [(3, None), (5, None), (9, None)]
    print(f"{options.rate:,} messages of 1 KiB a second, over {CLIENTS * QUEUES_PER_CLIENT} quorum queues\n")
    show_heading(
        *("nodes", "groups", "most led by a node", "CPU per message, us: busiest node", "mean"),
        *("written per message, bytes: busiest node", "mean", "idle, % of a core: mean", "cores in use", "capacity"),
    )
    busiest_of_three = None
    for count, groups in clusters:
        settings = {"POSTHOUSE__CLUSTER__REPLICAS": str(REPLICAS)}
        if groups:
            settings["POSTHOUSE__CLUSTER__GROUPS"] = str(groups)
        with posthouse_cluster(options.binary, count, settings) as nodes:
            led = settle(nodes)
            cpu, written, cores = work(nodes, options.rate, options.seconds)
            idle = idle_share(nodes)
        busiest_of_three = busiest_of_three or max(cpu)
        per_message = (f"{pick(values):,.0f}" for values in (cpu, written) for pick in (max, statistics.mean))
        show_cells(
            *(str(count), str(led.total()), str(max(led.values())), *per_message),
            *(f"{100 * idle:.1f}", f"{cores:.2f}", f"{busiest_of_three / max(cpu):.2f}x"),
        )


def replicas(node: Node) -> dict[str, dict[str, str]]:
    """The state of each replica of the queues' groups, by group and node."""
    groups: dict[str, dict[str, str]] = collections.defaultdict(dict)
    for group, name, state in node.ctl("list_replicas", "group", "node", "state"):
        if group != "definitions":
            groups[group][name] = state
    return groups


def settle(nodes: list[Node]) -> collections.Counter[str]:
    """Waits until replicas are placed, and spreads the leaders. Returns how many groups each node leads."""

    def is_placed() -> bool:
        time.sleep(0.3)
        wanted = ["follower"] * (REPLICAS - 1) + ["leader"]
        return {tuple(sorted(group.values())) for group in replicas(nodes[0]).values()} == {tuple(wanted)}

    checks.until(is_placed, f"each group has a leader and {REPLICAS} replicas", PATIENCE)
    for node in nodes:
        node.ctl("rebalance")
    checks.until(is_placed, "each group has a leader again", PATIENCE)
    groups = replicas(nodes[0]).values()
    return collections.Counter(name for group in groups for name, state in group.items() if state == "leader")


def work(nodes: list[Node], rate: int, seconds: float) -> tuple[list[float], list[float], float]:
    """Each node's microseconds of CPU and bytes written, per message of the cluster, and the cores of all nodes.

    Every node has its share of the clients, wherever their queues' leaders are. Declarations and logins are left out.
    """
    clients = CLIENTS // len(nodes)
    queues = clients * QUEUES_PER_CLIENT
    flags = [
        *(*QUORUM, "--size", "1024", "--confirm", "100", "--ack-every", "1", "--rate", str(rate / len(nodes))),
        *("--producers", str(clients), "--consumers", str(clients), "--queues", str(queues)),
        *("--keys", str(QUEUES_PER_CLIENT)),
    ]
    with contextlib.ExitStack() as stack:
        loads = [Load(node, *flags, "--name", f"load{number}") for number, node in enumerate(nodes)]
        for load in loads:
            stack.callback(load.stop)
        for load in loads:
            load.await_report()
        time.sleep(1)
        began = time.monotonic()
        before = [(node.cpu_seconds(), node.written_bytes()) for node in nodes]
        time.sleep(seconds)
        used = [
            (node.cpu_seconds() - cpu, node.written_bytes() - written)
            for node, (cpu, written) in zip(nodes, before, strict=True)
        ]
        confirmed = sum(load.rate(began, began + seconds) for load in loads)
    checks.true(confirmed > 0.9 * rate, f"expected {rate} confirms a second, got {confirmed:.0f}")
    messages, cores = confirmed * seconds, sum(cpu for cpu, _ in used) / seconds
    return [1e6 * cpu / messages for cpu, _ in used], [written / messages for _, written in used], cores


def idle_share(nodes: list[Node]) -> float:
    """The mean node's share of a core without clients."""
    time.sleep(1)
    before = sum(node.cpu_seconds() for node in nodes)
    time.sleep(IDLE_SECONDS)
    return (sum(node.cpu_seconds() for node in nodes) - before) / IDLE_SECONDS / len(nodes)
