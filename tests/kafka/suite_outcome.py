"""How every Python suite reports its result, so that a check that did not run never counts as passed.

A suite exits with
    0   if it ran everything that it was asked to run, and all of it passed;
    1   if something failed, or if the selection matched nothing;
    3   if nothing failed, but this machine could not run something.

It prints `WHAT: WHY` for each thing that did not run. If QUIPU_NOT_RUN names a file, it also appends
that line there. A check that does not apply by design, or that the command line excludes, is not
reported, because the suite could otherwise pass on no machine.
"""

import os
import sys
import tempfile
import time
import traceback
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Callable, Iterator
from xml.etree import ElementTree

PASSED, FAILED, INCOMPLETE = 0, 1, 3

if not __debug__:
    sys.exit("the tests would check nothing without `assert`: unset PYTHONOPTIMIZE, and omit -O")


class CannotRun(Exception):
    """This machine lacks a tool, a package or a permission. The first line of the message says which."""


class Outcome:
    """The results of one run of a suite, such as `the Kafka suite`."""

    def __init__(self, suite: str):
        self.suite = suite
        self.passed = 0
        self.failed = 0
        self.not_run = 0

    def record(self, line: str, has_passed: bool) -> None:
        if has_passed:
            self.passed += 1
        else:
            self.failed += 1
        print(f"{'ok  ' if has_passed else 'FAIL'}  {line}", flush=True)

    def record_not_run(self, name: str, reason: str) -> None:
        """Without a name, the whole suite did not run."""
        self.not_run += 1
        what = f"{name} in {self.suite}" if name else self.suite
        why, *details = reason.strip().splitlines() or ["no reason was given"]
        print(f"NOT RUN  {what}: {why}", *details, sep="\n", flush=True)
        if path := os.environ.get("QUIPU_NOT_RUN"):
            with open(path, "a", encoding="utf-8") as file:
                file.write(f"{what}: {why}\n")

    @contextmanager
    def attempt(self, name: str = "", logs: Callable[[], str] = str) -> Iterator[None]:
        """Records an exception of the block, and continues after the block. Success records nothing."""
        try:
            yield
        except CannotRun as reason:
            self.record_not_run(name, str(reason))
        except Exception:
            print(logs(), traceback.format_exc(), sep="\n")
            self.record(name or self.suite, False)

    @contextmanager
    def test(self, name: str, logs: Callable[[], str] = str, about: str = "") -> Iterator[None]:
        """The block is one test. If it fails, the result of `logs` is printed."""
        began = time.monotonic()
        with self.attempt(name, logs):
            yield
            title = f"{name}: {about}" if about else name
            self.record(f"{title} ({time.monotonic() - began:.1f} s)", True)

    def run_pytest(self, run: Callable[[str], int]) -> None:
        """`run` starts pytest with one more option, and returns its exit code.

        That code is not enough: it is 0 if tests were skipped, and 3 after an internal error.
        """
        with tempfile.TemporaryDirectory() as directory:
            report = Path(directory, "report.xml")
            code = run(f"--junitxml={report}")
            # With `--help`, there is no report.
            cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
        for case in cases:
            skip = case.find("skipped")
            # An expected failure has run.
            if skip is not None and skip.get("type") != "pytest.xfail":
                self.record_not_run(case.get("name"), skip.get("message"))
        self.record("pytest", code == 0)

    def close(self) -> int:
        """Prints the totals, and returns the exit code."""
        print(f"{self.suite}: {self.passed} passed, {self.failed} failed, {self.not_run} not run", flush=True)
        if self.failed:
            return FAILED
        if self.not_run:
            return INCOMPLETE
        if not self.passed:
            print("the selection matches no test", flush=True)
            return FAILED
        return PASSED


@cache
def seed() -> int:
    """The source of all random inputs. It is printed, so that a failure can be repeated."""
    value = int(os.environ.get("QUIPU_SEED", "1"))
    print(f"      QUIPU_SEED={value}", flush=True)
    return value
