"""Shows that faults.py can fail: each deliberate fault of a build with fail points must leave a violation in the
history. The binary is in POSTHOUSE. A loss shows only after two minutes of waiting.

Likewise, soak.py must notice a leak of memory."""

import argparse
import os
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "lib"))
from judge import violations

RUNS = {
    # The log is not synced.
    "sync": ["--standalone", "--only", "power_cut"],
    # A leader confirms before a majority has the message.
    "majority": ["--only", "power_cut_of_a_lone_leader"],
    # A commit lacks its part in one place.
    "part": ["--only", "stopped"],
}
# For each connection. The short form of the soak notices only a gross leak.
LEAK_BYTES = 1 << 20


def is_noticed(fault: str) -> bool:
    with tempfile.TemporaryDirectory() as directory:
        history, suite = pathlib.Path(directory, "history"), pathlib.Path(__file__).with_name("faults.py")
        history.touch()
        command = [sys.executable, str(suite), *RUNS[fault], "--rounds=5", "--pace=10", f"--history={history}"]
        environment = {**os.environ, "FAILPOINTS": f"fault.{fault}=skip", "TMPDIR": directory}
        run = subprocess.run(command, env=environment, capture_output=True, text=True)
        with history.open() as lines:
            violation = next(violations(lines), None)
    if run.returncode and violation:
        print(f"ok fault.{fault} fails the suite: {violation}", flush=True)
        return True
    print(f"FAIL fault.{fault}: the checker has not noticed it\n{run.stdout}{run.stderr[-2000:]}", flush=True)
    return False


def is_leak_noticed() -> bool:
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, str(pathlib.Path(__file__).with_name("soak.py")), "--standalone"]
        environment = {**os.environ, "MACHINE_LEAK_BYTES": str(LEAK_BYTES), "TMPDIR": directory}
        run = subprocess.run(command, env=environment, capture_output=True, text=True)
    verdicts = [line for line in run.stdout.splitlines() if line.startswith("FAIL growth of memory")]
    if run.returncode and verdicts:
        print(f"ok a leak fails the soak: {verdicts[0].removeprefix('FAIL ')}", flush=True)
        return True
    print(f"FAIL leak: the soak has not noticed it\n{run.stdout}{run.stderr[-2000:]}", flush=True)
    return False


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=[*RUNS, "leak"], default=[*RUNS, "leak"])
    sys.exit(not all([is_noticed(it) if it in RUNS else is_leak_noticed() for it in parser.parse_args().only]))
