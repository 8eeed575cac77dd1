"""The course of a run. A round has its fault if any, waits for the bystander, takes a sample, and steps the clock.

One thread does all of that, so a sample or a step never meets a node that is down.
"""

import contextlib
import http.client
import itertools
import pathlib
import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import cast

from ageing import gauges
from ageing.bystander import BYSTANDER, Bystander
from ageing.growth import P99, RESTART, Sample
from ageing.neighbour import Neighbour
from ageing.plan import ROUND_SECONDS, Plan
from ageing.plot import RATE
from ageing.population import Population
from ageing.wires import Amqp, Login
from checks import Failed, true
from cluster import CHANGES_UNTIL_COMPACTED, Cluster, aside
from drives import HAS_POWER_CUTS
from kinds import network, processes
from nodes import PATIENCE_SECONDS, Node, cut_power
from pika import spec
from scene import Scene
from work import Clients

Fault = Callable[[Scene], None]

# So many rounds in a row may fail to serve the bystander before the run is given up.
HOPELESS_ROUNDS = 3
ROUNDS_PER_SCRAPE = 3
FILLERS = 50


def power_cut(scene: Scene) -> None:
    cut_power(scene.node)
    scene.node.start()


RESTARTS: list[Fault] = [processes.stopped, processes.killed, power_cut if HAS_POWER_CUTS else processes.killed]


