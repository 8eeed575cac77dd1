"""What the programs with Qpid Proton share."""

import contextlib
import os
import urllib.parse
from collections.abc import Callable, Iterator

import checks
from api import Api
from proton import LinkException
from proton.utils import BlockingConnection, BlockingReceiver

PATIENCE_SECONDS = 30


def dial(address: str, user: str = "guest", **options: object) -> BlockingConnection:
    login = {"user": user, "password": user, "allowed_mechs": "PLAIN", "allow_insecure_mechs": True}
    return BlockingConnection(f"amqp://{address}", timeout=PATIENCE_SECONDS, **login, **options)


@contextlib.contextmanager
def connect(user: str = "guest", **options: object) -> Iterator[BlockingConnection]:
    connection = dial(urllib.parse.urlsplit(checks.URI).netloc.rpartition("@")[2], user, **options)
    yield connection
    connection.close()


def api() -> Api:
    return Api(os.environ["HTTP_ADDRESS"])


def declare(stem: str, arguments: dict[str, object] | None = None) -> str:
    """Makes a queue, and returns its address."""
    name = checks.name(stem)
    status, _, _ = api().call("PUT", f"queues/%2f/{name}", {"durable": True, "arguments": arguments or {}})
    checks.equal(status, 201, f"the status of declaring {name}")
    return f"/queues/{name}"


def drain(receiver: BlockingReceiver) -> list[object]:
    """The bodies of all messages that the link can get now. It accepts them."""
    receiver.link.drain(100)
    receiver.connection.wait(lambda: not receiver.link.draining() and not receiver.link.queued)
    receiver.link.drain_mode = False
    bodies = []
    while receiver.fetcher.has_message:
        bodies.append(receiver.fetcher.pop().body)
        if receiver.fetcher.unsettled:
            receiver.accept()
    return bodies


def refused(condition: str, attach: Callable[[], object]) -> None:
    try:
        attach()
    except LinkException as error:
        checks.true(condition in str(error), f"expected {condition}, got {error}")
    else:
        raise checks.Failed(f"expected {condition}, got a link")
