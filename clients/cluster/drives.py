"""A host's disk: an ext4 image on a loop device. Without the right to use one it is a tmpfs, which has no power cuts.

The image is in memory. It has what the file system has written to its device, and lacks what is only in the page cache.
"""

import contextlib
import errno
import os
import pathlib
import shutil
import subprocess
from collections.abc import Iterator

from checks import true

DISK_BYTES = 1 << 30
HAS_POWER_CUTS = os.access("/dev/loop-control", os.W_OK)
# The journal is written only for a sync, and a rename does not imply one.
OPTIONS = "loop,commit=3600,noauto_da_alloc,noatime,noinit_itable,discard"


def run(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True, stdin=subprocess.DEVNULL)


class Drive:
    def __init__(self, path: pathlib.Path) -> None:
        self.path, self.images, self.cuts = path, path.with_suffix(".images"), 0
        path.mkdir()
        if not HAS_POWER_CUTS:
            run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "disk", path)
            return
        self.images.mkdir()
        run("mount", "-t", "tmpfs", "-o", f"size={3 * DISK_BYTES}", "images", self.images)
        run("truncate", "--size", DISK_BYTES, self.image)
        run("mkfs.ext4", "-q", "-m0", "-b4096", "-Jsize=8", self.image)
        run("mount", "-o", OPTIONS, self.image, path)

    @property
    def image(self) -> pathlib.Path:
        return self.images / str(self.cuts)

    def close(self) -> None:
        run("umount", "--lazy", self.path, *([self.images] if HAS_POWER_CUTS else []))

    def cut_power(self) -> None:
        """Loses what was not synced, and proves that with a file. The disk's processes must be dead."""
        mounted, witness = self.image, self.path / "unsynced"
        self.cuts += 1
        while True:
            before, words = self.writes(), os.urandom(16)
            witness.write_bytes(words)
            run("cp", "--sparse=always", mounted, self.image)
            # If the kernel has written meanwhile, the copy is not that of one moment.
            if before is not None and before == self.writes():
                break
        run("umount", "--lazy", self.path)
        mounted.unlink()
        run("mount", "-o", OPTIONS, self.image, self.path)
        true(not witness.exists() or witness.read_bytes() != words, "a power cut has kept a file that was not synced")

    def writes(self) -> int | None:
        """How many writes and discards the device has completed, or None while it is busy."""
        device = self.path.stat().st_dev
        counts = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        written, in_flight, discarded = (int(counts[at]) for at in (4, 8, 11))
        return None if in_flight else written + discarded

    @contextlib.contextmanager
    def filled(self, free_bytes: int = 0) -> Iterator[None]:
        """Meanwhile another program's file takes all the space that is free now, but for so much."""
        filler = self.path / "filler"
        with open(filler, "wb") as file:
            step = DISK_BYTES
            while (step := min(step, shutil.disk_usage(self.path).free - free_bytes)) > 0:
                try:
                    os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), step)
                except OSError as error:
                    if error.errno != errno.ENOSPC:  # Otherwise the broker has taken some of the space meanwhile.
                        raise
                    step //= 2
            os.fsync(file.fileno())
        try:
            yield
        finally:
            with open(filler, "wb") as file:
                os.fsync(file.fileno())
