"""Runs `quipu dev` on loopback."""

import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path

from product import Product

#: Timeout for a node to become ready.
READY_WAIT = 60.0


def free_ports(count: int) -> list[int]:
    """Currently unused ports, above the fixed ports of other suites."""
    taken = []
    for _ in range(count):
        listener = socket.socket()
        listener.bind(("127.0.0.1", 0))
        taken.append(listener)
    ports = [it.getsockname()[1] for it in taken]
    for listener in taken:
        listener.close()
    return ports


class Running:
    """A running node."""

    def __init__(self, product: Product, directory: Path, client: int, metrics: int) -> None:
        self.product, self.directory, self.client, self.metrics = product, directory, client, metrics

    def get(self, path: str) -> tuple[int, str]:
        """Status and body for a path on the metrics listener; the status is 0 if there is no response."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics}{path}", timeout=5) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def quipu(self, *words: str, env: dict[str, str] | None = None) -> subprocess.CompletedProcess:
        """Runs a quipu command against the node."""
        return self.product.run(*words, env={**(env or {}), "QUIPU_SERVERS": f"127.0.0.1:{self.client}"})


@contextmanager
def running(product: Product, flags: tuple[str, ...]):
    """Starts a node, replacing the addresses in the flags with local ones."""
    client, peer, metrics = free_ports(3)
    with tempfile.TemporaryDirectory(prefix="quipu-live-") as name:
        directory = Path(name)
        words = ["dev", *flags]
        places = {
            "listeners.client": f"127.0.0.1:{client}",
            "listeners.client-advertise": f"127.0.0.1:{client}",
            "listeners.peer": f"127.0.0.1:{peer}",
            "listeners.metrics": f"127.0.0.1:{metrics}",
            "listeners.http": "127.0.0.1:0",
            "http.node-addresses": "",
            "cluster.bootstrap": f"1@127.0.0.1:{peer}",
        }
        places |= {f"listeners.{it}": "127.0.0.1:0" for it in ("kafka", "kafka-external", "schema-registry")}
        for key, value in places.items():
            words += ["--set", f"{key}={value}"]
        with open(directory / "log", "wb") as log:
            process = subprocess.Popen([str(product.binary), *words], env={"HOME": name}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        node = Running(product, directory, client, metrics)
        try:
            begun = time.monotonic()
            while node.get("/health/ready")[0] != 200:
                if process.poll() is not None or time.monotonic() - begun > READY_WAIT:
                    raise AssertionError(f"the node does not serve:\n{(directory / 'log').read_text()[-2000:]}")
                time.sleep(0.05)
            yield node
        finally:
            process.terminate()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
