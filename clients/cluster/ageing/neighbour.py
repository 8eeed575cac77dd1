"""The tenant that never cleans up. It may be refused.

It has three virtual hosts, because the first habit to use up a shared quota would end all others.
"""

import contextlib

from ageing.bystander import QUORUM
from ageing.kafka_wire import Kafka
from ageing.plan import Plan
from ageing.population import Population, account, operate, permit
from ageing.wires import Amqp, Login, Mqtt, Stream
from api import Api
from checks import true
from nodes import HTTP

NEIGHBOUR, GROUPS, FLOOD = "neighbour", "neighbour-groups", "neighbour-flood"
QUOTA_BYTES, LARGE, REPORT = 1_000_000, bytes(500_000), bytes(50_000)
# Nodes learn each other's usage with a delay, in which some visits may pass.
TOLERATED_BYTES = 4 * QUOTA_BYTES
# The neighbour's queues that are not sessions, with those of the broker.
OTHER_QUEUES = 20


class Neighbour:
    def __init__(self, population: Population, plan: Plan) -> None:
        self.population, self.plan, self.partitions = population, plan, int(200 * plan.scale)
        limits = {"max-queues": OTHER_QUEUES + plan.pile(1), "max-scheduled-messages": plan.pile(0.2)}
        named: dict[str, object] = {"x-queue-type": "stream", "x-stream-retention-ms": plan.retention_ms}
        population.add_vhost(NEIGHBOUR, limits, {"named": named, "reports": QUORUM | {"x-max-length": 1}})
        population.add_vhost(GROUPS, {"max-stored-bytes": 5 * QUOTA_BYTES}, {})
        population.add_vhost(FLOOD, {"max-stored-bytes": QUOTA_BYTES}, {"flood": QUORUM})
        population.insist(self.declare, NEIGHBOUR)
        population.insist(self.declare, GROUPS)
        # With the seconds between two visits.
        habits = [self.transactional_ids, self.sessions, self.retained_topics, self.publisher_names]
        self.habits = [(habit, NEIGHBOUR, 1 / plan.scale) for habit in habits]
        self.habits += [(self.group_ids, GROUPS, 1), (self.flood, FLOOD, 1), (self.recurring_messages, NEIGHBOUR, 4)]
        # Before any limit is reached, each habit must work. Otherwise it would test nothing.
        for habit, vhost, _ in self.habits:
            population.insist(habit, vhost)

    def declare(self, login: Login) -> None:
        partitions = self.partitions if login.vhost == GROUPS else 1
        with Kafka(login, "declaring") as client:
            client.create("events", partitions, {"retention.ms": self.plan.retention_ms})

    def start(self) -> None:
        for habit, vhost, interval in self.habits:
            self.population.start(f"the neighbour's {habit.__name__}", habit, vhost, interval, may_be_refused=True)

    def transactional_ids(self, login: Login) -> None:
        with Kafka(login, self.population.new_name()) as client:
            for _ in range(4):
                client.transact(self.population.new_name(), "events", [b"checkpoint"])

    def group_ids(self, login: Login) -> None:
        with Kafka(login, self.population.new_name()) as client:
            for _ in range(4):
                client.commit_offsets(self.population.new_name(), "events", self.partitions)

    def sessions(self, login: Login) -> None:
        with Mqtt(login, name := self.population.new_name(), Mqtt.FOR_EVER) as client:
            client.subscribe(f"commands/{name}")

    def retained_topics(self, login: Login) -> None:
        with Mqtt(login, name := self.population.new_name()) as client:
            for sensor in range(20):
                client.publish(f"status/{name}/{sensor}", [b"online"], retains=True)

    def publisher_names(self, login: Login) -> None:
        with Stream(login, self.population.new_name(), "named") as client:
            client.publish("named", [b"hello"])
        with Amqp(login, name := self.population.new_name()) as client:
            named = ({"x-stream-publisher-reference": f"{name}-{at}", "x-stream-publishing-id": 1} for at in range(20))
            client.publish_framed([client.head("named", 1, each) + b"." for each in named])

    def flood(self, login: Login) -> None:
        """Publishes 500 kB, and leaves without waiting long for the confirm."""
        with Amqp(login, self.population.new_name()) as client, contextlib.suppress(TimeoutError):
            client.socket.settimeout(0.5)
            client.publish("flood", [LARGE])

    def recurring_messages(self, login: Login) -> None:
        """Their user is deleted, and the next visit makes a new one of the same name."""
        login = login._replace(user="temporary")
        operate(login.address, "PUT", f"users/{login.user}", account(login.user))
        try:
            permit(login)
            with Amqp(login, self.population.new_name()) as client:
                client.publish("reports", [REPORT], {"x-deliver-every": 1000})
        finally:
            operate(login.address, "DELETE", f"users/{login.user}")

    def check_quota(self, login: Login) -> None:
        status, _, queue = Api(f"{login.address}:{HTTP}", FLOOD, FLOOD).call("GET", f"queues/{FLOOD}/flood")
        if status != 200 or queue.get("messages") is None:
            raise ConnectionError(f"the neighbour's queue is not available: {status} {queue}")
        is_held = queue["messages"] * len(LARGE) <= TOLERATED_BYTES
        true(is_held, f"the neighbour stores more than {TOLERATED_BYTES} bytes under a quota of {QUOTA_BYTES}")
