"""Disks that are full, slow, damaged, lost, or older than they should be."""

import os
import pathlib
import random
import re
import signal
import time

from checks import true
from nodes import LOG_KEEP_BYTES
from pika.adapters.blocking_connection import BlockingChannel
from scene import PAUSE_SECONDS, Scene, publish

# Nodes call a disk slow when a sync takes two seconds.
SLOW_SYNC_MS = 3000
SLUGGISH_SYNC_MS = 500
BALLAST = "x" * (256 << 10)


def disk_full(scene: Scene) -> None:
    with scene.node.host.drive.filled():
        scene.cluster.until(lambda: not scene.other().passes("check_alarms"), "another node to know of the alarm")
        await_handover(scene)
        scene.wait()


def disk_slow(scene: Scene) -> None:
    witness = scene.other()
    warned = witness.listen_for("slow to sync its disk")
    with scene.node.host.altered(sync_delay_ms=SLOW_SYNC_MS):
        scene.cluster.until(warned, "a warning of the slow disk from another node")
        await_handover(scene)
        scene.others_go_on()
        calmed = witness.listen_for("another node has recovered")
    scene.cluster.until(calmed, "another node to log the recovery")


def await_handover(scene: Scene) -> None:
    scene.cluster.until(lambda: scene.cluster.groups_led(scene.node) == 0, "healthy nodes to take over all groups")


def loses_its_data(scene: Scene) -> None:
    scene.node.kill()
    scene.node.wipe()
    scene.cluster.join(scene.node)


def killed_while_copying(scene: Scene) -> None:
    scene.node.kill()
    scene.node.wipe()
    for _ in range(3):
        scene.node.start()
        time.sleep(scene.choose.uniform(0.1, 1))
        scene.node.kill()
    scene.cluster.join(scene.node)


def killed_after_a_snapshot(scene: Scene) -> None:
    """The leader sends nothing again that a node has acknowledged, so the definitions must be on its slow disk."""
    node = scene.node
    node.kill()
    node.wipe()
    promoted = [other.listen_for('group="definitions" change="ReplaceAllVoters') for other in scene.others]
    with node.host.altered(sync_delay_ms=SLUGGISH_SYNC_MS):
        node.start()
        scene.cluster.until(lambda: any(logged() for logged in promoted), "the new node to get a vote")
        node.kill()
    scene.cluster.join(node)


def away_for_longer_than_the_log(scene: Scene) -> None:
    """It gets copies of the queues, with what was published meanwhile and without what was acknowledged."""
    cluster, bodies = scene.cluster, [str(number) for number in range(60)]
    with scene.queue(bodies[:40]) as queue, scene.queue(arguments={"x-max-length": 1}) as ballast:
        scene.node.kill()
        with cluster.channel(scene.other()) as channel:
            publish(channel, queue, bodies[40:])
            taken = [cluster.until(lambda: take_one(channel, queue), f"a message of {queue}") for _ in range(20)]
        outrun_the_log(scene, ballast)
        copied = scene.node.listen_for("installed a snapshot")
        scene.node.start()
        cluster.until(copied, "a copy of the queues")
        cluster.await_members()
        scene.expect_in_replica(queue, [body for body in bodies if body not in taken], "messages of a copied queue")


