#!/usr/bin/env python3
"""Plays the scenarios of examples/, and the further steps in this folder, on one secure cluster.

Arguments go to pytest: `-k saga` selects steps by name. The nodes are started from QUIPU_BIN or
~/.cache/quipu/target/debug/quipu, and the Rust examples from the folder `examples` next to it.
"""

import signal
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
NOT_CHECKED = 3
sys.dont_write_bytecode = True
sys.path += [str(HERE.with_name(it)) for it in ("kafka", "console", "sinks")]

import install
from node import ROOT

try:
    for folder in ("clients/python/tests", "tests/sinks"):
        sys.path.insert(1, install.python(ROOT / folder / "requirements.txt")[1].removeprefix("PYTHONPATH="))
except install.NotInstalled as error:
    print(f"SKIP  {error}")
    sys.exit(NOT_CHECKED)
sys.path.insert(1, str(ROOT / "clients/python/src"))

import pytest


class Skips(list):
    """Skips the steps whose counterpart cannot be installed, and remembers them."""

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        try:
            return (yield)
        except install.NotInstalled as error:
            self.append(item)
            pytest.skip(str(error))


# Exit by exception, so that the nodes and the services are stopped.
signal.signal(signal.SIGTERM, signal.default_int_handler)
options = ["--verbose", "-rsfE", "--tb=short", "--durations=5", "-p", "no:cacheprovider"]
has_failed = pytest.main([str(HERE), *options, *sys.argv[1:]], plugins=[skips := Skips()])
sys.exit(1 if has_failed else NOT_CHECKED if skips else 0)
