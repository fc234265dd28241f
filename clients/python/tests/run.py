#!/usr/bin/env python3
"""Tests the Python package. Arguments go to pytest.

    run.py            installs the wheel in an empty environment, and runs all tests
    run.py --quick    runs the tests with the marker `quick` on the sources

The nodes are started from QUIPU_BIN. The tools are installed into ~/.cache/quipu/python.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

TESTS = Path(__file__).resolve().parent
PACKAGE = TESTS.parent
sys.path.append(str(PACKAGE.parents[1] / "tests/kafka"))

import install
from node import QUIPU
from suite_outcome import CannotRun, Outcome

install.CACHE = install.CACHE.with_name("python")
REQUIREMENTS = TESTS / "requirements.txt"


def run(python: object, *arguments: object, path: str, **variables: str) -> int:
    # The user's own variables could direct a test to a real cluster.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("QUIPU_", "DJANGO_"))}
    environment |= {"PYTHONPATH": path, "QUIPU_BIN": str(QUIPU), "QUIPU_SEED": os.environ.get("QUIPU_SEED", "1")}
    child = subprocess.Popen([python, "-m", *arguments], cwd=PACKAGE, env=environment | variables)
    try:
        return child.wait()
    finally:
        # After a signal, `subprocess.run` would kill pytest before it has stopped its nodes.
        child.terminate()
        child.wait()


def run_quick(outcome: Outcome, arguments: list[str]) -> None:
    path = f"{PACKAGE}/src:{install.packages(REQUIREMENTS)}"
    # The other files may import packages of the long set.
    files = [it for it in sorted(TESTS.rglob("test_*.py")) if b"mark.quick" in it.read_bytes()]

    pytest = [sys.executable, "pytest", "--verbose", "-m", "quick", *files, *arguments]
    outcome.run_pytest(lambda report: run(*pytest, report, path=path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"))


def run_all(outcome: Outcome, arguments: list[str]) -> None:
    tools = f"{install.packages(REQUIREMENTS)}:{install.packages(TESTS / 'requirements-long.txt')}"
    with tempfile.TemporaryDirectory() as scratch:
        python = install_wheel(Path(scratch), tools)
        outcome.record("format", run(python, "ruff", "format", "--check", "--no-cache", path=tools) == 0)
        outcome.run_pytest(lambda report: run(python, "pytest", "--verbose", report, *arguments, path=tools))


def install_wheel(scratch: Path, tools: str) -> Path:
    """Returns the interpreter of an environment that has only the wheel and its declared dependencies."""
    install.require(sys.executable, "-m", "venv", scratch / "venv", env=os.environ | {"PYTHONPATH": ""})
    python = scratch / "venv/bin/python"

    # This builds the sdist, and the wheel from the sdist.
    assert run(python, "build", "--quiet", "--no-isolation", f"--outdir={scratch}", path=tools) == 0
    (wheel,) = scratch.glob("*.whl")
    assert run(python, "pip", "install", "--quiet", f"--constraint={REQUIREMENTS}", wheel, path="") == 0

    subprocess.run([python, "-I", "-c", "import quipu.compat, quipu.testing"], check=True)
    return python


outcome = Outcome("the suite of the Python package")
with outcome.attempt():
    if sys.version_info < (3, 14):
        raise CannotRun("the package needs Python 3.14 or later")
    if sys.argv[1:2] == ["--quick"]:
        run_quick(outcome, sys.argv[2:])
    else:
        run_all(outcome, sys.argv[1:])
sys.exit(outcome.close())
