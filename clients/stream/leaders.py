"""What clients of the stream protocol see when a leader changes. cluster/faults.py checks their messages.

    stream/leaders.py     with posthouse's binary in POSTHOUSE
"""

import contextlib
import random
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import checks
import frames as f
from frames import Key, Peer, text
from kafka_nodes import PATIENCE_SECONDS, Node, started

STREAM = "numbers"
OFFSETS = 30_000
# During one change of leader.
NAMES_MAX = 5000
# How long a node repeats a request to store an offset.
REPEAT_SECONDS = 10


def address_of(node: Node) -> str:
    """Each start of a node gives it another port."""
    overview = node.api.get("overview")
    [own] = [it for it in overview["listeners"] if (it["node"], it["protocol"]) == (overview["node"], "stream")]
    return f"127.0.0.1:{own['port']}"


def connect(address: str) -> Peer:
    return Peer(address).log_in().open()


def leader_of(addresses: dict[Node, str]) -> Node:
    found = list[Node]()

    def is_known() -> bool:
        leader = connect(random.choice([*addresses.values()])).leader(STREAM)
        found.extend(node for node, address in addresses.items() if address == leader)
        return bool(found)

    checks.until(is_known, "the stream has a leader", PATIENCE_SECONDS)
    return found[0]


def kill_leader(addresses: dict[Node, str]) -> None:
    name, offset = text("app") + text(STREAM), struct.pack(">Q", 7)
    leader, peer = leader_of(addresses), connect(random.choice([*addresses.values()]))
    publisher = connect(addresses[leader])
    checks.until(lambda: publisher.declare(STREAM) == f.OK, "the leader takes a publisher", PATIENCE_SECONDS)
    publisher.publish(*(f.entry(number, b"earlier") for number in range(10)))
    publisher.outcomes(10)
    peer.send(Key.STORE_OFFSET, name, offset)
    checks.equal(peer.call(Key.QUERY_OFFSET, name).rest, offset, "the stored offset")
    # Storing an offset has no confirm, but a later message has.
    publisher.publish(f.entry(10, b"later"))
    checks.equal(publisher.outcomes(1), {10: f.OK}, "the outcome of a message")
    leader.kill()
    leader.start()
    leader.await_members(len(addresses))
    addresses[leader] = address_of(leader)
    leader_of(addresses)
    checks.equal(connect(addresses[leader]).call(Key.QUERY_OFFSET, name).rest, offset, "the offset after a kill")


def move_leader(addresses: dict[Node, str]) -> None:
    """Only the leader takes publishers and subscriptions, and tells even idle ones when it ceases to lead."""
    leader = leader_of(addresses)
    other = next(node for node in addresses if node is not leader)
    follower, publisher, reader = (connect(addresses[node]) for node in (other, leader, leader))
    codes = [follower.declare(STREAM), follower.subscribe(STREAM), publisher.declare(STREAM)]
    codes.append(reader.subscribe(STREAM, credit=0))
    checks.equal(codes, [f.NOT_AVAILABLE, f.NOT_AVAILABLE, f.OK, f.OK], "the codes of a follower and the leader")
    other.ctl("transfer_leadership", STREAM, str(other.name))
    for peer in (publisher, reader):
        peer.expect(Key.METADATA_UPDATE)

    def is_known() -> bool:
        named = {connect(address).leader(STREAM) for address in addresses.values()}
        return len(named) == 1 and named <= {*addresses.values()}

    checks.until(is_known, "all nodes name one leader", PATIENCE_SECONDS)


def store_offsets_through_a_follower(addresses: dict[Node, str]) -> None:
    """With a commit for each offset, the query would not be answered in time."""
    leader, name = leader_of(addresses), text("busy") + text(STREAM)
    follower = connect(next(address for node, address in addresses.items() if node is not leader))
    for offset in range(OFFSETS + 1):
        follower.send(Key.STORE_OFFSET, name, struct.pack(">Q", offset))
    checks.equal(follower.call(Key.QUERY_OFFSET, name).number(8), OFFSETS, "the last of many offsets")


