"""A load balancer: one address whose connections go to the nodes of a cluster in turn."""

import contextlib
import itertools
import socket
import threading
from collections.abc import Callable, Sequence

Address = tuple[str, int]
# Sees what a client sends, before its node does.
Observer = Callable[[bytes], None]

CONNECT_SECONDS = 2
READ_BYTES = 64 << 10


class Relay:
    """Runs until the program ends. It has no health checks, and only passes over a node that refuses a connection."""

    def __init__(
        self,
        address: Address,
        nodes: Sequence[Address],
        observer_for: Callable[[int], Observer] | None = None,
        on_answer: Observer | None = None,
    ) -> None:
        """`observer_for` is called for each connection, with the index of its node. `on_answer` sees the other way."""
        self._listener = socket.create_server(address, backlog=socket.SOMAXCONN)
        self._nodes, self._observer_for, self._on_answer = nodes, observer_for, on_answer
        self.address: Address = self._listener.getsockname()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        for turn in itertools.count():
            client, _ = self._listener.accept()
            threading.Thread(target=self._serve, args=(client, turn), daemon=True).start()

    def _serve(self, client: socket.socket, turn: int) -> None:
        with client:
            for attempt in range(len(self._nodes)):
                index = (turn + attempt) % len(self._nodes)
                try:
                    node = socket.create_connection(self._nodes[index], CONNECT_SECONDS)
                except OSError:
                    continue
                with node:
                    node.settimeout(None)
                    answers = threading.Thread(target=_pass_on, args=(node, client, self._on_answer), daemon=True)
                    answers.start()
                    _pass_on(client, node, self._observer_for(index) if self._observer_for else None)
                    answers.join()
                return


def _pass_on(source: socket.socket, target: socket.socket, observe: Observer | None = None) -> None:
    """Copies one direction of a connection. Its end leaves the other direction open, which may carry a last answer."""
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(READ_BYTES):
            if observe:
                observe(data)
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)
