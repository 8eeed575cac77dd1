"""Links between nodes that are cut, lossy or slow. Clients still reach every node."""

import contextlib
import threading
import time
from collections.abc import Iterable, Iterator

import placement
from checks import equal, true
from kinds.members import five_nodes
from nodes import FAILURES, LINKS, PATIENCE_SECONDS, Node
from scene import LONG_PAUSE_SECONDS, PAUSE_SECONDS, Scene, publish, take_all
from work import QUORUM


@contextlib.contextmanager
def cut(pairs: Iterable[tuple[Node, Node]]) -> Iterator[None]:
    """Both ways."""
    with contextlib.ExitStack() as cuts:
        for one, other in pairs:
            cuts.enter_context(one.host.silent_towards([other.host]))
            cuts.enter_context(other.host.silent_towards([one.host]))
        yield


def isolated(scene: Scene) -> contextlib.AbstractContextManager[None]:
    return cut((scene.node, other) for other in scene.others)


def unheard(scene: Scene) -> contextlib.AbstractContextManager[None]:
    return scene.node.host.silent_towards([other.host for other in scene.others])


def cut_off(scene: Scene) -> None:
    with isolated(scene):
        scene.others_go_on()


def cut_off_for_long(scene: Scene) -> None:
    with isolated(scene):
        scene.others_go_on(LONG_PAUSE_SECONDS)


def cut_off_with_a_consumer(scene: Scene) -> None:
    """A leader whose lease is over delivers nothing, although it has messages and its consumer has room."""
    bodies, prefetch = [str(number) for number in range(20)], 5
    with scene.queue(bodies) as queue:
        scene.node, received = scene.cluster.leader(queue), []
        with scene.cluster.channel(scene.node) as channel:

            def have(count: int) -> bool:
                channel.connection.process_data_events()
                return len({body for _, body in received}) >= count

            channel.basic_qos(prefetch_count=prefetch)
            channel.basic_consume(queue, lambda _, method, __, body: received.append((method, body.decode())))
            scene.cluster.until(lambda: have(prefetch), "the first deliveries")
            with isolated(scene):
                scene.others_go_on()
                channel.connection.process_data_events()
                held = len(received)
                channel.basic_ack(0, multiple=True)
                channel.connection.sleep(1)
                equal([body for _, body in received[held:]], [], "deliveries of a leader without a majority")
            scene.cluster.until(lambda: channel.basic_ack(0, multiple=True) or have(len(bodies)), "the other messages")
    unmarked = [body for method, body in received if not method.redelivered]
    equal(len(unmarked), len(set(unmarked)), f"deliveries that do not say that they are copies, of {unmarked}")


def misses_a_redeclaration(scene: Scene) -> None:
    """The new queue gets no message of the old one, not even one that waited at the node."""
    cluster = scene.cluster
    with scene.queue() as queue, cluster.channel(scene.node) as behind, cluster.channel(scene.other()) as ahead:
        publish(behind, queue, ["old"])
        with isolated(scene):
            publish(behind.connection.channel(), queue, ["waiting"])
            ahead.queue_delete(queue)
            ahead.queue_declare(queue, durable=True, arguments=QUORUM)
            publish(ahead, queue, ["new"])
        # Once the node knows a later definition, it knows the new queue.
        with scene.queue():
            equal(take_all(behind, queue), ["new"], "messages of a queue that was declared again")


def deletes_too_late(scene: Scene) -> None:
    """A client gives up its deletion at the node, and repeats it at another. The first one spares the next queue,
    whether the node has led the queue or has asked its leader."""
    cluster, connected, is_cut = scene.cluster, threading.Event(), threading.Event()

    def delete() -> None:
        with cluster.channel(scene.node) as behind:
            connected.set()
            is_cut.wait()
            behind.queue_delete(queue)

    with scene.queue() as queue:
        scene.node = scene.choose.choice([cluster.leader(queue), scene.node])
        deleted = scene.aside(delete)
        connected.wait(PATIENCE_SECONDS)
        with cluster.channel(scene.other()) as ahead, isolated(scene):
            is_cut.set()
            # Until its links are given up, but not its attempts to reach the leader.
            scene.others_go_on(LONG_PAUSE_SECONDS - 1)
            ahead.queue_delete(queue)
            ahead.queue_declare(queue, durable=True, arguments=QUORUM)
            ahead.queue_bind(queue, "amq.direct", queue)
            publish(ahead, queue, ["new"])
        # It may fail: then its client cannot know whether it was made.
        deleted.exception(PATIENCE_SECONDS)
        with scene.queue(), cluster.channel(scene.node) as behind:
            behind.basic_publish("amq.direct", queue, "bound")
        scene.expect_in_replica(queue, ["new", "bound"], "messages of a queue that is newer than a deletion")


def pauses_in_a_minority(scene: Scene) -> None:
    """With `cluster.pause_minority` it confirms nothing by its old bindings, and serves again after the cut."""
    cluster, settings = scene.cluster, scene.cluster.directory / "pausing.toml"
    settings.write_text("[cluster]\npause_minority = true\n")
    restart_in_turn(scene, "--config", str(settings))
    with scene.queue() as new, cluster.channel(scene.other()) as ahead:
        old, behind = f"{new}-classic", scene.node.connect(patient=True).channel()
        behind.confirm_delivery()
        behind.queue_declare(old, durable=True)
        behind.queue_bind(old, "amq.direct", new)
        publish(behind, old, ["before"])
        with isolated(scene):
            ahead.queue_bind(new, "amq.direct", new)
            failure = scene.aside(behind.basic_publish, "amq.direct", new, "stale").exception(PATIENCE_SECONDS)
            true(isinstance(failure, FAILURES), f"expected a minority to close its connections, got {failure!r}")
            scene.others_go_on()
            true(not scene.node.serves(), "a paused node serves clients")
        scene.expect(old, ["before"], "messages of a node that was paused")
        ahead.queue_delete(old)
    scene.clients.await_confirms()
    restart_in_turn(scene)


