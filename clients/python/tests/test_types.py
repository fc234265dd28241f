"""mypy and pyright, in strict mode, accept the package and an application, and reject its likely mistakes."""

import ast
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[1]
FOLDERS = [PACKAGE / "src", PACKAGE / "tests/typed"]
MISTAKES = PACKAGE / "tests/typed/mistakes.py"


def output(*command, **variables):
    done = subprocess.run(command, cwd=PACKAGE, env=os.environ | variables, stdout=subprocess.PIPE, text=True)
    assert done.returncode == 1, done.stdout
    return done.stdout


def mypy():
    cache = Path.home() / ".cache/quipu/python/mypy"
    # mypy reports no errors in a folder that is on Python's own path.
    path = ":".join(it for it in os.environ["PYTHONPATH"].split(":") if Path(it) not in FOLDERS)
    text = output(sys.executable, "-m", "mypy", "--strict", f"--cache-dir={cache}", *FOLDERS, PYTHONPATH=path)
    for file, line, message in re.findall(r"^(.+?):(\d+): error: (.*)", text, re.MULTILINE):
        yield PACKAGE / file, int(line), message


def pyright():
    if not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    command = [sys.executable, "-m", "pyright", "--outputjson", f"--pythonpath={sys.executable}", *FOLDERS]
    # Without this variable, it searches the internet for a newer version.
    text = output(*command, PYRIGHT_PYTHON_IGNORE_WARNINGS="1")
    for it in json.loads(text)["generalDiagnostics"]:
        if it["severity"] == "error":
            yield Path(it["file"]), it["range"]["start"]["line"] + 1, it["message"]


@pytest.mark.parametrize("check", [mypy, pyright])
def test_exactly_the_mistakes_are_rejected(check):
    statements = ast.parse(MISTAKES.read_text()).body[-1].body
    mistakes = {(MISTAKES, it.lineno): ast.unparse(it) for it in statements}
    errors = {(file, line): f"{file.name}:{line}: {message}" for file, line, message in check()}

    wrong = [message for place, message in errors.items() if place not in mistakes]
    wrong += [f"accepted: {code}" for place, code in mistakes.items() if place not in errors]
    assert not wrong, "\n".join(wrong)
