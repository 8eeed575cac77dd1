"""The verdict of ./test: what counts as skipped, and what still fails."""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
SAMPLE = f"""
#[path = "{ROOT}/crates/testkit/src/needs.rs"] mod needs;
#[test] fn passes() {{ needs::installed("sh", "dash"); }}
#[test] fn lacks() {{ needs::installed("no-such-server", "its-package"); }}
#[test] fn breaks() {{ panic!("a wrong value") }}
#[test] fn crashes() {{ std::process::exit(101) }}
#[test] #[ignore = "long: a sample"] fn lasts() {{}}
"""


class Verdict(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def call(self, *command: object, **variables: str) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"CI": "", "POSTHOUSE_TALLY": str(self.directory / "tally")} | variables
        words = [str(word) for word in command]
        return subprocess.run(words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def summary(self, **variables: str) -> subprocess.CompletedProcess[str]:
        return self.call(sys.executable, HERE / "tally.py", **variables)

    def run_in_rust(self, *names: str) -> subprocess.CompletedProcess[str]:
        binary = self.directory / "sample"
        subprocess.run(["rustc", "--test", "--edition=2024", "-o", binary, "-"], input=SAMPLE, text=True, check=True)
        return self.call(HERE / "libtest.py", binary, *names)

    def test_missing_server_is_a_skip_that_fails_only_in_ci(self) -> None:
        self.assertEqual(self.run_in_rust("passes", "lacks", "lasts").returncode, 0)
        summary = self.summary()
        self.assertEqual(summary.returncode, 0)
        for expected in ("apt-get install its-package", "1 further tests", "1 passed, 0 failed, 1 skipped"):
            self.assertIn(expected, summary.stdout)
        self.assertEqual(self.summary(CI="true").returncode, 1)

    def test_skip_hides_neither_a_failure_nor_a_crash(self) -> None:
        broken = self.run_in_rust("lacks", "breaks")
        self.assertEqual(broken.returncode, 101)
        self.assertIn("a wrong value", broken.stdout)
        self.assertEqual(self.summary().returncode, 1)
        self.assertIn("Failed: breaks", self.summary().stdout)
        self.assertEqual(self.run_in_rust("lacks", "crashes").returncode, 101)

    def test_client_program_is_skipped_where_its_package_cannot_be_installed(self) -> None:
        run = self.call(sys.executable, ROOT / "clients/run", "--only", "amqp-tools", PATH=str(self.directory))
        self.assertEqual(run.returncode, 0, run.stdout)
        self.assertIn("apt-get install amqp-tools", self.summary().stdout)

    def test_resumed_run_repeats_only_what_has_not_passed_and_counts_all(self) -> None:
        script = f"""
            . {ROOT}/.ci/steps.sh; cd {self.directory}; : >"$POSTHOUSE_TALLY"
            note='echo $0 >>ran; echo "[\\"$1\\", 1, \\"\\"]" >>"$POSTHOUSE_TALLY"; [ $1 != failed ]'
            step_once record sh -c "$note" first passed
            POSTHOUSE_TEST_CLUSTER=1 step_once record sh -c "$note" first passed
            step_once record sh -c "$note" second failed
            step_once record sh -c "$note" third skipped
        """
        for ran in ("first first second third", "first first second third second third"):
            self.call("bash", "-c", script)
            self.assertEqual((self.directory / "ran").read_text().split(), ran.split())
            self.assertIn("2 passed, 1 failed, 1 skipped", self.summary().stdout)

    def test_other_system_is_told_what_it_can_run(self) -> None:
        uname = self.directory / "uname"
        uname.write_text("#!/bin/sh\necho Darwin\n")
        uname.chmod(0o755)
        run = self.call(shutil.which("bash"), ROOT / "test", PATH=str(self.directory), HOME=str(self.directory))
        self.assertEqual(run.returncode, 2)
        self.assertRegex(run.stdout, r"(?s)Darwin.*cargo test -p posthouse-model")


if __name__ == "__main__":
    unittest.main()
