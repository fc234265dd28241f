"""Runs check.js on an AsyncAPI document."""

import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "kafka"))

import install
from suite_outcome import Outcome

outcome = Outcome("the AsyncAPI parser")
with outcome.attempt():
    node = install.node(HERE / "package.json")
    done = subprocess.run([*node, HERE / "check.js", sys.argv[1]])
    outcome.record(sys.argv[1], done.returncode == 0)
sys.exit(outcome.close())
