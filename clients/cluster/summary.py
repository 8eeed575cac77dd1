"""What a run has done, and how long clients waited."""

import collections
import dataclasses
import resource
import shutil
import time

from cluster import Cluster
from work import Clients


@dataclasses.dataclass
class Row:
    """The rounds of one kind of fault, with their longest pauses in seconds."""

    rounds: int = 0
    confirms: float = 0
    deliveries: float = 0


class Summary:
    def __init__(self, cluster: Cluster, clients: Clients) -> None:
        self.cluster, self.clients, self.began = cluster, clients, time.monotonic()
        self.rows: collections.defaultdict[str, Row] = collections.defaultdict(Row)
        self.audits = self.disk_bytes = self.memory_bytes = 0

    def add(self, kind: str, confirms: float, deliveries: float) -> None:
        row = self.rows[kind]
        self.rows[kind] = Row(row.rounds + 1, max(row.confirms, confirms), max(row.deliveries, deliveries))
        for node in self.cluster.members:
            self.disk_bytes = max(self.disk_bytes, shutil.disk_usage(node.host.disk).used)
            self.memory_bytes = max(self.memory_bytes, node.memory_bytes())

    def print(self) -> None:
        print(f"\n{'fault':<32}{'rounds':>7}{'longest pause of confirms':>27}{'of deliveries':>15}")
        for kind, row in sorted(self.rows.items()):
            print(f"{kind:<32}{row.rounds:>7}{row.confirms:>25.1f} s{row.deliveries:>13.1f} s")
        print(f"\n{'messages':<32}{'confirmed':>10}{'copies':>10}")
        for ledger in self.clients.ledgers():
            print(f"{ledger.name:<32}{ledger.confirmed:>10}{ledger.copies:>10}")
        rounds, minutes = sum(row.rounds for row in self.rows.values()), (time.monotonic() - self.began) / 60
        own_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
        print(
            f"\n{rounds} faults and {self.audits} comparisons of the replicas in {minutes:.1f} minutes; "
            f"{self.clients.declarations} queues declared\n"
            f"after a fault a node had at most {self.disk_bytes >> 20} MiB on disk and {self.memory_bytes >> 20} MiB "
            f"in memory; this program took {own_mib} MiB",
            flush=True,
        )
