#!/usr/bin/env python3
"""Installs the wheel in an empty environment, checks types and format, and runs pytest with the given arguments.

The nodes are started from QUIPU_BIN. The tools are installed into ~/.cache/quipu/python.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1]
sys.path.append(str(PACKAGE.parents[1] / "tests/kafka"))

import install
from node import QUIPU
from suite_outcome import Outcome

install.CACHE = install.CACHE.with_name("python")
REQUIREMENTS = PACKAGE / "tests/requirements.txt"


def run(python: object, *arguments: object, path: str) -> int:
    environment = os.environ | {"PYTHONPATH": path, "QUIPU_BIN": str(QUIPU)}
    return subprocess.run([python, "-m", *arguments], cwd=PACKAGE, env=environment).returncode


outcome = Outcome("the suite of the Python package")
with outcome.attempt(), tempfile.TemporaryDirectory() as scratch:
    tools = str(install.packages(REQUIREMENTS))
    install.require(sys.executable, "-m", "venv", f"{scratch}/venv", env=os.environ | {"PYTHONPATH": ""})
    python = f"{scratch}/venv/bin/python"
    # This builds the sdist, and the wheel from the sdist.
    assert run(sys.executable, "build", "--quiet", "--no-isolation", f"--outdir={scratch}", path=tools) == 0
    (wheel,) = Path(scratch).glob("*.whl")
    assert run(python, "pip", "install", "--quiet", f"--constraint={REQUIREMENTS}", wheel, path="") == 0
    assert run(python, "ruff", "format", "--check", "--no-cache", path=tools) == 0
    assert run(python, "mypy", "--strict", f"--cache-dir={install.CACHE}/mypy", "src", path=tools) == 0
    outcome.run_pytest(lambda report: run(python, "pytest", "--verbose", report, *sys.argv[1:], path=tools))
sys.exit(outcome.close())
