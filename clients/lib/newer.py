"""RabbitMQ, NATS and Mosquitto as Debian sid has them, unpacked beside this machine's own packages.

Their programs need newer libraries than an older Debian has, so they are started by the loader that came with
them. Nothing is installed, and nothing outside of clients/.rabbitmq, .nats and .mosquitto is written.
"""

import pathlib
import platform
import shutil
import subprocess
from collections.abc import Callable

from install import CLIENTS, Missing, Problem

ARCHIVE_KEYS = "/usr/share/keyrings/debian-archive-keyring.gpg"
# RabbitMQ 4.3 refuses or ignores by default what it is about to drop; its clients still use it.
PERMITTED = "deprecated_features.permit.global_qos = true\ndeprecated_features.permit.transient_nonexcl_queues = true\n"
# Stands in for a program, which is beside it as NAME.elf. Erlang's programs look at the name they are called by.
STARTER = """#!/bin/sh
libraries=$(echo "${0%/*}"/../../../*-linux-gnu*)
exec "$libraries"/ld-linux*.so.* --library-path "$libraries" --argv0 "$0" "$0.elf" "$@"
"""


def rabbitmq() -> pathlib.Path:
    """The folder with RabbitMQ's packages."""
    return _unpacked("rabbitmq-server", CLIENTS / ".rabbitmq", _relocate_erlang)


def nats() -> list[str]:
    """The command that starts nats-server."""
    return _command("nats-server", CLIENTS / ".nats")


def mosquitto() -> list[str]:
    """The command that starts Mosquitto."""
    return _command("mosquitto", CLIENTS / ".mosquitto")


def _command(package: str, kept: pathlib.Path) -> list[str]:
    root = _unpacked(package, kept, _link_libraries)
    [loader] = root.glob("usr/lib/*-linux-gnu*/ld-linux*.so.*")
    [server] = root.glob(f"usr/*bin/{package}")
    return [str(loader), "--library-path", str(loader.parent), str(server)]


def _unpacked(package: str, kept: pathlib.Path, adapt: Callable[[pathlib.Path], None] | None = None) -> pathlib.Path:
    """The folder with a package's files, which are fetched and adapted when it is not there yet."""
    root = kept / "root"
    if not root.exists():
        if not (shutil.which("apt-get") and pathlib.Path(ARCHIVE_KEYS).exists()):
            raise Missing(f"{package} of Debian sid: run the tests on Debian")
        unfinished = kept / "unfinished"
        shutil.rmtree(unfinished, ignore_errors=True)
        for directory in ("state/lists/partial", "cache/archives/partial", "root"):
            (unfinished / directory).mkdir(parents=True)
        try:
            for archive in _download(package, unfinished):
                _run("dpkg-deb", "--extract", archive, unfinished / "root")
            if adapt:
                adapt(unfinished / "root")
            (unfinished / "root").rename(root)
        finally:
            shutil.rmtree(unfinished)
    return root


def _download(package, directory):
    """A package with all that it depends on, whatever is installed here."""
    (directory / "sources.list").write_text(f"deb [signed-by={ARCHIVE_KEYS}] {_mirror()} sid main\n")
    (directory / "status").touch()
    settings = {
        "APT::Install-Recommends": "false",
        "APT::Sandbox::User": "root",
        "APT::Update::Error-Mode": "any",
        "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled": "false",
        "Dir::Cache": directory / "cache",
        "Dir::Etc::SourceList": directory / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "Dir::State": directory / "state",
        "Dir::State::Status": directory / "status",
    }
    apt = ["apt-get", "--quiet", "--yes", *(f"--option={name}={value}" for name, value in settings.items())]
    _run(*apt, "update")
    _run(*apt, "install", "--download-only", package)
    return (directory / "cache/archives").glob("*.deb")


def _mirror():
    """Where this machine gets Debian's own packages from."""
    # Without release info: a bare machine has never downloaded any.
    listing = ["--no-release-info", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT)"]
    targets = _run("apt-get", "indextargets", *listing)
    codename = platform.freedesktop_os_release().get("VERSION_CODENAME")
    for target in targets.splitlines():
        uri, release, component = target.split()
        if (release, component) == (codename, "main"):
            return uri
    raise Problem(f"apt has no source for {codename} main")


def _link_libraries(root: pathlib.Path) -> None:
    """Some packages leave the links to their libraries to the installation."""
    _run("/sbin/ldconfig", "-n", *root.glob("usr/lib/*-linux-gnu*"))


def _relocate_erlang(root):
    [programs] = root.glob("usr/lib/erlang/erts-*/bin")
    for program in [*programs.iterdir()]:
        with program.open("rb") as file:
            if file.read(4) != b"\x7fELF":
                continue
        program.rename(f"{program}.elf")
        program.write_text(STARTER)
        program.chmod(0o755)
    erl = programs / "erl"
    erl.write_text(erl.read_text().replace("ROOTDIR=/usr/lib/erlang", 'ROOTDIR=$(cd "${0%/*}/../.." && pwd)'))


def _run(*words):
    """Runs a program and returns its output, or raises its last word."""
    done = subprocess.run(
        words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    if done.returncode != 0:
        raise Problem((done.stdout.strip().splitlines() or [f"{words[0]} failed with exit code {done.returncode}"])[-1])
    return done.stdout
