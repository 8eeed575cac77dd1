"""A worker of any protocol for queues: each of its transactions takes a job, and has results in several queues.

It also publishes the jobs, and notes for its reader, with confirms.
"""

import contextlib
import itertools
from collections.abc import Iterator

from cluster import Cluster
from history import Message
from ledger import Commits, Ledger
from workloads.crew import ABORTED_SHARE, WINDOW, Crew, Workload
from workloads.sessions import FAILURES, Delivery, Session

# A job returns to its queue whenever its worker fails.
QUORUM = {"x-queue-type": "quorum", "x-delivery-limit": 1_000_000}


class Worker(Workload):
    """With `is_classic`, its commits have no replicated queue, and a classic one on each founder."""

    failures = FAILURES

    def __init__(self, cluster: Cluster, name: str, protocol: type[Session], is_classic: bool = False) -> None:
        super().__init__(cluster, name)
        self.protocol, self.visits = protocol, itertools.count()
        self.notes, self.jobs = self.ledger_of(f"{name}-notes"), self.ledger_of(f"{name}-jobs")
        self.results = [f"{name}-invoices", f"{name}-parcels"]
        self.commits = Commits(cluster.history, f"{name}-commits", *self.results)
        self.ledgers.append(self.commits)
        self.classic_queues = {self.jobs.name, *self.results} if is_classic else {self.results[1]}
        for queue, home in zip(self.queues(), itertools.cycle(cluster.founders)):
            with cluster.channel(home) as channel:
                channel.queue_declare(queue, durable=True, arguments={} if queue in self.classic_queues else QUORUM)

    @contextlib.contextmanager
    def visit(self, crew: Crew, *queues: str) -> Iterator[Session]:
        session = self.protocol(crew.address())
        session.another_address = crew.address
        try:
            for queue in queues:
                session.subscribe(queue)
            yield session
        finally:
            with contextlib.suppress(*FAILURES):
                session.close()

    def write(self, crew: Crew) -> None:
        visit, expects_job = next(self.visits), True
        with self.visit(crew, self.jobs.name) as session:
            while crew.goes_on():
                name = f"{self.cluster.era()}{visit}"
                if job := session.receive(2 if expects_job else 0.05):
                    expects_job = False
                    if crew.choose.random() < ABORTED_SHARE:
                        leaves = crew.choose.random() < 0.5  # Then the job must come again.
                        self.commits.abort(self.prepare(session, name, job if leaves else None))
                        session.end(commits=False)
                        if leaves:
                            return
                    self.commit(session, name, job)
                elif not crew.resting.is_set():
                    publish(session, self.notes, name, WINDOW)
                    publish(session, self.jobs, name, 1)
                    expects_job = True

    def prepare(self, session: Session, name: str, job: Delivery | None) -> Message:
        transaction = self.commits.begin(name)
        session.begin()
        if job:
            session.acknowledge(job)
        for queue in self.results:
            session.send(queue, str(transaction))
        return transaction

    def commit(self, session: Session, name: str, job: Delivery) -> None:
        transaction = self.prepare(session, name, job)
        # A classic queue may have got a marked copy from a buffer, or have lost an acknowledgement with its disk.
        may_repeat = job.redelivered and job.queue in self.classic_queues
        self.commits.commit(transaction, job.queue, Message.parse(job.body), may_repeat)
        session.end(commits=True)
        self.commits.confirm(transaction)

    def read(self, crew: Crew) -> None:
        with self.visit(crew, self.notes.name, *self.results) as session:
            while not crew.ended.is_set():
                if got := session.receive(0.5):
                    ledger = self.commits if got.queue in self.results else self.notes
                    ledger.receive(got.queue, Message.parse(got.body), got.redelivered, is_ordered=ledger is self.notes)
                    session.acknowledge(got)


def publish(session: Session, ledger: Ledger, publisher: str, count: int) -> None:
    bodies = [str(ledger.send(publisher, is_one_connection=True)) for _ in range(count)]
    for body in session.publish(ledger.name, bodies):
        ledger.confirm(Message.parse(body))
