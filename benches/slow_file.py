"""Serves one file through FUSE, with the delay and the bandwidth of a rented disk. `cloud_disk.py` starts it.

Its arguments are two descriptors: that of the mounted /dev/fuse, and that of the file with the content. The messages
are those of <linux/fuse.h>. It ends when the file is unmounted and closed.
"""

import collections
import contextlib
import ctypes
import errno
import os
import select
import stat
import struct
import sys
import time

LATENCY_SECONDS, BYTES_PER_SECOND = 0.001, 125_000_000
# The largest request, and how many may be under way.
REQUEST_BYTES, QUEUE_DEPTH = 256 * 1024, 64

GETATTR, OPEN, READ, WRITE, INIT = 3, 14, 15, 16, 26
# FORGET, INTERRUPT and BATCH_FORGET.
UNANSWERED = (2, 36, 42)
# ASYNC_READ, BIG_WRITES, ASYNC_DIO and MAX_PAGES.
FEATURES = 1 | 1 << 5 | 1 << 15 | 1 << 22
# DIRECT_IO and PARALLEL_DIRECT_WRITES.
OPEN_FLAGS = 1 | 1 << 6
PR_SET_IO_FLUSHER = 57
# Of a request: the operation and the number. Of a READ or WRITE also the offset and the length, before the data.
REQUEST, TRANSFER, ANSWER = struct.Struct("=4xIQ24x"), struct.Struct("=48xQI20x"), struct.Struct("=IiQ")


class Server:
    def __init__(self, fuse: int, content: int) -> None:
        self._fuse, self._content = fuse, content
        self._request = memoryview(bytearray(2 * REQUEST_BYTES))
        # When the bandwidth is free again, and the answers that are held back, each with its time.
        self._busy_until = 0.0
        self._held: collections.deque[tuple[float, int, bytes]] = collections.deque()

    def run(self) -> None:
        while True:
            while self._held and self._held[0][0] <= time.monotonic():
                self._answer(*self._held.popleft()[1:])
            patience = max(0, self._held[0][0] - time.monotonic()) if self._held else None
            if select.select([self._fuse], [], [], patience)[0]:
                try:
                    os.readv(self._fuse, [self._request])
                except BlockingIOError:
                    continue
                except OSError as error:
                    if error.errno in (errno.ENODEV, errno.ECONNABORTED):
                        return
                    raise
                self._serve()

    def _serve(self) -> None:
        operation, number = REQUEST.unpack_from(self._request)
        if operation in (READ, WRITE):
            self._transfer(operation, number)
        elif operation == INIT:
            limits = (QUEUE_DEPTH, QUEUE_DEPTH, REQUEST_BYTES, 1, REQUEST_BYTES // 4096)
            self._answer(number, struct.pack("=IIIIHHIIH34x", 7, 31, 0, FEATURES, *limits))
        elif operation == GETATTR:
            size, seconds_valid = os.fstat(self._content).st_size, 1 << 30
            self._answer(number, struct.pack("=Q8xQQ44xII20x", seconds_valid, 1, size, stat.S_IFREG | 0o600, 1))
        elif operation == OPEN:
            self._answer(number, struct.pack("=8xI4x", OPEN_FLAGS))
        elif operation not in UNANSWERED:
            self._answer(number, error=errno.ENOSYS)

    def _transfer(self, operation: int, number: int) -> None:
        """Requests take turns for the bandwidth, and then wait side by side."""
        offset, length = TRANSFER.unpack_from(self._request)
        self._busy_until = max(self._busy_until, time.monotonic()) + length / BYTES_PER_SECOND
        try:
            if operation == READ:
                body = os.pread(self._content, length, offset)
            else:
                data = self._request[TRANSFER.size : TRANSFER.size + length]
                body = struct.pack("=I4x", os.pwrite(self._content, data, offset))
        except OSError as error:
            self._answer(number, error=error.errno or errno.EIO)
            return
        self._held.append((self._busy_until + LATENCY_SECONDS, number, body))

    def _answer(self, number: int, body: bytes = b"", error: int = 0) -> None:
        with contextlib.suppress(FileNotFoundError):  # The request has been given up.
            os.writev(self._fuse, [ANSWER.pack(ANSWER.size + len(body), -error, number), body])


def main() -> None:
    fuse, content = map(int, sys.argv[1:])
    os.set_blocking(fuse, False)
    # A disk waits neither for a core, nor for the dirty pages that only it can clean.
    with contextlib.suppress(PermissionError):
        os.nice(-20)
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    ctypes.CDLL(None).prctl(PR_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    Server(fuse, content).run()


if __name__ == "__main__":
    main()
