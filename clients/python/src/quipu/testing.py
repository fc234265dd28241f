"""Events for unit tests, and the pytest fixture `quipu_dev`, which installing the package registers."""

import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest


@pytest.fixture
def quipu_dev(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Starts an empty `quipu dev` for one test, points `QUIPU_URL` to it, and yields that URL.

    The program is `QUIPU_BIN`, or `quipu` on the PATH.
    """
    program = shutil.which(os.environ.get("QUIPU_BIN", "quipu"))
    if not program:
        pytest.fail("the program `quipu` was not found: put it on the PATH, or set QUIPU_BIN")
    with ExitStack() as stack:
        names = ("client", "peer", "metrics", "http")
        ports = {it: stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for it in names}
    url = f"http://127.0.0.1:{ports['http']}"
    settings = [f"listeners.{name}=127.0.0.1:{port}" for name, port in ports.items()]
    settings += ["listeners.kafka=", "listeners.schema-registry=", "journal.file-bytes=4MiB"]
    with tempfile.TemporaryDirectory() as home, open(Path(home, "log"), "w") as log:
        command = [program, "dev", f"--dir={home}/data", *(f"--set={it}" for it in settings)]
        # With its own home directory, the node does not change the user's contexts.
        node = subprocess.Popen(command, env={"HOME": home}, stdout=log, stderr=log)
        try:
            deadline = time.monotonic() + 120
            while url not in (output := Path(log.name).read_text()):
                if node.poll() is not None or time.monotonic() > deadline:
                    pytest.fail(f"quipu dev did not start:\n{output}")
                time.sleep(0.05)
            for name in ("QUIPU_TOKEN", "QUIPU_TOKEN_FILE", "QUIPU_TLS_CA"):
                monkeypatch.delenv(name, raising=False)
            monkeypatch.setenv("QUIPU_URL", url)
            yield url
        finally:
            node.kill()
            node.wait()
