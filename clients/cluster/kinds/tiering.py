"""S3 fails, or a node crashes during an upload."""

from api import Api
from checks import true
from kinds.points import Trap, crashes_in, under_load
from nodes import HTTP, PATIENCE_SECONDS
from s3 import Outage
from scene import Scene
from workloads.tiered import LOCAL_BYTES, TIERED

# So the sweep has many chances to delete an object that is still needed.
SETTINGS = {"POSTHOUSE__TIERING__DELETE_AFTER": "30s"}


def s3_closed(scene: Scene) -> str:
    return outage(scene, "closed")


def s3_silent(scene: Scene) -> str:
    return outage(scene, "silent")


def outage(scene: Scene, kind: Outage) -> str:
    """Publishers go on and the overview says what is wrong. A reader waits, also through a crash of the leader."""
    cluster, store, tiered = scene.cluster, scene.cluster.store, scene.clients.tiered
    assert store and tiered
    tiered.await_uploads()
    scene.node = cluster.leader(TIERED)
    witness = scene.other()

    def is_reported() -> bool:
        return any(each["problem"] == "tiering" for each in Api(f"{witness.host.address}:{HTTP}").get("problems"))

    with store.failing(kind):
        reading = scene.aside(tiered.read_again, witness)
        cluster.until(lambda: tiered.bytes_of("local_bytes") > 4 * LOCAL_BYTES, "a backlog of uploads", interval=1)
        cluster.until(is_reported, "the overview to name the outage", interval=1)
        scene.crash(scene.node)
        scene.node.start()
        cluster.await_members()
        scene.clients.await_confirms()
        true(store.disturbed_requests, "no request has met the outage")
    reading.result(PATIENCE_SECONDS)
    tiered.await_uploads()
    cluster.until(lambda: not is_reported(), "the overview to drop the outage", interval=1)
    return f"{store.disturbed_requests} requests have met it"


def upload(scene: Scene, trap: Trap) -> None:
    tiered = scene.clients.tiered
    assert tiered
    under_load(scene, trap)
    tiered.await_uploads(tiered.bytes_of("tiered_bytes"))
    tiered.read_again(scene.node)


CRASHES = crashes_in("tiering", upload)