def schedule(members: list[Node], plan: Plan) -> dict[int, tuple[Fault, Node]]:
    """The faults by their rounds. A quarter begins with its restarts, so that processes then live long, and they spare
    the last node of a cluster. A short run could show no leak between them, and has them only in its first quarter."""
    quarter = plan.rounds // 4
    early = range(0, min(24, max(3, quarter // 3)), 2)
    later = range(early[-1] + 4, quarter - 4, max(6, quarter // 10)) or range(1, 2)
    others: list[Fault] = [processes.paused, *([network.cut_off, network.connections_reset] if members[1:] else [])]
    faults: dict[int, tuple[Fault, Node]] = {}
    for start in range(0, plan.rounds, quarter):
        if plan.is_steady or not start:
            restarts = itertools.cycle(itertools.product(RESTARTS, members[:-1] or members))
            disturbances = itertools.cycle((fault, node) for node in members for fault in others)
            faults |= {start + at: next(restarts) for at in early}
        faults |= {start + at: next(disturbances) for at in later}
    return faults


def give_up(*_: object) -> None:
    raise Failed("a step has not ended")


class Year:
    def __init__(self, cluster: Cluster, plan: Plan, stores: pathlib.Path) -> None:
        self.cluster, self.plan, self.stores = cluster, plan, stores
        self.population = Population(cluster)
        self.bystander, self.neighbour = Bystander(self.population, plan), Neighbour(self.population, plan)
        self.steps = 0
        if plan.is_steady and not cluster.is_standalone:
            for filling in [aside(self.population.insist, self.fill_definitions, BYSTANDER) for _ in range(FILLERS)]:
                filling.result()
        signal.signal(signal.SIGALRM, give_up)

    def fill_definitions(self, login: Login) -> None:
        """A cluster keeps its latest changes of definitions. The visitors would need an hour to make so many."""
        with Amqp(login, name := self.population.new_name()) as client:
            for _ in range(CHANGES_UNTIL_COMPACTED // FILLERS // 2):
                client.call(spec.Exchange.Declare(exchange=name, type="direct", durable=True))
                client.call(spec.Exchange.Delete(exchange=name))

    @contextlib.contextmanager
    def going_on(self) -> Iterator[None]:
        """Notes a failure as a violation, and starts the nodes that it has left down."""
        signal.alarm(4 * PATIENCE_SECONDS)
        try:
            yield
        except Exception as error:
            self.population.violate(str(error) if isinstance(error, Failed) else repr(error))
            for node in self.cluster.members:
                if node.process and node.process.poll() is None:
                    node.process.send_signal(signal.SIGCONT)
                else:
                    node.start()
        finally:
            signal.alarm(0)

    def samples(self) -> Iterator[Sample]:
        quarter = self.plan.rounds // 4
        faults, began, last_served = schedule(self.cluster.members, self.plan), time.monotonic(), 0
        with self.population.disturbed():  # The other nodes may not know the tenants yet.
            self.bystander.start()
            self.neighbour.start()
            self.bystander.await_service()
        before: Sample = {"seconds": 0, "confirmed": 0}
        for number in range(self.plan.rounds):
            sample: Sample = {}
            # Late rounds catch up, but the nodes of a cluster need two seconds to follow the clock.
            end = max(began + (number + 1) * ROUND_SECONDS, time.monotonic() + ROUND_SECONDS / 2)
            with self.going_on():
                if fault := faults.get(number):
                    sample |= self.disturb(*fault, seed=number % quarter)
                else:
                    self.bystander.await_service()
                time.sleep(max(0, end - time.monotonic()))
                self.bystander.await_arrivals()
                sample |= self.measure() | {"seconds": time.monotonic() - began}
                sample[RATE] = (sample["confirmed"] - before["confirmed"]) / (sample["seconds"] - before["seconds"])
                self.step_clock()
                before, last_served = sample, number
            self.inspect(number)
            true(number - last_served < HOPELESS_ROUNDS, f"{HOPELESS_ROUNDS} rounds in a row have failed")
            if sample is before:
                yield sample

    def disturb(self, fault: Fault, node: Node, seed: int) -> Sample:
        self.cluster.note(f"{fault.__name__} of {node.name}")
        with self.population.disturbed():
            # These faults ask the clients only for `await_confirms`.
            fault(Scene(self.cluster, cast(Clients, self.bystander), random.Random(seed), False, node))
            began = time.monotonic()
            self.cluster.until(node.serves, f"{node.name} to serve", interval=0.02)
            seconds = time.monotonic() - began
            self.cluster.await_members()
            self.bystander.await_service()
        return {RESTART: seconds * 1000} if fault in RESTARTS else {}

    def measure(self) -> Sample:
        latencies = sorted(self.bystander.take_latencies())
        return gauges.measure(self.cluster.members, self.stores) | {
            P99: latencies[len(latencies) * 99 // 100] * 1000,
            "confirmed": self.bystander.confirmed(),
            "day": self.steps * self.plan.step_seconds / 86_400,
        }

    def step_clock(self) -> None:
        self.steps += 1
        for node in self.cluster.members:
            node.host.alter(clock_ahead_s=self.steps * self.plan.step_seconds)

    def inspect(self, number: int) -> None:
        for node in self.cluster.members:
            if "publishers blocked" in node.logged_since(node.checked_bytes):
                self.population.violate(f"an alarm at {node.name} has blocked the bystander")
            with self.going_on():
                node.check_log()
        if number % ROUNDS_PER_SCRAPE == ROUNDS_PER_SCRAPE - 1:
            with self.going_on():
                self.population.insist(self.scrape)
                self.population.insist(self.neighbour.check_quota)

    def scrape(self, _: Login) -> None:
        for node in self.cluster.members:
            with contextlib.closing(http.client.HTTPConnection(node.host.address, 15692, timeout=30)) as connection:
                connection.request("GET", "/metrics")
                if b"posthouse_" not in connection.getresponse().read():
                    raise ConnectionError(f"{node.name} has sent no metrics")

    def finish(self) -> None:
        """Restarts the oldest process too, and shows that tiering and backups were at work."""
        cluster, oldest = self.cluster, self.cluster.members[-1]
        with self.going_on():
            self.disturb(processes.stopped, oldest, seed=1)
            self.bystander.await_arrivals()
            cluster.until(lambda: any(gauges.files(self.stores / "tiered/streams")), "a tiered object")
            self.population.insist(self.bystander.read_tiered, BYSTANDER)
        self.population.ended.set()
        with self.going_on():
            cluster.until(self.has_good_backup, "a backup that verifies", interval=1)

    def has_good_backup(self) -> bool:
        # A backup that a fault has interrupted is repeated after some minutes.
        self.step_clock()
        command = [self.cluster.members[0].binary, "backup", "verify", str(self.stores / "backups")]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        self.cluster.history.note("verification", done.stdout, done.stderr)
        return done.returncode == 0 and any(gauges.files(self.stores / "backups/backups"))
