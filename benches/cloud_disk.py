"""A file system on a block device of its own, which counts its bytes and can behave like a rented disk. Needs root.

It is ext4 on a new loop device, over a sparse file in TMPDIR. For a cloud disk, `slow_file.py` lies between the two:
each read or write of the device takes 1 ms, all share 125 MB/s, and up to 64 overlap. Like network block storage, that
device has no cache to flush. So a sync takes 1 ms after overwriting, and 2 ms after appending, when the journal is
written too. `benches/scale BINARY disk` measures this.

A second process makes the disk, and removes it when the first has ended, in whatever way.
"""

import contextlib
import errno
import fcntl
import itertools
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import slow_file

DISK_BYTES = 64 << 30
# The file system reads and writes nothing in the background.
OPTIONS = "noatime,noinit_itable,no_prefetch_block_bitmaps"
# The journal's commit block does not wait for the others, which would add a third millisecond to an append.
CLOUD_OPTIONS = ",data=writeback,journal_async_commit"
LOOP_CONTROL, LOOP_CTL_ADD, LOOP_CTL_REMOVE = "/dev/loop-control", 0x4C80, 0x4C81
# Programs that look for a free loop device take the lowest.
FIRST_LOOP_NUMBER = 200
REMOVAL_PATIENCE = 60


class Disk:
    """Its counters include the file system's own records, and exclude what is only in the page cache."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path, device = path, path.stat().st_dev
        self._device = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
        self._counters = self._device / "stat"

    @property
    def has_counters(self) -> bool:
        """False for a path on a file system without a block device, such as a container's overlay."""
        return self._counters.exists()

    def written_bytes(self) -> int:
        return 512 * int(self._counters.read_text().split()[6])

    def read_bytes(self) -> int:
        return 512 * int(self._counters.read_text().split()[2])

    def sync(self) -> None:
        """Writes what programs have left in the page cache, so that it is counted."""
        run("sync", "--file-system", self.path)

    def limit_unwritten(self, most_bytes: int) -> None:
        """Holds writers back once the page cache has so much for this disk. Needs Linux 6.2."""
        # Without the minimum, a new device has to earn its share first.
        for name, value in (("max_bytes", most_bytes), ("min_bytes", most_bytes), ("strict_limit", 1)):
            (self._device / "bdi" / name).write_text(str(value))


@contextlib.contextmanager
def scratch_disk(cloud: bool) -> Iterator[Disk]:
    """An empty disk. End the programs that use it before leaving."""
    if not os.access(LOOP_CONTROL, os.W_OK):
        raise RuntimeError(f"a disk of its own needs root and {LOOP_CONTROL}")
    command, pipe = [sys.executable, __file__, "cloud" if cloud else "plain"], subprocess.PIPE
    # In a session of its own, Ctrl-C does not reach it.
    keeper = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, start_new_session=True)
    try:
        if not (path := keeper.stdout and keeper.stdout.readline().strip()):
            raise RuntimeError("the disk could not be made")
        yield Disk(pathlib.Path(path))
    finally:
        keeper.communicate(timeout=REMOVAL_PATIENCE)


def run(*command: object, descriptors: tuple[int, ...] = ()) -> None:
    subprocess.run(list(map(str, command)), check=True, stdin=subprocess.DEVNULL, pass_fds=descriptors)


@contextlib.contextmanager
def slowed(image: pathlib.Path) -> Iterator[pathlib.Path]:
    """A file with the same content, which `slow_file.py` serves."""
    path = image.with_name("slow")
    path.touch()
    with open("/dev/fuse", "r+b", buffering=0) as fuse, open(image, "r+b", buffering=0) as content:
        descriptors = fuse.fileno(), content.fileno()
        options = f"fd={fuse.fileno()},rootmode=100600,user_id=0,group_id=0"
        run("mount", "-i", "--no-canonicalize", "-t", "fuse", "-o", options, "slow", path, descriptors=descriptors)
        command = [sys.executable, slow_file.__file__, *map(str, descriptors)]
        server = subprocess.Popen(command, stdout=subprocess.DEVNULL, pass_fds=descriptors)
    try:
        yield path
    finally:
        run("umount", "--lazy", path)
        server.terminate()
        server.wait()


@contextlib.contextmanager
def loop_device(image: pathlib.Path) -> Iterator[str]:
    """Its name. It is a new one, because the settings of its queue would outlast its use."""
    with open(LOOP_CONTROL, "rb") as control:
        for number in itertools.count(FIRST_LOOP_NUMBER):
            with contextlib.suppress(FileExistsError):
                fcntl.ioctl(control, LOOP_CTL_ADD, number)
                break
        try:
            run("losetup", "--direct-io=on", "--sector-size=4096", f"/dev/loop{number}", image)
            try:
                yield f"loop{number}"
            finally:
                run("losetup", "--detach", f"/dev/loop{number}")
        finally:
            while not is_removed(control.fileno(), number):
                time.sleep(0.05)


def is_removed(control: int, number: int) -> bool:
    """False while a program still has one of the device's files open."""
    try:
        fcntl.ioctl(control, LOOP_CTL_REMOVE, number)
    except OSError as error:
        if error.errno == errno.EBUSY:
            return False
        raise
    return True


def keep(cloud: bool) -> None:
    """Makes a disk, prints its path, and removes it at the end of the input."""
    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="posthouse-disk-")))
        image, path = directory / "image", directory / "disk"
        directory.chmod(0o755)
        path.mkdir()
        run("truncate", "--size", DISK_BYTES, image)
        run("mkfs.ext4", "-q", "-m0", "-b4096", "-Tlargefile", "-N500000", "-Elazy_journal_init", image)
        device = stack.enter_context(loop_device(stack.enter_context(slowed(image)) if cloud else image))
        if cloud:
            queue = pathlib.Path("/sys/block", device, "queue")
            (queue / "write_cache").write_text("write through")
            (queue / "max_sectors_kb").write_text(str(slow_file.REQUEST_BYTES // 1024))
        run("mount", "-o", OPTIONS + CLOUD_OPTIONS * cloud, f"/dev/{device}", path)
        stack.callback(run, "umount", "--lazy", path)
        # Some servers run as users of their own.
        path.chmod(0o1777)
        print(path, flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    keep(sys.argv[1] == "cloud")
