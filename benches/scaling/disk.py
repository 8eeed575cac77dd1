"""Checks that the emulated cloud disk is as slow as it claims."""

import argparse
import concurrent.futures
import os
import pathlib
import statistics
import time

from cloud_disk import scratch_disk
from scaling.steps import MB, judge

PAGE, SYNCS, FILES = 4096, 200, 4


def sync_ms(path: pathlib.Path) -> float:
    """The median for one page. It appends to a new file, and overwrites one that exists."""
    times, file = [], os.open(path, os.O_WRONLY | os.O_CREAT)
    for number in range(SYNCS):
        os.pwrite(file, bytes(PAGE), number * PAGE)
        began = time.monotonic()
        os.fdatasync(file)
        times.append(1000 * (time.monotonic() - began))
    os.close(file)
    return statistics.median(times)


def disk(options: argparse.Namespace) -> bool:
    """The syncs and the bandwidth of the emulated cloud disk. Needs root."""
    with scratch_disk(cloud=True) as cloud, concurrent.futures.ThreadPoolExecutor(FILES) as threads:
        paths = [cloud.path / str(number) for number in range(FILES)]
        appending, overwriting = max(map(sync_ms, paths)), sync_ms(paths[0])
        together = max(threads.map(sync_ms, paths))
        with open(cloud.path / "large", "w+b", buffering=0) as file:
            before = cloud.written_bytes()
            file.writelines([os.urandom(MB)] * options.megabytes)
            left, began = options.megabytes - (cloud.written_bytes() - before) / MB, time.monotonic()
            os.fsync(file.fileno())
            writing, counted = time.monotonic() - began, cloud.written_bytes() - before
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            file.seek(0)
            began = time.monotonic()
            while file.read(MB):
                pass
            reading = time.monotonic() - began
    return all(
        [
            judge("ms for a sync after overwriting", overwriting, 1, 1.5),
            judge(f"the same for {FILES} files at once", together, 1, 1.5),
            judge("ms for a sync after appending", appending, 2, 2.8),
            judge("MB/s written", left / writing, 105, 126),
            judge("MB/s read", options.megabytes / reading, 95, 125),
            judge("bytes counted per byte written", counted / (options.megabytes * MB), 1, 1.02),
        ]
    )