def restart_in_turn(scene: Scene, *flags: str) -> None:
    for node in scene.cluster.members:
        node.stop()
        node.start(flags=flags)
        scene.cluster.await_members()


def not_heard(scene: Scene) -> None:
    with unheard(scene):
        scene.others_go_on()


def deaf(scene: Scene) -> None:
    with contextlib.ExitStack() as cuts:
        for other in scene.others:
            cuts.enter_context(other.host.silent_towards([scene.node.host]))
        scene.others_go_on()


def cut_from_one(scene: Scene) -> None:
    """The third node reaches both. It takes over, so that they go on serving their clients."""
    both = (scene.node, scene.other())
    with cut([both]):
        time.sleep(PAUSE_SECONDS)
        for node in both:
            with scene.cluster.channel(node) as channel:
                queue = f"across-{scene.choose.random()}"
                channel.queue_declare(queue, durable=True, arguments=QUORUM)
                publish(channel, queue, ["during the cut"])
                equal(take_all(channel, queue), ["during the cut"], "messages during a cut")
                channel.queue_delete(queue)


def leader_cut_from_an_outsider(scene: Scene) -> str:
    """A node without a replica needs the leader too, although Raft does not miss it."""
    cluster, queue = scene.cluster, f"outside-{scene.choose.random()}"
    with cluster.channel(scene.node) as channel:
        channel.queue_declare(queue, durable=True, arguments=QUORUM)
    placement.await_replicas(cluster, queue, 3)
    voters = placement.voters_of(cluster, queue)
    outsider = next(node for node in cluster.members if node.name not in voters)

    def use() -> list[str]:
        with cluster.channel(outsider) as channel:
            publish(channel, queue, ["during the cut"])
            return take_all(channel, queue)

    cluster.until(lambda: queue in outsider.ctl("list_queues", "name"), f"{queue} at {outsider.name}")
    with cut([(cluster.leader(queue), outsider)]):
        began = time.monotonic()
        equal(scene.aside(use).result(PATIENCE_SECONDS), ["during the cut"], "messages during a cut")
        waited = time.monotonic() - began
    with cluster.channel(scene.node) as channel:
        channel.queue_delete(queue)
    return f"{outsider.name} was served after {waited:.1f} s"


def ring_of_cuts(scene: Scene) -> str:
    """Each of five nodes reaches two neighbours. A leader and its neighbours are a majority and serve their clients.
    Nothing is relayed, so publishers at the other two wait until the cuts heal."""
    cluster = scene.cluster

    def send(node: Node, queue: str) -> None:
        with cluster.channel(node) as channel:
            publish(channel, queue, [node.name])

    with five_nodes(scene), scene.queue() as queue:
        ring = scene.choose.sample(cluster.members, len(cluster.members))
        with cut(zip(ring, ring[2:] + ring[:2])):
            time.sleep(PAUSE_SECONDS)
            sent = [scene.aside(send, node, queue) for node in ring]
            cluster.until(lambda: sum(each.done() for each in sent) >= 3, "confirms at three nodes of a ring")
            time.sleep(LONG_PAUSE_SECONDS)
            served = sum(each.done() for each in sent)
        for each in sent:
            each.result(PATIENCE_SECONDS)
        with cluster.channel(scene.node) as channel:
            equal(sorted(take_all(channel, queue)), sorted(node.name for node in ring), "messages sent in a ring")
    return f"{served} of 5 nodes confirmed meanwhile"


def loses_packets(scene: Scene) -> None:
    for _ in range(10):
        with unheard(scene):
            scene.wait(0.2)
        scene.wait(0.2)


def slow_link(scene: Scene) -> None:
    with scene.node.host.slow("2mbit"):
        time.sleep(PAUSE_SECONDS)


def connections_reset(scene: Scene) -> None:
    for _ in range(10):
        scene.node.host.reset_connections(scene.other().host)
        scene.wait(0.3)


def connections_reset_one_way(scene: Scene) -> None:
    """What the node sends has gaps, and the others notice nothing: their connections to it stay."""
    for _ in range(10):
        for other in scene.others:
            scene.node.host.reset_connections(other.host, LINKS)
        scene.wait(0.3)


def misses_a_declaration(scene: Scene) -> None:
    """A client deletes the queue at the node that does not know it yet. If that succeeds, the queue is gone."""
    cluster, queue = scene.cluster, f"missed-{scene.choose.random()}"
    with cluster.channel(scene.node) as behind, cluster.channel(scene.other()) as ahead:
        with isolated(scene):
            ahead.queue_declare(queue, durable=True, arguments=QUORUM)
            deletion = scene.aside(behind.queue_delete, queue)
            time.sleep(1)
        deletion.result(PATIENCE_SECONDS)
    # Once the nodes know a later definition, they know of the deletion.
    with scene.queue():
        having = [node.name for node in cluster.members if queue in node.ctl("list_queues", "name")]
    equal(having, [], "nodes with a queue whose deletion has succeeded")
