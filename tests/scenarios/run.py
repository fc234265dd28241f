#!/usr/bin/env python3
"""Plays the scenarios of examples/, and the further steps in this folder, on one secure cluster.

Arguments go to pytest: `-k saga` selects steps by name. The nodes are started from QUIPU_BIN or
~/.cache/quipu/target/debug/quipu, and the Rust examples from the folder `examples` next to it.
"""

import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path += [str(HERE.with_name(it)) for it in ("kafka", "console", "sinks")]

import install
from node import ROOT
from suite_outcome import Outcome

outcome = Outcome("the scenario suite")
with outcome.attempt():
    for folder in ("clients/python/tests", "tests/scenarios", "tests/sinks"):
        install.activate(ROOT / folder / "requirements.txt")
    sys.path.insert(1, str(ROOT / "clients/python/src"))
    import pytest

    options = ["--verbose", "-rsfE", "--tb=short", "--durations=5", "-p", "no:cacheprovider"]
    outcome.run_pytest(lambda report: pytest.main([str(HERE), *options, report, *sys.argv[1:]]))
sys.exit(outcome.close())
