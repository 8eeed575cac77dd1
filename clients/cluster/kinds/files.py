"""Each kind of file gets a flipped bit, loses its end, or is deleted. The node must heal without help."""

import os
import pathlib
import random
import signal
from collections.abc import Callable

from checks import true
from kinds.disks import files_with, flip, flip_bit, marked_bodies
from nodes import Node, cut_power
from scene import Scene, publish

KINDS = {
    "log": ["wal/*.log"],
    "segment": ["segments/**/*.seg"],
    "checkpoint": ["checkpoint-*"],
    "definitions": ["meta.redb"],
    "identity": ["NODE", "FORMAT"],
    "spare": ["*.spare"],
}
# Whatever else the directory has, so that a new kind of file is not forgotten.
OTHER = "other_file"


def truncate(file: pathlib.Path, position: int, _: random.Random) -> None:
    with open(file, "r+b") as opened:
        opened.truncate(position)
        os.fsync(opened)


def delete(file: pathlib.Path, _: int, __: random.Random) -> None:
    file.unlink()


def files_of(node: Node, kind: str) -> set[pathlib.Path]:
    found = {file for pattern in KINDS.get(kind, ["**/*"]) for file in node.data.glob(pattern)}
    if kind == OTHER:
        found = found.difference(*(files_of(node, known) for known in KINDS))
    return {file for file in found if file.is_file() and file.stat().st_size}


def damage(scene: Scene, kind: str, *needed: str) -> str:
    """Aims at one of these words if such a file has any, because most bytes of a file are not in use."""
    choose, contents = scene.choose, {file: file.read_bytes() for file in sorted(files_of(scene.node, kind))}
    true(contents, f"expected a file of the kind {kind}")
    how = choose.choice([flip, truncate, delete])
    places = [(file, at) for file, it in contents.items() for word in needed if (at := it.rfind(word.encode())) >= 0]
    places = places or [(file, choose.randrange(len(it.rstrip(b"\0")) or 1)) for file, it in contents.items()]
    file, position = choose.choice(places)
    how(file, position, choose)
    scene.node.losses += kind in ("log", "segment")
    what = f"{how.__name__} {file.relative_to(scene.node.data)} at {position}"
    scene.cluster.note(f"{what} of {scene.node.name}")
    return what


def await_healing(scene: Scene) -> None:
    scene.cluster.await_members()
    for node in scene.cluster.members:
        node.await_replicas()
    scene.cluster.await_check("check_defects", except_at=scene.ailing)


def damaged(kind: str) -> Callable[[Scene], str]:
    def fault(scene: Scene) -> str:
        """Half of the time a minority lacks the messages, and the only sound copies are on the last nodes to start."""
        node, bodies = scene.node, marked_bodies(scene)
        is_critical = scene.choose.random() < 0.5
        others = scene.choose.sample(scene.others, len(scene.others)) if is_critical else []
        behind, sound = others[::2], others[1::2]
        with scene.queue() as queue:
            for other in behind:
                other.stop()
            scene.publish(queue, bodies)
            if kind in ("segment", "checkpoint"):
                node.stop()  # Its last checkpoint writes both.
            else:
                scene.crash(node)
            for other in sound:
                scene.crash(other)
            what = damage(scene, kind, *([queue] if kind == "definitions" else bodies[:10]))
            node.start()
            for other in behind:
                other.start()
            for other in sound:
                scene.wait(15)
                other.start()
            await_healing(scene)
            scene.expect_in_replica(queue, bodies, f"messages after {what}")
        await_healing(scene)
        return f"{what}, while a minority was behind" if is_critical else what

    fault.__name__ = f"damaged_{kind}"
    return fault


DAMAGED = [damaged(kind) for kind in [*KINDS, OTHER]]


def damaged_before_a_power_cut(scene: Scene) -> None:
    """A node's last writes are zeroed, and a third node lacks them although it is online."""
    # A small write is restored from its copy, and the loss of a large one shows by the mark.
    cluster, bodies = scene.cluster, [marked_bodies(scene)[0].ljust(scene.choose.choice([0, 70_000]), "x")]
    with scene.queue() as queue:
        sound = cluster.leader(queue)
        scene.node, behind = scene.choose.sample(cluster.others(sound), 2)
        channel = sound.connect(patient=True).channel()
        channel.confirm_delivery()
        behind.send(signal.SIGSTOP)
        publish(channel, queue, bodies)
        cut_power(*cluster.members)
        logs = files_with(scene.node.data / "wal", bodies[0])
        true(logs, "expected the message in the log")
        for log in logs:
            contents = log.read_bytes()
            truncate(log, contents.index(bodies[0].encode()), scene.choose)
            truncate(log, len(contents), scene.choose)
        scene.node.losses += 1
        scene.node.start()
        behind.start()
        scene.wait(15)
        sound.start()
        await_healing(scene)
        scene.expect_in_replica(queue, bodies, "the last message before a power cut")


def damaged_blocks_on_all_nodes(scene: Scene) -> None:
    """No replica is whole, but each message has two sound copies."""
    cluster, marks = scene.cluster, marked_bodies(scene)
    bodies = [mark.ljust(256 << 10, "x") for mark in marks]
    with scene.queue(bodies) as queue:
        for node in cluster.members:
            with cluster.led_by(node, queue):  # So it has applied them.
                pass
        for node in cluster.members:
            node.stop()
        for node, mark in zip(cluster.members, marks[::8], strict=True):
            segments = files_with(node.data / "segments", mark)
            true(segments, "expected the message in a segment")
            flip_bit(scene, segments, mark)
            node.start()
        cluster.await_members()
        scene.expect(queue, bodies, "messages of a queue that was damaged on every node")
    await_healing(scene)
