"""Backups and standbys that are made under load. Workers of every protocol then finish their jobs on the copy."""

import contextlib
import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator

from kinds.points import Trap, interrupted
from nodes import HTTP, Node, Refused
from scene import Scene
from work import transactional_workloads
from workloads.crew import Crew, await_arrivals, await_confirms


@contextlib.contextmanager
def moving(scene: Scene) -> Iterator[tuple[Node, Callable[[], None]]]:
    """Yields a spare node for the copy, and a call after which the copy may lack what is confirmed.

    Nobody reads the results on the original, so each job must have exactly one whole result on the copy.
    """
    cluster, copy = scene.cluster, scene.cluster.spares[0]
    workloads = transactional_workloads(cluster, f"copied-{scene.choose.getrandbits(32):08x}-")
    ledgers = [ledger for workload in workloads for ledger in workload.ledgers]
    before, after = Crew(cluster, scene.clients.choose, 0), Crew(cluster, scene.clients.choose, 0.1, copy)

    def trust_confirms(trusts: bool) -> None:
        for ledger in ledgers:
            ledger.trust_confirms(trusts)

    copy.is_standalone = True
    before.start(workloads, reads=False)
    await_confirms(cluster, workloads)
    tiered = scene.clients.tiered
    mark = tiered.offsets.mark() if tiered else None
    yield copy, lambda: trust_confirms(False)
    before.finish()
    cluster.until(copy.serves, "the copy to serve clients")
    trust_confirms(True)
    after.start(workloads)
    # The first round reads past all older results. The second demands the rest of those of which it has seen a part.
    for _ in range(2):
        await_confirms(cluster, workloads)
        await_arrivals(cluster, ledgers, lambda *_: False)
    after.finish()
    if tiered:
        tiered.read_again(copy, mark)
    copy.stop()
    shutil.rmtree(copy.data)
    copy.is_standalone = False
    for workload in workloads:
        workload.delete()


def restored_under_load(scene: Scene) -> None:
    target = scene.cluster.directory / "backup"
    with moving(scene) as (copy, begin):
        begin()
        scene.node.ctl("backup", str(target))
        command = [copy.binary, "restore", str(target), "--data-dir", str(copy.data)]
        subprocess.run(command, env=os.environ | copy.settings, check=True, stdout=subprocess.DEVNULL)
        copy.start()
    shutil.rmtree(target)


def promoted_under_load(scene: Scene, trap: Trap | None = None) -> None:
    cluster, primary = scene.cluster, scene.node
    password, settings = cluster.directory / "password", cluster.directory / "standby.toml"
    password.write_text("secret")
    settings.write_text(f"[standby]\npassword_file = {json.dumps(str(password))}\n")
    flags = ["--config", str(settings), "--standby-of", f"http://{primary.host.address}:{HTTP}"]
    primary.ctl("add_user", "standby", "secret")
    primary.ctl("set_user_tags", "standby", "standby")
    with moving(scene) as (standby, begin):
        standby.start(flags=flags)
        await_following(scene, standby)
        scene.wait()
        begin()
        await_following(scene, standby)
        if trap:
            trap.set(standby)
            trap.spring_during(standby, "promote_standby", "--force", flags=flags)
        cluster.until(lambda: standby.serves() or [standby.ctl("promote_standby", "--force")], "a promotion")
    with contextlib.suppress(Refused):  # The nodes may have dropped it already.
        primary.ctl("forget_standby", standby.name)
    primary.ctl("delete_user", "standby")


def await_following(scene: Scene, standby: Node) -> None:
    began = time.monotonic()

    def has_all() -> bool:
        waited, [row] = time.monotonic() - began, json.loads(standby.ctl("standby_status", "--formatter", "json"))
        return bool(row["state"] == "following" and row["lag_seconds"] < waited)

    scene.cluster.until(has_all, "the standby to catch up")


point_in_promotion = interrupted("promotion", promoted_under_load)
