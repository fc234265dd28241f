"""Runs checks: functions named `check_…` of a suite's module, each with a sentence as its docstring."""

import importlib
import inspect
import os
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
BINARY = Path(os.environ.get("QUIPU_BIN", Path.home() / ".cache/quipu/target/debug/quipu")).absolute()
sys.path.append(str(ROOT / "tests/kafka"))

from suite_outcome import Outcome


class Failed(Exception):
    """A check failed."""


@dataclass
class Context:
    """The context passed to every check."""

    product: "product.Product"
    #: Whether generated files are written instead of compared.
    update: bool


def ensure(condition: object, message: str) -> None:
    """Fails with the message unless the condition holds."""
    if not condition:
        raise Failed(message)


def compare(path: Path, text: str, update: bool) -> None:
    """Checks that a file matches its generated text, or writes it if `update` is set."""
    known = path.read_text() if path.is_file() else ""
    if known == text:
        return
    if update:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        print(f"      wrote {path.relative_to(ROOT)}")
        return
    import difflib

    lines = difflib.unified_diff(known.splitlines(), text.splitlines(), "as it is", "as made", lineterm="", n=2)
    shown = "\n".join(list(lines)[:60])
    raise Failed(f"{path.relative_to(ROOT)} is stale: run again with --update and look at the change\n{shown}")


def run(outcome: Outcome, suites: list[str], update: bool, only: str, skip: str | None) -> None:
    """Runs the checks whose names contain `only`, and do not contain `skip`."""
    import product

    context = Context(product.Product(ROOT, BINARY), update)
    for suite in suites:
        module = importlib.import_module(f"{suite}_suite")
        checks = [(name, it) for name, it in vars(module).items() if inspect.isfunction(it) and name.startswith("check_") and only in name]
        for name, check in checks:
            if skip and skip in name:
                continue
            with outcome.test(f"{suite}/{name}", about=check.__doc__.strip()):
                check(context)
