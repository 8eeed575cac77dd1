"""Installing what the client programs and the differential test need.

Knows which Debian packages and lock files there are; knows nothing of what the programs check.
"""

import contextlib
import functools
import hashlib
import importlib
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import time
import zipfile

import tally

CLIENTS = pathlib.Path(__file__).resolve().parent.parent
ROOT = CLIENTS.parent
PYTHON = CLIENTS / ".venv/bin/python"
ANSIBLE = CLIENTS / ".venv/ansible"


class Problem(Exception):
    """What stops a run before any program could; one line for the user."""

    def need(self) -> str:
        """What a test lacks if this problem has stopped its installation."""
        return f"a working installation: {self}"


class Missing(Problem):
    """This machine lacks a program or a privilege. The argument names it, and says how to get it."""

    def need(self) -> str:
        return str(self.args[0])

    def __str__(self) -> str:
        return f"this needs {self.need()}"


def command(arguments, **options):
    """Runs an installing command, showing its output only when it fails; returns that output."""
    done = subprocess.run(
        arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options
    )
    if done.returncode != 0:
        sys.stderr.write(done.stdout)
        raise Problem(f"{' '.join(map(str, arguments))} failed with exit code {done.returncode}")
    return done.stdout


def debian_packages(wanted):
    """Installs the Debian packages whose program is missing; `wanted` maps programs to packages."""
    packages = _missing(wanted)
    if not packages:
        return
    if os.geteuid() != 0 or not shutil.which("apt-get") or not _apt_installs(packages):
        raise Missing(tally.PACKAGES + " ".join(packages))
    importlib.invalidate_caches()


def _missing(wanted: dict[str, str]) -> tuple[str, ...]:
    path = f"{os.environ.get('PATH', '')}:/usr/sbin"  # Where daemons are, and a plain user does not look.
    return tuple(sorted({package for program, package in wanted.items() if not shutil.which(program, path=path)}))


@functools.cache
def _apt_installs(packages: tuple[str, ...]) -> bool:
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    try:
        if not _package_lists_are_fresh():
            command(["apt-get", "update"])
        # Daemons of these packages are started by hand on free ports, never by the package.
        with _no_service_starts():
            command(["apt-get", "install", "-y", "--no-install-recommends", *packages], env=environment)
    except Problem:
        return False
    return True


def _package_lists_are_fresh():
    """Whether `apt-get update` ran within the last hour and its lists are still there."""
    lists = pathlib.Path("/var/lib/apt/lists")
    touched = lists / "partial"
    return any(lists.glob("*_Packages*")) and touched.exists() and time.time() - touched.stat().st_mtime < 3600


@contextlib.contextmanager
def _no_service_starts():
    policy = pathlib.Path("/usr/sbin/policy-rc.d")
    if policy.exists():
        yield
        return
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)
    try:
        yield
    finally:
        policy.unlink()


def unless_stamped(stamp, inputs, install):
    """Calls `install` unless the stamp says it was done for exactly these input files."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in inputs)).hexdigest()
    if stamp.exists() and stamp.read_text() == digest:
        return
    install()
    stamp.write_text(digest)


def install_python():
    """The pinned Python clients in clients/.venv."""
    requirements = CLIENTS / "requirements.txt"

    def install():
        command([sys.executable, "-m", "venv", "--clear", CLIENTS / ".venv"])
        command([PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r", requirements])

    unless_stamped(CLIENTS / ".venv/stamp", [requirements], install)


def install_serializers() -> None:
    """Adds the libraries of confluent-kafka's serializers to clients/.venv."""
    requirements = CLIENTS / "kafka/requirements.txt"
    pip = [PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r", requirements]
    unless_stamped(CLIENTS / ".venv/serializers-stamp", [requirements], lambda: command(pip))


def install_ansible() -> None:
    """Ansible with the collection community.rabbitmq, in an environment of its own."""
    requirements = CLIENTS / "ansible/requirements.txt"

    def install() -> None:
        collections, *others = re.findall(r"^[\w-]+==\S+$", requirements.read_text(), re.MULTILINE)
        pip = [PYTHON, "-m", "pip", "--python", ANSIBLE / "bin/python", "--quiet", "--disable-pip-version-check"]
        command([sys.executable, "-m", "venv", "--clear", "--without-pip", ANSIBLE])
        command([*pip, "install", "--no-compile", *others])
        command([*pip, "download", "--no-deps", "--dest", ANSIBLE, collections])
        [wheel] = ANSIBLE.glob("*.whl")
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(ANSIBLE, [name for name in archive.namelist() if "/community/rabbitmq/" in name])
        wheel.unlink()

    unless_stamped(ANSIBLE / "stamp", [requirements], install)


def published(package):
    """The directory of a pinned Python package as its authors published it, tests and all."""
    requirements = (CLIENTS / "requirements.txt").read_text()
    version = re.search(rf"^{re.escape(package)}==(\S+)$", requirements, re.MULTILINE)[1]
    kept = CLIENTS / ".venv/published"
    directory = kept / f"{package}-{version}"
    if not directory.exists():
        download = [PYTHON, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
        command([*download, "--no-binary", package, "--dest", kept, f"{package}=={version}"])
        with tarfile.open(kept / f"{package}-{version}.tar.gz") as archive:
            archive.extractall(kept / "unfinished", filter="data")
        (kept / "unfinished" / directory.name).rename(directory)
    return directory


def install_node(directory):
    """The pinned packages of a directory of Node programs, in its node_modules."""
    node = CLIENTS / directory
    inputs = [node / "package.json", node / "package-lock.json"]

    def install():
        command(["npm", "ci", "--no-audit", "--no-fund"], cwd=node)

    unless_stamped(node / "node_modules/stamp", inputs, install)
