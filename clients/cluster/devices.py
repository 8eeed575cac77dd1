"""MQTT clients that go from node to node. They leave each without a word, and give up one that is silent."""

import contextlib
import random
import time
from collections.abc import Iterator

import wire
from checks import equal, true
from cluster import Cluster
from history import Message
from ledger import Ledger
from nodes import MQTT, SILENCE_SECONDS

# Topics. The first has a persistent session as its subscriber, and the others a quorum queue of the same name.
COUNTS, READINGS, WILLS = "counts", "readings", "wills"
# So few that a mark which has outlived its message soon swallows another one.
PACKET_IDS = 3
DELIVERIES_PER_VISIT = 50
LAMP_SECONDS = 1

Pace = Iterator[None]


class Devices:
    def __init__(self, cluster: Cluster, choose: random.Random) -> None:
        self.cluster, self.choose = cluster, choose
        self.counts = Ledger(cluster.history, "MQTT with QoS 2", COUNTS)
        self.readings = Ledger(cluster.history, "MQTT with QoS 1", READINGS)
        self.wills = Ledger(cluster.history, "wills", WILLS)
        self.sessions: set[str] = set()
        # The meter's message until PUBCOMP, and whether it had PUBREC.
        self.in_flight: Message | None = None
        self.is_received = False
        # Identifiers of messages that the panel has, until PUBREL.
        self.unreleased: set[int] = set()

    @contextlib.contextmanager
    def visit(self, name: str, stays: bool = False, will: Message | None = None) -> Iterator[wire.Peer]:
        host = self.choose.choice(self.cluster.members).host
        with contextlib.closing(wire.Peer(MQTT, host=host.address, timeout=SILENCE_SECONDS)) as peer:
            given = [("session-expiry", 86_400)] if stays else []
            peer.connect(name, not stays, will=will and (WILLS, str(will), 1, False, []), given=given)
            accepted = success(peer, "CONNACK")
            if name in self.sessions and not accepted.flags:
                self.counts.give_up(name, f"{host.name} does not have its session")
            if stays:
                self.sessions.add(name)
            yield peer

    def subscribe(self) -> bool:
        with self.visit("panel", stays=True) as peer:
            peer.subscribe((COUNTS, 2))
            return receive(peer).codes == [2]

    def panel(self) -> None:
        """Gets each of the meter's messages once, in order."""
        with self.visit("panel", stays=True) as peer:
            for _ in range(self.choose.randrange(2 * DELIVERIES_PER_VISIT)):
                packet = receive(peer)
                if packet.kind == "PUBREL":
                    self.unreleased.discard(packet.id)
                    peer.answer("PUBCOMP", packet.id)
                    continue
                if packet.id not in self.unreleased:
                    self.unreleased.add(packet.id)
                    self.counts.receive(COUNTS, Message.parse(packet.payload.decode()), redelivered=False)
                peer.answer("PUBREC", packet.id)

    def meter(self, pace: Pace) -> None:
        """Publishes with QoS 2. What it has begun at one node, it finishes at the next."""
        with self.visit("meter", stays=True) as peer:
            for _ in pace:
                is_repeated = self.in_flight is not None
                message = self.in_flight = self.in_flight or self.counts.send("meter", is_one_connection=True)
                packet_id = message.number % PACKET_IDS + 1
                if not self.is_received:
                    peer.publish(COUNTS, str(message).encode(), 2, packet_id, dup=is_repeated)
                    success(peer, "PUBREC")
                    self.is_received = True
                    self.counts.confirm(message)
                peer.answer("PUBREL", packet_id)
                equal(receive(peer).kind, "PUBCOMP", "the answer to PUBREL")
                self.in_flight, self.is_received = None, False

    def sensor(self, pace: Pace) -> None:
        """Publishes with QoS 1, and repeats nothing."""
        with self.visit("sensor") as peer:
            for _ in pace:
                message = self.readings.send("sensor")
                peer.publish(READINGS, str(message).encode(), 1)
                success(peer, "PUBACK")
                self.readings.confirm(message)

    def lamp(self) -> None:
        """Its will is due once it was accepted, whether the lamp or its node fails first."""
        will = self.wills.send("lamp")
        with self.visit(str(will), will=will):
            self.wills.confirm(will)
            time.sleep(self.choose.uniform(0, LAMP_SECONDS))


def receive(peer: wire.Peer) -> wire.Packet:
    packet = peer.receive()
    if packet is None or packet.kind == "DISCONNECT":
        raise ConnectionResetError(str(packet))
    return packet


def success(peer: wire.Peer, kind: str) -> wire.Packet:
    """After a refusal the device tries another node."""
    packet = receive(peer)
    equal(packet.kind, kind, "the next packet")
    if packet.codes[0] >= 0x80:
        raise ConnectionRefusedError(str(packet))
    true(kind != "CONNACK" or packet.codes == [0], f"expected a code of MQTT 5.0, got {packet}")
    return packet
