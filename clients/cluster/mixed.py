"""What release 0.4 added, as a client of an upgraded node sees it while other nodes run an earlier release.

Each feature works, whichever release leads its queues, or is refused by name.
"""

import contextlib
import json
import re
from collections.abc import Callable, Iterator

import placement
from checks import Failed, equal, true
from cluster import Cluster
from nodes import PATIENCE_SECONDS, Node, Refused
from work import QUEUE, QUORUM, STREAM
from workloads.sessions import Delivery, Stomp

BODIES = [str(number) for number in range(6)]
SHOVEL = {"src-protocol": "amqp10", "src-uri": "amqp://", "src-address": "drained"}
SHOVEL |= {"dest-protocol": "amqp10", "dest-uri": "amqp://", "dest-address": "filled"}


class Client(Stomp):
    """It names destinations as a client of ActiveMQ does."""

    def listen(self, destination: str, name: str = "only") -> None:
        self.connection.subscribe(destination, name, "client-individual", receipt=name)
        self.receipt()

    def tell(self, destination: str, bodies: list[str], **headers: str) -> None:
        for body in bodies:
            self.connection.send(destination, body, persistent="true", receipt=body, **headers)
            self.receipt()

    def expect(self, bodies: list[str], what: str) -> list[Delivery]:
        """Skips the copies that say so, because a leader may change at any time."""
        got = list[Delivery]()
        while len(got) < len(bodies) and (delivery := self.receive(PATIENCE_SECONDS)):
            if not delivery.redelivered or sum(it.body == delivery.body for it in got) < bodies.count(delivery.body):
                got.append(delivery)
        equal(sorted(each.body for each in got), sorted(bodies), what)
        return got


def client_of(node: Node) -> contextlib.closing[Client]:
    return contextlib.closing(Client(node.host.address))


@contextlib.contextmanager
def queues_at(cluster: Cluster, node: Node, pattern: str) -> Iterator[list[str]]:
    """A classic queue and a quorum queue that this node leads."""
    classic, quorum = pattern.format("classic"), pattern.format("quorum")
    with cluster.channel(node) as channel:
        channel.queue_declare(classic, durable=True)
        channel.queue_declare(quorum, durable=True, arguments=QUORUM)
        cluster.lead(node, quorum)
        yield [classic, quorum]
        for queue in (classic, quorum):
            channel.queue_delete(queue)


def virtual_topics(cluster: Cluster, new: Node, old: Node) -> None:
    with queues_at(cluster, old, "Consumer.{}.VirtualTopic.Orders") as queues, client_of(new) as consumer:
        for queue in [*queues, "Consumer.new.VirtualTopic.Orders"]:
            consumer.listen(f"/queue/{queue}", queue)
        cluster.until(lambda: old.table("list_bindings", "routing_key").count(["VirtualTopic.Orders"]) == 3, "bindings")
        for node in (new, old):
            with client_of(node) as sender:
                sender.tell("/topic/VirtualTopic.Orders", [node.name])
        consumer.expect(3 * [new.name, old.name], "messages of a virtual topic")


def composite_destinations(cluster: Cluster, new: Node, old: Node) -> None:
    with queues_at(cluster, old, "member-{}") as queues, client_of(new) as client:
        destination = ",".join(f"/queue/{queue}" for queue in [*queues, "member-new"])
        client.tell(destination, BODIES)
        client.listen(destination)
        client.expect(3 * BODIES, "messages of a composite destination")


def workers_of_a_group(node: Node, queue: str, meanwhile: Callable[[], None] | None = None) -> int:
    """How many of two consumers get messages of one group. `meanwhile` is called before they subscribe."""
    with client_of(node) as client:
        client.tell(f"/queue/{queue}", BODIES[:1], JMSXGroupID="order")
        if meanwhile:
            meanwhile()
        for name in ("first", "second"):
            client.listen(f"/queue/{queue}", name)
        client.tell(f"/queue/{queue}", BODIES[1:], JMSXGroupID="order")
        return len({each.queue for each in client.expect(BODIES, f"messages of a group in {queue}")})


def groups_of_jms(cluster: Cluster, new: Node, old: Node) -> None:
    """An old leader ignores the groups, as it did before. A refusal would stop programs that work with it."""
    with queues_at(cluster, new, "grouped-{}") as queues:
        equal([workers_of_a_group(new, queue) for queue in queues], [1, 1], "workers of a group under a new leader")
    with queues_at(cluster, old, "ungrouped-{}") as (classic, quorum):
        equal(workers_of_a_group(new, classic), 2, "workers of a group under an old leader")
        equal(workers_of_a_group(new, quorum, lambda: cluster.lead(new, quorum)), 1, "workers after a handover")


def recurring_messages(node: Node) -> None:
    with client_of(node) as client:
        client.tell("/queue/recurring", ["again"], AMQ_SCHEDULED_PERIOD="100", AMQ_SCHEDULED_REPEAT="2")
        client.listen("/queue/recurring")
        client.expect(3 * ["again"], "copies of a recurring message")


def exclusive_consumers(node: Node) -> None:
    with client_of(node) as client:
        client.listen("/queue/alone?consumer.exclusive=true")


def shovels(node: Node) -> None:
    node.ctl("set_parameter", "shovel", "draining", json.dumps(SHOVEL))
    with client_of(node) as client:
        client.tell("/queue/drained", BODIES)
        client.listen("/queue/filled")
        client.expect(BODIES, "messages of a shovel")
    node.ctl("delete_shovel", "draining")


# By the name that the refusal has.
POSTPONED = {
    "recurring messages": recurring_messages,
    "exclusive consumers": exclusive_consumers,
    "shovels of AMQP 1.0": shovels,
}


@contextlib.contextmanager
def refusal(name: str = "") -> Iterator[None]:
    """It must advise an upgrade, and then name the feature unless that is a command."""
    try:
        yield
    except (Refused, ConnectionResetError) as error:
        true(re.search(f"upgrade.*{name}", str(error)), f"expected the advice to upgrade, got {error}")
        print(f"ok refused: {str(error).strip()}", flush=True)
    else:
        raise Failed(f"expected a mixed cluster to refuse {name or 'a command'}")


def check_mixed(cluster: Cluster, new: Node, old: Node) -> None:
    new.ctl("set_global_parameter", "posthouse_compatibility", "0.4")
    for check in (virtual_topics, composite_destinations, groups_of_jms):
        check(cluster, new, old)
        print(f"ok {check.__name__} in a mixed cluster", flush=True)
    for name, use in POSTPONED.items():
        with refusal(name):
            use(new)
    for command in (
        ["move_queue", QUEUE, "--group", str(placement.group_of(cluster, QUEUE) % 6 + 1)],
        ["rebalance", "--data"],
        ["decommission", old.name],
        ["set_policy", "early", STREAM, '{"local-max-bytes": 1}', "--apply-to", "streams"],
    ):
        with refusal():
            new.ctl(*command)


def check_nothing_is_suspended(cluster: Cluster, new: Node, old: Node) -> None:
    """A newer protocol must turn off no feature that the old nodes have."""
    for check in (virtual_topics, composite_destinations):
        check(cluster, new, old)
    for name, use in POSTPONED.items():
        use(new)
        print(f"ok {name} in a mixed cluster", flush=True)


def check_upgraded(node: Node) -> None:
    for name, use in POSTPONED.items():
        use(node)
        print(f"ok {name} after the upgrade", flush=True)
