"""The data directories, backups and standbys of the release in POSTHOUSE_EARLIER are whole under POSTHOUSE.

Arguments name the scenarios to run; by default all do.
"""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
from signal import SIGKILL

import balanced
import brokers
import checks
import earlier
from contents import BODIES, PARTITIONS, Contents, begin, group, records, same
from releases import PATIENCE, Broker, run, running

OLD, NEW = (os.path.abspath(os.environ[name]) for name in ("POSTHOUSE_EARLIER", "POSTHOUSE"))


def standby_of(primary: Broker, name: str, settings: str) -> Broker:
    flags = {"--standby-of": f"http://{primary.api.address}", "--node-name": f"rabbit@{name}"}
    return Broker(name, f'{settings}[standby]\npassword_file = "password"\n', flags)


def catch_up(standby: Broker) -> None:
    began = time.monotonic()

    def has_all() -> bool:
        waited = time.monotonic() - began
        [row] = json.loads(standby.ctl("standby_status", "--formatter", "json"))
        return bool(row["state"] == "following" and row["lag_seconds"] < waited)

    checks.until(has_all, "the standby has caught up", PATIENCE)


def upgrade(nodes: list[Broker], settings: str, without: tuple[str, ...]) -> None:
    first, target = nodes[0], os.path.abspath("backups")
    forced, planned, early = (standby_of(first, name, settings) for name in ("forced", "planned", "early"))
    pathlib.Path("password").write_text("secret\n")
    with running(OLD, *nodes, end=SIGKILL):
        first.ctl("add_user", "standby", "secret")
        first.ctl("set_user_tags", "standby", "standby")
        with running(OLD, forced, planned), running(NEW, early):
            contents = Contents(nodes, without)
            for standby in forced, planned, early:
                catch_up(standby)
        first.ctl("backup", target)

    def check(title: str, *all_nodes: Broker) -> None:
        with running(NEW, *all_nodes):
            if "--standby-of" in all_nodes[0].flags:
                all_nodes[0].ctl("promote_standby", "--force")
            contents.check(all_nodes[0], title)

    def check_backup(title: str) -> None:
        restored = Broker("restored", settings)
        run(NEW, "backup", "verify", target, "--config", restored.config)
        run(NEW, "restore", target, "--data-dir", restored.data, "--config", restored.config)
        check(title, restored)
        shutil.rmtree(restored.data)

    def put_back() -> None:
        for node in nodes:
            shutil.rmtree(node.data)
            run("cp", "-a", f"{node.data}.kept", node.data)

    check("its standby, promoted by force", forced)
    check("a new standby of it, promoted by force", early)
    check_backup("its backup")
    for node in nodes:
        run("cp", "-a", node.data, f"{node.data}.kept")
    check("its data after a kill", *nodes)
    put_back()
    with running(OLD, *nodes):
        pass
    for node in nodes:
        run(NEW, "check", node.data, *(["--key-file", "keys"] if settings else []))
    check("its data after a stop", *nodes)
    put_back()
    with running(NEW, *nodes), running(NEW, planned):
        first.ctl("backup", target)
        catch_up(planned)
        planned.ctl("promote_standby")
        contents.check(planned, "its standby, which goes on after the upgrade")
    check_backup("a new backup in its target")


def standalone() -> None:
    upgrade([Broker("data")], "", ("file",))


def encrypted() -> None:
    run(OLD, "ctl", "add_encryption_key", "keys")
    settings = '[encryption]\nkey_file = "keys"\n'
    upgrade([Broker("data", settings)], settings, ("file", "rows"))


def cluster() -> None:
    members = balanced.memberships("data", brokers.free_ports(3))
    upgrade([Broker(flags["--data-dir"], flags=flags) for flags in members], "", ("file",))


def database_with_a_url() -> None:
    broker = Broker("data", '[database.shop]\nurl = "sqlite:shop.sqlite"\n')
    with running(OLD, broker, end=SIGKILL):
        contents = Contents([broker])
    with running(NEW, broker):
        contents.check(broker, "its data after a kill")


def batches() -> None:
    """The earlier release refuses stored batches, and its standby has them all once it is upgraded."""
    primary, target = Broker("data"), os.path.abspath("backups")
    standby = standby_of(primary, "late", "")
    serve = ["serve", *(word for flag in standby.flags.items() for word in flag)]
    pathlib.Path("password").write_text("secret\n")

    def refuses(reason: str, *words: str) -> None:
        ended = subprocess.run([OLD, *words], capture_output=True, text=True, timeout=PATIENCE)
        checks.true(ended.returncode and reason in ended.stderr, f"expected a refusal, got {ended}")

    with running(OLD, primary):
        primary.ctl("add_user", "standby", "secret")
        primary.ctl("set_user_tags", "standby", "standby")
        primary.ctl("add_super_stream", "topic", "--partitions", str(PARTITIONS))
        begin(primary, BODIES).commit_transaction(PATIENCE)
    with running(NEW, primary):
        with running(OLD, standby):
            catch_up(standby)
        begin(primary, [*BODIES, b"last"]).commit_transaction(PATIENCE)
        refuses("cannot read", *serve)
        primary.ctl("backup", target)
        refuses("version 4", "restore", target, "--data-dir", "restored")
        with running(NEW, standby):
            catch_up(standby)
        refuses("standby, format 2", *serve)
        with running(NEW, standby):
            catch_up(standby)
            standby.ctl("promote_standby")
            with group(standby, "new") as reader:
                same(list(records(reader, 0)), 2 * BODIES, "the records of both releases")


if __name__ == "__main__":
    only_for_0_3 = [batches] if earlier.is_before_0_4() else []
    for scenario in standalone, encrypted, database_with_a_url, *only_for_0_3, cluster:
        if scenario.__name__ in sys.argv or len(sys.argv) == 1:
            with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
                checks.run(scenario)