def outrun_the_log(scene: Scene, ballast: str) -> None:
    """Publishes to this queue until the other nodes have none of their present log files."""
    missed = [file for node in scene.others for file in (node.data / "wal").glob("*.log")]
    true(missed, "expected files of the log")
    with scene.cluster.channel(scene.other()) as channel:

        def is_purged() -> bool:
            publish(channel, ballast, [BALLAST] * (LOG_KEEP_BYTES // len(BALLAST)))
            return not any(file.exists() for file in missed)

        scene.cluster.until(is_purged, "checkpoints to purge what the node has missed")


def take_one(channel: BlockingChannel, queue: str) -> str | None:
    method, _, body = channel.basic_get(queue)
    if not method:
        return None
    channel.basic_ack(method.delivery_tag)
    return body.decode()


def bit_flips_in_the_log(scene: Scene) -> str:
    """The node must not lead with a hole. A checkpoint may just have made the record needless."""
    node, bodies = scene.node, marked_bodies(scene)
    with scene.queue(bodies) as queue:
        # Confirms do not wait for every node. Damage at the very end would pass for a write that was torn.
        scene.cluster.until(lambda: files_with(node.data, bodies[-1]), f"the messages on the disk of {node.name}")
        node.kill()
        flip_bit(scene, files_with(node.data / "wal", bodies[10]), bodies[10])
        node.losses += 1
        noticed = node.listen_for("damage found")
        node.start()
        scene.cluster.await_members()
        node.await_replicas()
        scene.expect_in_replica(queue, bodies, "messages of a node whose log was damaged")
    return "the damage was found" if noticed() else "the record was not needed any more"


def bit_flips_in_a_segment(scene: Scene) -> None:
    """Two nodes still have the message, so clients must get it."""
    node, bodies = scene.node, marked_bodies(scene)
    with scene.queue(bodies) as queue:
        with scene.cluster.led_by(node, queue):  # So it has applied them.
            pass
        node.stop()  # Its last checkpoint writes them to a segment.
        segments = files_with(node.data / "segments", bodies[10])
        true(segments, "expected the message in a segment")
        flip_bit(scene, segments, bodies[10])
        node.start()
        scene.cluster.await_members()
        scene.expect_in_replica(queue, bodies, "messages of a node whose segment was damaged")


def marked_bodies(scene: Scene) -> list[str]:
    """Bodies that are nowhere else on a disk."""
    mark = scene.choose.getrandbits(32)
    return [f"{mark:08x}-{number:02}" for number in range(20)]


def files_with(directory: pathlib.Path, body: str) -> list[pathlib.Path]:
    files = [*directory.rglob("*.log"), *directory.rglob("*.seg")]
    return [file for file in files if body.encode() in file.read_bytes()]


def flip_bit(scene: Scene, files: list[pathlib.Path], body: str) -> None:
    for file in files:
        for found in re.finditer(re.escape(body.encode()), file.read_bytes()):
            flip(file, scene.choose.randrange(*found.span()), scene.choose)


def flip(file: pathlib.Path, position: int, choose: random.Random) -> None:
    """In place and durably. A file that was written anew would be empty after the next power cut."""
    with open(file, "r+b") as opened:
        [byte] = os.pread(opened.fileno(), 1, position)
        os.pwrite(opened.fileno(), bytes([byte ^ 1 << choose.randrange(8)]), position)
        os.fsync(opened)


def backup_starts_beside_it(scene: Scene) -> None:
    """On another host. It exits, however often it is started."""
    node, twin = scene.node, scene.cluster.spares[0]
    node.stop()
    node.copy_data(twin.data)
    node.start()
    scene.cluster.await_members()
    for _ in range(3):
        twin.start_in_vain("data directory is an older copy", name=node.name)
    twin.wipe()


def copy_starts_beside_it(scene: Scene) -> None:
    """A snapshot of a running node, on another host. It is told why it is refused, and serves nobody."""
    node, twin = scene.node, scene.cluster.spares[0]
    node.send(signal.SIGSTOP)
    node.copy_data(twin.data)
    node.send(signal.SIGCONT)
    scene.cluster.await_members()
    refused = twin.listen_for("one data directory is a copy of the other")
    twin.start(name=node.name)
    scene.cluster.until(refused, "the copy to be refused")
    time.sleep(PAUSE_SECONDS)
    scene.clients.await_confirms()
    true(not twin.serves(), "a copy of a running node serves clients")
    twin.kill()
    twin.wipe()


def restored_from_a_backup(scene: Scene) -> None:
    """It would vote without what it has acknowledged since. It exits with the advice to start empty, which works."""
    node, backup = scene.node, scene.node.host.disk / "backup"
    node.stop()
    node.copy_data(backup)
    node.start()
    scene.cluster.await_members()
    scene.clients.await_confirms()
    node.stop()
    node.wipe()
    backup.rename(node.data)
    node.start_in_vain("data directory is an older copy")
    node.wipe()
    scene.cluster.join(node)
