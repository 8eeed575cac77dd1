"""Nodes that run, but whose disks are too small or whose clock is far off."""

import contextlib
import itertools
import shutil
import threading
import time

from checks import equal, true
from kinds.disks import BALLAST, away_for_longer_than_the_log
from kinds.homes import BODIES
from nodes import PATIENCE_SECONDS, Refused
from scene import PAUSE_SECONDS, Scene

HOUR, DAY = 3600, 86_400
# The default of disk.free_limit.
FREE_LIMIT_BYTES = 50_000_000


def small_disks(scene: Scene, least_mib: int) -> contextlib.ExitStack:
    """The other nodes have this much above their limit, or up to twice as much."""
    stack = contextlib.ExitStack()
    for other in scene.others:
        room = scene.choose.randint(least_mib, 2 * least_mib) << 20
        stack.enter_context(other.host.drive.filled(FREE_LIMIT_BYTES + room))
    return stack


def filled_through_the_largest_disk(scene: Scene) -> None:
    """Publishers are blocked before a replica runs out, a full node can start, and a purge is enough to go on."""
    cluster, enough = scene.cluster, threading.Event()
    with scene.queue() as queue, small_disks(scene, 24):
        bodies = itertools.takewhile(lambda _: not enough.is_set(), itertools.repeat(BALLAST))
        filling = scene.aside(scene.publish, queue, bodies)
        cluster.until(lambda: not scene.node.passes("check_alarms"), "a disk alarm")
        time.sleep(3 * PAUSE_SECONDS)
        enough.set()
        for other in scene.others:
            free = shutil.disk_usage(other.host.disk).free
            true(free > FREE_LIMIT_BYTES / 4, f"publishers have left {other.name} only {free} bytes")
        scene.crash(full := scene.other())
        full.start()
        cluster.await_members()
        scene.node.ctl("purge_queue", queue)
        cluster.await_check("check_alarms")
        filling.result(PATIENCE_SECONDS)
        scene.clients.await_confirms()


def away_while_disks_are_small(scene: Scene) -> None:
    """The log that is kept for it must give way."""
    with small_disks(scene, 6):
        away_for_longer_than_the_log(scene)


def starts_on_a_full_disk(scene: Scene) -> None:
    scene.crash(scene.node)
    with scene.node.host.drive.filled():
        scene.node.start()
        scene.cluster.await_members()
        true(not scene.node.passes("check_local_alarms"), "a node without any disk space has no alarm")
    scene.cluster.await_check("check_alarms")


def clock_far_off(scene: Scene) -> str:
    """Nothing expires, whether it is published through that node, or the node is asked to lead."""
    cluster, node, seconds = scene.cluster, scene.node, scene.choose.choice([-8 * DAY, -2 * HOUR, 2 * HOUR, 8 * DAY])
    with (
        scene.queue(BODIES[:20], {"x-message-ttl": HOUR * 1000}) as queue,
        scene.queue(BODIES[:20], {"x-queue-type": "stream", "x-max-age": "1h"}) as stream,
    ):
        cluster.note(f"the clock of {node.name} steps by {seconds} s")
        with node.host.altered(clock_ahead_s=seconds):
            scene.wait()
            for each in (queue, stream):
                scene.publish(each, BODIES[20:])
                with contextlib.suppress(Refused):
                    node.ctl("transfer_leadership", each, node.name)
            scene.others_go_on()
        cluster.await_check("check_defects")
        scene.expect(queue, BODIES, "messages with an hour to live")
        equal(dict(node.table("list_queues", "name", "messages"))[stream], str(len(BODIES)), "length of the stream")
    return f"by {seconds} s"
