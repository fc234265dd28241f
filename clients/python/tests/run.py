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
NOT_CHECKED = 3
sys.path.append(str(PACKAGE.parents[1] / "tests/kafka"))

import install
from node import QUIPU

install.CACHE = install.CACHE.with_name("python")
REQUIREMENTS = PACKAGE / "tests/requirements.txt"
try:
    tools = install.python(REQUIREMENTS)[1].removeprefix("PYTHONPATH=")
except install.NotInstalled as error:
    print(f"SKIP  {error}")
    sys.exit(NOT_CHECKED)


def run(python: object, *arguments: object, path: str = tools) -> None:
    environment = os.environ | {"PYTHONPATH": path, "QUIPU_BIN": str(QUIPU)}
    if subprocess.run([python, "-m", *arguments], cwd=PACKAGE, env=environment).returncode:
        sys.exit(1)


with tempfile.TemporaryDirectory() as scratch:
    # This builds the sdist, and the wheel from the sdist.
    run(sys.executable, "build", "--quiet", "--no-isolation", f"--outdir={scratch}")
    (wheel,) = Path(scratch).glob("*.whl")
    run(sys.executable, "venv", f"{scratch}/venv", path="")
    python = f"{scratch}/venv/bin/python"
    run(python, "pip", "install", "--quiet", f"--constraint={REQUIREMENTS}", wheel, path="")
    run(python, "ruff", "format", "--check", "--no-cache")
    run(python, "mypy", "--strict", f"--cache-dir={install.CACHE}/mypy", "src")
    run(python, "pytest", *sys.argv[1:])
