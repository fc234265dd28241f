"""Serves `/ready`, and `/metrics` for all processes, including the application's own metrics.

Each process writes its values to files, in the multiprocess mode of `prometheus_client`. The files are named after
a *seat* instead of a process id. A new child takes a vacant seat and continues its counters, so the number of files
does not grow when children are replaced.
"""

import os
import socket
import struct
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

from prometheus_client import CollectorRegistry, generate_latest

from .options import UsageError

FOLDER_VARIABLE = "PROMETHEUS_MULTIPROC_DIR"

# These modules have no types.
multiprocess = import_module("prometheus_client.multiprocess")
values = import_module("prometheus_client.values")


@contextmanager
def metrics_folder() -> Generator[None]:
    """Turns the multiprocess mode on, in a folder that has no values of other programs or of earlier runs."""
    with TemporaryDirectory(prefix="quipu-worker-", dir=os.environ.get(FOLDER_VARIABLE)) as folder:
        os.environ[FOLDER_VARIABLE] = os.path.abspath(folder)
        take_seat("supervisor")
        yield


def take_seat(seat: str) -> None:
    """Call it before the application creates a metric."""
    owner = os.getpid()

    def identify() -> str:
        # Two processes must never write one file, and a handler may fork.
        return seat if os.getpid() == owner else str(os.getpid())

    if FOLDER_VARIABLE in os.environ:
        vars(values)["ValueClass"] = values.MultiProcessValue(identify)


def vacate_seat(seat: str) -> None:
    """Removes the gauges of a child that has exited, because its successor must start from zero."""
    if folder := os.environ.get(FOLDER_VARIABLE):
        for file in Path(folder).glob(f"gauge_*_{seat}.db"):
            file.unlink(missing_ok=True)


def read_metrics() -> bytes:
    registry = CollectorRegistry()
    multiprocess.MultiProcessCollector(registry)
    try:
        return generate_latest(registry)
    except FileNotFoundError, struct.error:  # A file is just being removed or created.
        return generate_latest(registry)


def serve(host: str, port: int, is_ready: Callable[[], bool]) -> None:
    """Listens until the process exits. Requests run in threads, so a slow client delays no renewal."""

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

    class Request(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            status, body = respond(self.path.partition("?")[0], is_ready())
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            """Probes would fill the log."""

    try:
        server = Server((host, port), Request)
    except OSError as error:
        raise UsageError(f"cannot listen on {host}:{port}: {error.strerror}; change --port or --host") from None
    threading.Thread(target=server.serve_forever, name="quipu-monitoring", daemon=True).start()


def respond(path: str, is_ready: bool) -> tuple[int, bytes]:
    if path == "/metrics":
        return 200, read_metrics()
    if path == "/ready":
        return (200, b"ready\n") if is_ready else (503, b"not ready: see the worker's log\n")
    return 404, b"the paths are /ready and /metrics\n"
