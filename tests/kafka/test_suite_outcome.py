"""Tests suite_outcome.py, that the runners use it, and that a signal stops their programs.

This needs no node and installs nothing.

    python3 tests/kafka/test_suite_outcome.py
"""

import io
import os
import subprocess
import sys
import tempfile
import unittest
from contextlib import redirect_stdout
from pathlib import Path
from unittest import mock

from node import ROOT
from suite_outcome import CannotRun, Outcome

RUNNERS = [
    "tests/kafka/run.py quick",
    "tests/kafka/run.py --part clients",
    "tests/kafka/run.py --part logins",
    "tests/kafka/run.py --part frameworks",
    "tests/kafka/run.py --part timed",
    "tests/kafka/run.py --part groups",
    "tests/kafka/run.py --part foreign",
    "tests/console/run.py",
    "tests/scenarios/run.py",
    "tests/sinks/run.py",
    "tests/backup/run.py",
    "tests/archive/run.py",
    "tests/asyncapi/check.py asyncapi.json",
    "clients/python/tests/run.py",
    "clients/python/tests/run.py --quick",
    "deploy/tests/run.py",
    "deploy/tests/kubernetes/run.py --part 1",
    "deploy/prometheus/tests/run.py --offline",
]
# Starts a runner on a machine on which no other program can start.
WITHOUT_TOOLS = """
import os, runpy, subprocess, sys

def refuse(*_, **__):
    raise FileNotFoundError

subprocess.Popen._execute_child = refuse
del sys.argv[0]
sys.path[0] = os.path.dirname(sys.argv[0])
runpy.run_path(sys.argv[0], run_name="__main__")
"""
# Receives a signal while it works, and again during its cleanup.
SIGNALLED = """
import signal, sys

number = signal.Signals[sys.argv[1]]
signal.signal(number, signal.SIG_DFL)
import node

try:
    signal.raise_signal(number)
    print("continued")
finally:
    signal.raise_signal(number)
    print("cleaned up", flush=True)
"""


class Protocol(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.file = self.home / "not-run"
        self.file.touch()
        self.enterContext(mock.patch.dict(os.environ, HOME=str(self.home), QUIPU_NOT_RUN=str(self.file)))
        self.enterContext(redirect_stdout(io.StringIO()))
        self.outcome = Outcome("the suite")

    def add_test(self, name: str, error: Exception | None = None) -> None:
        with self.outcome.test(name):
            if error:
                raise error

    def add_pytest(self, cases: str, code: int) -> None:
        def run(option: str) -> int:
            Path(option.removeprefix("--junitxml=")).write_text(f"<testsuite>{cases}</testsuite>")
            return code

        self.outcome.run_pytest(run)

    def test_a_suite_that_ran_everything_exits_with_0(self):
        self.add_test("kcat")
        self.assertEqual(self.outcome.close(), 0)
        self.assertEqual(self.file.read_text(), "")

    def test_a_test_that_cannot_run_appends_one_line_and_the_suite_exits_with_3(self):
        self.file.write_text("another suite: no root\n")
        self.add_test("kcat")
        self.add_test("sarama", CannotRun("go is not installed\ndetails"))
        self.assertEqual(self.outcome.close(), 3)
        self.assertEqual(self.file.read_text(), "another suite: no root\nsarama in the suite: go is not installed\n")

    def test_a_failure_exits_with_1_even_if_another_test_did_not_run(self):
        self.add_test("kcat", AssertionError())
        self.add_test("sarama", CannotRun("go is not installed"))
        self.assertEqual(self.outcome.close(), 1)

    def test_a_selection_that_matches_nothing_exits_with_1(self):
        with self.outcome.attempt("an installation"):
            pass
        self.assertEqual(self.outcome.close(), 1)

    def test_a_skip_of_pytest_did_not_run_but_an_expected_failure_did(self):
        skipped = '<testcase name="a"><skipped type="pytest.skip" message="no JDK"/></testcase>'
        expected = '<testcase name="b"><skipped type="pytest.xfail" message="known"/></testcase>'
        self.add_pytest(skipped + expected, code=0)
        self.assertEqual(self.outcome.close(), 3)
        self.assertEqual(self.file.read_text(), "a in the suite: no JDK\n")

    def test_an_internal_error_of_pytest_is_a_failure(self):
        self.add_pytest("", code=3)
        self.assertEqual(self.outcome.close(), 1)

    def test_a_script_that_can_start_nodes_cleans_up_after_a_signal(self):
        for name in ("SIGINT", "SIGTERM", "SIGHUP"):
            with self.subTest(name):
                command = [sys.executable, "-B", "-c", SIGNALLED, name]
                done = subprocess.run(command, cwd=ROOT / "tests/kafka", capture_output=True, text=True, timeout=60)
                self.assertEqual(done.stdout, "cleaned up\n", done.stderr)

    def test_every_runner_exits_with_3_on_a_machine_without_tools(self):
        for line in RUNNERS:
            with self.subTest(line):
                self.file.write_text("")
                command = [sys.executable, "-B", "-c", WITHOUT_TOOLS, *line.split()]
                done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)
                self.assertEqual(done.returncode, 3, done.stdout + done.stderr)
                self.assertRegex(self.file.read_text(), r"\A(.+: .+\n)+\Z")


if __name__ == "__main__":
    unittest.main()
