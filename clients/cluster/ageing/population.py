"""The threads of all clients, and what they have found wrong."""

import base64
import collections
import contextlib
import hashlib
import http.client
import itertools
import math
import random
import threading
import time
from collections.abc import Callable, Iterator

from ageing.wires import Login, Refusal
from api import Api
from cluster import Cluster
from nodes import HTTP, Refused

OPERATOR = "operator"
Work = Callable[[Login], None]


def account(user: str, tags: str = "") -> dict[str, str]:
    """With a cheap hash. The default one takes 19 MiB for each login, which would be most of what is measured."""
    digest = base64.b64encode(b"salt" + hashlib.sha256(b"salt" + user.encode()).digest()).decode()
    return {"password_hash": digest, "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": tags}


def operate(address: str, method: str, path: str, body: object = None, user: str = OPERATOR) -> None:
    status, _, answer = Api(f"{address}:{HTTP}", user, user).call(method, path, body)
    if status >= 300:
        raise (ConnectionError if status >= 500 else Refusal)(f"{method} {path}: {status} {answer}")


def permit(login: Login) -> None:
    everything = dict.fromkeys(("configure", "write", "read"), ".*")
    operate(login.address, "PUT", f"permissions/{login.vhost}/{login.user}", everything)


class Population:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.ended = cluster, threading.Event()
        self.numbers = itertools.count()
        # How often each has happened.
        self.violations = collections.Counter[str]()
        self.outcomes: dict[str, collections.Counter[str]] = {}
        self.calm_since = time.monotonic()
        operator = account(OPERATOR, "administrator")
        self.insist(lambda at: operate(at.address, "PUT", f"users/{OPERATOR}", operator, "guest"))

    def new_name(self) -> str:
        return f"client-{next(self.numbers):08}"

    def insist(self, work: Work, vhost: str = "/") -> None:
        """Repeats a step at the first node until it succeeds. Each virtual host has a user of its own name."""

        def succeeds() -> bool:
            try:
                work(Login(self.cluster.members[0].host.address, vhost, vhost))
            except (Refusal, http.client.HTTPException) as error:  # Another node may not know the last step yet.
                raise Refused(repr(error)) from error
            return True

        self.cluster.until(succeeds, f"{work.__qualname__} to succeed")

    def put(self, path: str, body: object) -> None:
        self.insist(lambda login: operate(login.address, "PUT", path, body))

    def add_vhost(self, vhost: str, limits: dict[str, int], queues: dict[str, dict[str, object]]) -> None:
        self.put(f"vhosts/{vhost}", {})
        self.put(f"users/{vhost}", account(vhost, "management"))
        self.insist(permit, vhost)
        self.insist(lambda login: permit(login._replace(user=OPERATOR)), vhost)
        for limit, value in limits.items():
            self.put(f"vhost-limits/{vhost}/{limit}", {"value": value})
        for queue, arguments in queues.items():
            self.put(f"queues/{vhost}/{queue}", {"durable": True, "arguments": arguments})

    def violate(self, text: str) -> None:
        self.violations[text] += 1
        if self.violations[text] == 1:
            self.cluster.history.note("violation", text)
            print(f"FAIL at {time.strftime('%H:%M:%S')}: {text}", flush=True)

    @contextlib.contextmanager
    def disturbed(self) -> Iterator[None]:
        """A node that starts or stops may refuse anybody. A neighbour's pile outlasts that."""
        self.calm_since = math.inf
        try:
            yield
        finally:
            self.calm_since = time.monotonic()

    def start(self, name: str, work: Work, vhost: str, interval: float = 0, may_be_refused: bool = False) -> None:
        """Calls the work again and again, each time with any node, and at most once in an interval of seconds."""
        outcomes = self.outcomes[name] = collections.Counter[str]()

        def repeat() -> None:
            due = 0.0
            while not self.ended.wait(max(0, due - time.monotonic())):
                due = time.monotonic() + interval
                try:
                    work(Login(random.choice(self.cluster.members).host.address, vhost, vhost))
                    outcomes["served"] += 1
                # A node that is killed can cut an answer anywhere. A client that never recovers fails its round.
                except Exception as error:
                    is_refused = isinstance(error, Refusal)
                    outcomes["refused" if is_refused else "interrupted"] += 1
                    if not (is_refused and may_be_refused):
                        self.cluster.history.note("error", name, repr(error))
                    if is_refused and not may_be_refused and time.monotonic() > self.calm_since:
                        self.violate(f"{name} was refused: {error}")
                    due = max(due, time.monotonic() + 0.2)

        threading.Thread(target=repeat, name=name, daemon=True).start()