def store_offsets_while_the_leader_changes(addresses: dict[Node, str], turn: int) -> None:
    """StoreOffset has no reply, so the broker itself must repeat what the old leader could not commit."""
    leader, prefix, names = leader_of(addresses), f"turn{turn}-", 0
    other, peer = next(node for node in addresses if node is not leader), connect(addresses[leader])
    checks.until(lambda: peer.declare(STREAM) == f.OK, "the leader takes a publisher", PATIENCE_SECONDS)
    # A change of leader lowers an offset beyond the end.
    peer.publish(f.entry(0, b"first"), f.entry(1, b"second"))
    peer.outcomes(2)
    with ThreadPoolExecutor() as pool:
        transfer = pool.submit(other.ctl, "transfer_leadership", STREAM, str(other.name))
        while names == 0 or (names < NAMES_MAX and not transfer.done()):
            for offset in (0, 1):
                peer.send(Key.STORE_OFFSET, text(f"{prefix}{names}"), text(STREAM), struct.pack(">Q", offset))
            names += 1
        transfer.result()
    peer.call(Key.QUERY_OFFSET, text(f"{prefix}{names - 1}"), text(STREAM))
    rows = [line.split("\t") for line in other.ctl("list_stream_tracking", STREAM, "--offset").splitlines()]
    # The listing has the offset that follows the stored one.
    stored = {row[1] for row in rows if row[0] == "offset" and row[2] == "2"}
    checks.equal({f"{prefix}{name}" for name in range(names)} - stored, set(), "the names without their last offset")


def store_later_offset(peer: Peer, name: bytes) -> None:
    def is_stored() -> bool:
        peer.send(Key.STORE_OFFSET, name, struct.pack(">Q", 1))
        return peer.code(Key.QUERY_OFFSET, name) == f.OK

    checks.until(is_stored, "the new leader stores an offset", PATIENCE_SECONDS)


def check_later_offset(peer: Peer, name: bytes, resumed_node: str) -> None:
    checks.until(lambda: peer.code(Key.QUERY_OFFSET, name) == f.OK, f"{resumed_node} is back", PATIENCE_SECONDS)
    checks.equal(peer.call(Key.QUERY_OFFSET, name).number(8), 1, f"the offset after {resumed_node}'s return")


def paused_leader_spares_a_later_offset(addresses: dict[Node, str]) -> None:
    leader, name = leader_of(addresses), text("late") + text(STREAM)
    followers = {node: address for node, address in addresses.items() if node is not leader}
    old, other = connect(addresses[leader]), connect(next(iter(followers.values())))
    checks.until(lambda: old.declare(STREAM) == f.OK, "the leader takes a publisher", PATIENCE_SECONDS)
    with contextlib.ExitStack() as pause:
        with contextlib.ExitStack() as pauses:
            for node in followers:
                pauses.enter_context(node.paused())
            old.send(Key.STORE_OFFSET, name, struct.pack(">Q", 0))
            # This answer needs no other node, and shows that the leader has read the offset.
            old.code(Key.DELETE_PUBLISHER, bytes([255]))
            expiry = time.monotonic() + REPEAT_SECONDS
            pause.enter_context(leader.paused())
        store_later_offset(other, name)
        checks.until(lambda: time.monotonic() > expiry, "the first offset is too old to repeat", PATIENCE_SECONDS)
    check_later_offset(old, name, "the old leader")


def follower_repeats_no_offset_beyond_its_time(addresses: dict[Node, str]) -> None:
    leader = leader_of(addresses)
    follower = next(node for node in addresses if node is not leader)
    others = [node for node in addresses if node is not follower]
    old, name = connect(addresses[follower]), text("expired") + text(STREAM)
    for node in others:
        node.kill()
    began = time.monotonic()

    def await_second(second: float) -> None:
        checks.until(lambda: time.monotonic() > began + second, f"{second} s have passed", PATIENCE_SECONDS)

    # The first request keeps the other two waiting, so that they share a batch.
    for second, key in (0, "ahead"), (1, "expired"), (REPEAT_SECONDS - 1, "behind"):
        await_second(second)
        old.send(Key.STORE_OFFSET, text(key), text(STREAM), struct.pack(">Q", 0))
    await_second(REPEAT_SECONDS + 2)
    with follower.paused():
        for node in others:
            node.start()
        for node in others:
            node.await_members(len(others))
            addresses[node] = address_of(node)
        other = connect(addresses[leader])
        store_later_offset(other, name)
    check_later_offset(old, name, "the follower")


def survive(count: int) -> None:
    with started(count, {"--stream": "127.0.0.1:0"}) as nodes:
        addresses = {node: address_of(node) for node in nodes}
        connect(addresses[nodes[0]]).call(Key.CREATE, text(STREAM), f.pairs())
        if count > 1:
            store_offsets_through_a_follower(addresses)
            move_leader(addresses)
            for turn in range(3):
                store_offsets_while_the_leader_changes(addresses, turn)
            paused_leader_spares_a_later_offset(addresses)
            follower_repeats_no_offset_beyond_its_time(addresses)
        kill_leader(addresses)


def one_broker() -> None:
    survive(1)


def a_cluster() -> None:
    survive(3)


checks.run(one_broker, a_cluster)
