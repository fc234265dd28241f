#!/usr/bin/env python3
"""Installs the package with pip, checks its types and format, and runs pytest with the given arguments.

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
try:
    tools = install.python(PACKAGE / "tests/requirements.txt")[1].removeprefix("PYTHONPATH=")
except install.NotInstalled as error:
    print(f"SKIP  {error}")
    sys.exit(NOT_CHECKED)

with tempfile.TemporaryDirectory() as target:
    environment = os.environ | {"PYTHONPATH": f"{target}:{tools}", "QUIPU_BIN": str(QUIPU)}
    for command in (
        ["pip", "install", "--quiet", "--no-deps", f"--target={target}", "."],
        ["ruff", "format", "--check", "--no-cache"],
        ["mypy", "--strict", f"--cache-dir={install.CACHE}/mypy", "src"],
        ["pytest", *sys.argv[1:]],
    ):
        if subprocess.run([sys.executable, "-m", *command], cwd=PACKAGE, env=environment).returncode:
            sys.exit(1)
