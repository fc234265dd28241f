"""Tests without a node, or with a temporary one. Installing the package registers this module with pytest."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ._fake import Fake

__all__ = ["Fake", "dev_node"]

START_TIMEOUT = 120


@contextmanager
def dev_node() -> Generator[str]:
    """Runs an empty `quipu dev` during a `with` block, and yields its URL. The pytest fixture `quipu_dev` does too.

    Meanwhile, `QUIPU_URL` points to it, so every bus without its own `url` uses it.

    Raises:
        FileNotFoundError: Neither `QUIPU_BIN` nor the `PATH` leads to the program `quipu`.
        RuntimeError: The node did not start within 120 s.
    """
    program = shutil.which(os.environ.get("QUIPU_BIN", "quipu"))
    if not program:
        raise FileNotFoundError("the program `quipu` was not found: put it on the PATH, or set QUIPU_BIN")

    with ExitStack() as stack:
        addresses = {name: stack.enter_context(_reserved_address()) for name in ("client", "peer", "metrics", "http")}
        settings = [f"listeners.{name}={address}" for name, address in addresses.items()]
        settings += ["listeners.kafka=", "listeners.schema-registry=", "journal.file-bytes=4MiB"]

        # With its own home directory, the node does not change the user's contexts.
        home = stack.enter_context(tempfile.TemporaryDirectory())
        log = Path(home, "log")
        command = [program, "dev", f"--dir={home}/data", *(f"--set={it}" for it in settings)]
        with log.open("w") as output:
            node = stack.enter_context(subprocess.Popen(command, env={"HOME": home}, stdout=output, stderr=output))
        stack.callback(node.kill)

        url = f"http://{addresses['http']}"
        _wait_ready(node, log, url)
        with _connected_to(url):
            yield url


@contextmanager
def _reserved_address() -> Generator[str]:
    """While this idle socket is bound, the node can listen on its port, and no concurrent test gets it."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{holder.getsockname()[1]}"


def _wait_ready(node: subprocess.Popen[bytes], log: Path, url: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while url not in log.read_text(errors="replace"):
        if node.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"quipu dev did not start:\n{log.read_text(errors='replace')}")
        time.sleep(0.05)


@contextmanager
def _connected_to(url: str) -> Generator[None]:
    names = ("QUIPU_URL", "QUIPU_TOKEN", "QUIPU_TOKEN_FILE", "QUIPU_TLS_CA")
    before = {name: os.environ.pop(name) for name in names if name in os.environ}
    os.environ["QUIPU_URL"] = url
    try:
        yield
    finally:
        os.environ.pop("QUIPU_URL", None)
        os.environ.update(before)


# pytest is not a dependency.
if "pytest" in sys.modules:
    import pytest

    @pytest.fixture
    def quipu_dev() -> Generator[str]:
        """Runs an empty node for one test, points `QUIPU_URL` to it, and yields that URL."""
        with dev_node() as url:
            yield url
