"""The command line of `quipu-worker`."""

import argparse
import os
from collections.abc import Callable
from dataclasses import dataclass

from .._workers.running import CONCURRENCY, CONCURRENCY_MAX
from .._workers.worker import GRACE

DESCRIPTION = """\
Runs the handlers and saga steps of a quipu.Bus in child processes. This process
holds the locks, kills a child whose handler does not end within 5 s of its
timeout, and replaces children that die."""

EPILOG = """\
examples:
  quipu-worker shop.tasks                          run all queues and flows
  quipu-worker shop:bus --processes 4 --port 9100  with /ready and /metrics
  quipu-worker shop --queues scans --concurrency 1 --max-tasks 100
                                                   handlers that compute or leak
  quipu-worker shop --apply                        store changed flows, and exit
  quipu-worker billing/consumer.py                 run a file

environment:
  QUIPU_URL, QUIPU_TOKEN, QUIPU_TLS_CA  the cluster and the login
  DJANGO_SETTINGS_MODULE                sets up Django before the import

SIGTERM or Ctrl-C stops the worker gracefully. A second Ctrl-C kills the handlers.
The exit code is 0 after a stop, 1 after an error, and 2 for wrong arguments."""


class UsageError(Exception):
    """The arguments do not fit the application."""


@dataclass(frozen=True)
class Options:
    target: str
    processes: int | None
    concurrency: int | None
    queues: list[str] | None
    max_tasks: int | None
    grace: float
    host: str
    port: int | None
    log_level: str
    apply: bool


def parse() -> Options:
    parser = argparse.ArgumentParser(
        "quipu-worker", description=DESCRIPTION, epilog=EPILOG, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("target", metavar="TARGET", help="MODULE or FILE.py, followed by :VARIABLE if it has several buses")
    add("--processes", metavar="N", type=number(1, 256), help="child processes (default: one per CPU, at most 4)")
    add(
        "--concurrency",
        metavar="N",
        type=number(1, CONCURRENCY_MAX),
        help=f"concurrent handlers per child (default: {CONCURRENCY})",
    )
    add("--queues", metavar="A,B", type=names, action="extend", help="run only these queues and flows")
    add("--max-tasks", metavar="N", type=number(1, 10**9), help="replace a child after this many handler calls")
    add(
        "--grace",
        metavar="SECONDS",
        type=number(0, 86400),
        default=GRACE,
        help="how long a stop waits for running handlers (default: %(default)d)",
    )
    add("--port", type=number(1, 65535), help="serve /ready and /metrics on this port")
    add("--host", default="0.0.0.0", help="the address of that port (default: 0.0.0.0)")
    add(
        "--log-level",
        type=str.lower,
        choices=["debug", "info", "warning", "error"],
        default="info",
        help="debug logs every handler call (default: info)",
    )
    add("--apply", action="store_true", help="store a new version of each flow whose steps have changed, and exit")
    return Options(**vars(parser.parse_args()))


def default_processes() -> int:
    # A container sees all CPUs of its host, but has the memory and the database connections for only a few.
    return min(os.cpu_count() or 1, 4)


def number(lowest: int, highest: int) -> Callable[[str], int]:
    def convert(text: str) -> int:
        if not text.isdecimal() or not lowest <= int(text) <= highest:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from {lowest} to {highest}")
        return int(text)

    return convert


def names(text: str) -> list[str]:
    return [name.strip() for name in text.split(",")]
