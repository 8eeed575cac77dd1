"""Kills the leader of a stream under rstream. A named producer repeats what is not confirmed, and a consumer goes on
at its offset: every number must be stored once, and be read once.

    stream/failover.py     with posthouse's binary in POSTHOUSE; POSTHOUSE_LONG=1 for 100 kills
"""

import asyncio
import logging
import os
import random
import struct
from collections.abc import Callable

import checks
import frames as f
from frames import Key, Peer, text
from kafka_nodes import PATIENCE_SECONDS, Node, started
from rstream import schema
from rstream.client import Client

STREAM, NAME = "numbers", "writer"
KILLS = 50 if os.environ.get("POSTHOUSE_LONG") else 2
# Messages in a frame, frames that are not confirmed, and messages between two kills.
BATCH, WINDOW, PROGRESS = 10, 8, 300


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


class Application:
    """A producer and a consumer on one connection, which follows the leader."""

    def __init__(self, addresses: dict[Node, str]) -> None:
        self.addresses, self.is_wanted = addresses, True
        self.confirmed, self.read = 0, list[tuple[int, int]]()

    async def run(self) -> None:
        while True:
            clients = list[Client]()
            try:
                await self._serve(clients)
                return
            except Exception:
                await asyncio.sleep(0.05)
            finally:
                for client in clients:
                    await client.close()

    async def _open(self, host: str, port: int, clients: list[Client]) -> Client:
        client = Client(host, port, frame_max=1 << 20, heartbeat=60)
        await client.start()
        clients.append(client)
        await client.authenticate("/", "guest", "guest")
        return client

    async def _serve(self, clients: list[Client]) -> None:
        host, _, port = random.choice([*self.addresses.values()]).rpartition(":")
        leader, _ = await (await self._open(host, int(port), clients)).query_leader_and_replicas(STREAM)
        client, ended = await self._open(leader.host, leader.port, clients), list[object]()
        client.add_handler(schema.PublishConfirm, self._on_confirm)
        client.add_handler(schema.PublishError, ended.append)
        client.add_handler(schema.MetadataUpdate, ended.append)
        client.add_handler(schema.Deliver, lambda _: None, "0")
        await client.run_queue_listener_task(0, lambda frame: self._on_deliver(client, frame))
        await client.declare_publisher(STREAM, NAME, 0)
        await client.subscribe(STREAM, 0, schema.OffsetSpecOffset(4, self.read[-1][0] + 1 if self.read else 0))
        sent = self.confirmed
        while self.is_wanted or self.confirmed < sent or len(self.read) < sent:
            checks.true(client.is_connection_alive() and not ended, "the leader is the same")
            if self.is_wanted and sent < self.confirmed + BATCH * WINDOW:
                batch = [schema.Message(number, None, b"%d" % number) for number in range(sent, sent + BATCH)]
                await client.send_publish_frame(schema.Publish(0, batch))
                sent += BATCH
            await asyncio.sleep(0.002)

    def _on_confirm(self, frame: schema.PublishConfirm) -> None:
        for number in frame.publishing_ids:
            self.confirmed += number == self.confirmed

    async def _on_deliver(self, client: Client, frame: schema.Deliver) -> None:
        if frame.chunk_first_offset > (self.read[-1][0] if self.read else -1):
            self.read += enumerate(map(int, frame.get_messages()), frame.chunk_first_offset)
        await client.credit(0, 1)

    def await_progress(self) -> None:
        count = self.confirmed + PROGRESS
        checks.until(lambda: min(self.confirmed, len(self.read)) >= count, "messages flow", PATIENCE_SECONDS)


def kill_leaders(nodes: list[Node], application: Application) -> None:
    addresses = application.addresses
    for turn in range(KILLS):
        application.await_progress()
        name, offset = text("app") + text(STREAM), struct.pack(">Q", turn)
        peer = connect(random.choice([*addresses.values()]))
        peer.send(Key.STORE_OFFSET, name, offset)
        checks.equal(peer.call(Key.QUERY_OFFSET, name).rest, offset, "the stored offset")
        leader = leader_of(addresses)
        leader.kill()
        if len(nodes) > 1:
            del addresses[leader]
            application.await_progress()
        leader.start()
        leader.await_members(len(nodes))
        addresses[leader] = address_of(leader)
        application.await_progress()
        checks.equal(connect(addresses[leader]).call(Key.QUERY_OFFSET, name).rest, offset, "the offset after a kill")


def move_leader(nodes: list[Node], application: Application) -> None:
    """Only the leader takes publishers and subscriptions, and tells even idle ones when it ceases to lead."""
    addresses = application.addresses
    leader = leader_of(addresses)
    other = next(node for node in nodes if node is not leader)
    follower, publisher, reader = (connect(addresses[node]) for node in (other, leader, leader))
    codes = [follower.declare(STREAM), follower.subscribe(STREAM), publisher.declare(STREAM)]
    codes.append(reader.subscribe(STREAM, credit=0))
    checks.equal(codes, [f.NOT_AVAILABLE, f.NOT_AVAILABLE, f.OK, f.OK], "the codes of a follower and the leader")
    other.ctl("transfer_leadership", STREAM, str(other.name))
    for peer in (publisher, reader):
        peer.expect(Key.METADATA_UPDATE)
    application.await_progress()


async def survive(count: int, *faults: Callable[[list[Node], Application], None]) -> None:
    with started(count, {"--stream": "127.0.0.1:0"}) as nodes:
        application = Application({node: address_of(node) for node in nodes})
        connect(application.addresses[nodes[0]]).call(Key.CREATE, text(STREAM), f.pairs())
        running = asyncio.create_task(application.run())
        for fault in faults:
            await asyncio.to_thread(fault, nodes, application)
        application.is_wanted = False
        await asyncio.wait_for(running, PATIENCE_SECONDS)
        numbers = [number for _, number in application.read]
        checks.true(numbers == list(range(len(numbers))), "the consumer has read each number once, in order")
        peer = connect(application.addresses[leader_of(application.addresses)])
        peer.subscribe(STREAM)
        stored = [(offset, int(message)) for offset, message in peer.messages(len(numbers))]
        checks.true(stored[: len(numbers)] == application.read, "the stream has them at the offsets that it has seen")


def one_broker() -> None:
    asyncio.run(survive(1, kill_leaders))


def a_cluster() -> None:
    asyncio.run(survive(3, move_leader, kill_leaders))


logging.disable()  # The library reports each connection that fails.
checks.run(one_broker, a_cluster)
