"""Gives classic queues their home on another node than the connection that declares them.

Most programs have one connection, and would never use the links between nodes. So the load balancer reads their AMQP
frames, and makes each declaration on another node first, with the client's own login. It changes none of their bytes.
"""

import contextlib
import socket
import struct

from relay import Address

PROTOCOL_HEADER = b"AMQP\x00\x00\x09\x01"
# Type, channel, and size of the payload.
FRAME_HEAD = struct.Struct(">BHI")
METHOD_FRAME, FRAME_END = 1, b"\xce"
METHOD = struct.Struct(">HH")
START_OK, TUNE_OK, OPEN, CLOSE = (METHOD.pack(10, method) for method in (11, 31, 40, 50))
CHANNEL_OPEN, QUEUE_DECLARE = METHOD.pack(20, 10), METHOD.pack(50, 10)
PASSIVE, EXCLUSIVE, NO_WAIT = 1, 4, 16
# Where the length of the name is in `queue.declare`.
NAME_OFFSET = METHOD.size + 2
ANSWER_SECONDS = 30


class QueueHome:
    """Observes one connection. Exclusive queues and those that the broker names stay with it."""

    def __init__(self, node: Address) -> None:
        self._node = node
        self._unread = bytearray()
        self._start = len(PROTOCOL_HEADER)
        self._handshake: list[bytes] = []

    def __call__(self, data: bytes) -> None:
        self._unread += data
        while len(self._unread) >= (payload := self._start + FRAME_HEAD.size):
            kind, _, size = FRAME_HEAD.unpack_from(self._unread, self._start)
            if len(self._unread) <= payload + size:
                return
            if kind == METHOD_FRAME:
                self._see(bytes(self._unread[payload : payload + size]))
            del self._unread[: payload + size + len(FRAME_END)]
            self._start = 0

    def _see(self, method: bytes) -> None:
        if method.startswith((START_OK, TUNE_OK, OPEN)):
            self._handshake.append(method)
        elif method.startswith(QUEUE_DECLARE) and _can_be_elsewhere(method):
            # Whatever that node refuses, the client's node refuses too, and tells the client.
            with contextlib.suppress(OSError, struct.error):
                self._declare(method)

    def _declare(self, declaration: bytes) -> None:
        with socket.create_connection(self._node, ANSWER_SECONDS) as node, node.makefile("rb") as answers:

            def await_method() -> None:
                kind = None
                while kind != METHOD_FRAME:
                    kind, _, size = FRAME_HEAD.unpack(answers.read(FRAME_HEAD.size))
                    answers.read(size + len(FRAME_END))

            def call(channel: int, method: bytes) -> None:
                node.sendall(FRAME_HEAD.pack(METHOD_FRAME, channel, len(method)) + method + FRAME_END)
                if not method.startswith(TUNE_OK):
                    await_method()

            node.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            node.sendall(PROTOCOL_HEADER)
            await_method()
            for method in self._handshake:
                call(0, method)
            call(1, CHANNEL_OPEN + b"\0")
            call(1, declaration)
            call(0, CLOSE + struct.pack(">HBHH", 200, 0, 0, 0))


def _can_be_elsewhere(declaration: bytes) -> bool:
    """A declaration without an answer stays too: it could overtake what the client has sent before."""
    try:
        name_bytes = declaration[NAME_OFFSET]
        flags = declaration[NAME_OFFSET + 1 + name_bytes]
    except IndexError:
        return False
    return name_bytes > 0 and not flags & (PASSIVE | EXCLUSIVE | NO_WAIT)
