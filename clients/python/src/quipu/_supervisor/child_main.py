"""The program of a child. It leads a process group, which includes the subprocesses of its handlers."""

import asyncio
import faulthandler
import fcntl
import io
import os
import signal
import socket
import sys
import threading
from functools import partial

from .._calls.io import on_loop
from .._workers.job import Job, Outcome
from .._workers.offloaded import TrackingExecutor
from .._workers.registry import Registry
from .._workers.runner import LocalRunner
from . import application, monitoring
from .channel import Channel, End, Ended, Ready, Start

# The default executor has one thread for each handler, and this many more.
SPARE_THREADS = 32


def main() -> None:
    target, seat, concurrency, log_level, channel, lifeline = sys.argv[1:]
    die_with_supervisor(int(lifeline))
    leave_stops_to_supervisor()
    keep_last_output()
    connection = socket.socket(fileno=int(channel))
    connection.set_inheritable(False)

    monitoring.take_seat(seat)
    bus = application.load(target, log_level)
    asyncio.run(run(bus._registry, int(concurrency), connection))


def die_with_supervisor(lifeline: int) -> None:
    """Kills the process group when the pipe closes. Only the supervisor has its other end, and never writes."""
    if sys.platform == "linux":
        # The kernel sends the signal, so this also works while a handler holds the GIL.
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)

    # For other systems, and for a pipe that is closed already.
    def watch() -> None:
        os.read(lifeline, 1)
        os.killpg(os.getpid(), signal.SIGKILL)

    threading.Thread(target=watch, name="quipu-lifeline", daemon=True).start()


def leave_stops_to_supervisor() -> None:
    """systemd sends SIGTERM to every process of a service, but the handlers must get their grace period."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # Subprocesses would inherit `SIG_IGN`.
        previous = signal.signal(number, lambda _number, _frame: None)
        os.register_at_fork(after_in_child=partial(signal.signal, number, previous))


def keep_last_output() -> None:
    """A crash prints the stacks of all threads, as does SIGUSR1, and a kill loses no printed line."""
    faulthandler.enable()
    faulthandler.register(signal.SIGUSR1)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # pyright: ignore[reportUnknownMemberType]


async def run(registry: Registry, concurrency: int, connection: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    loop.set_default_executor(TrackingExecutor(concurrency + SPARE_THREADS))
    runner = LocalRunner(registry, concurrency, loop)

    # The channel is on another loop, so a coroutine that blocks this one delays no thread's outcome.
    await on_loop(serve(registry, runner, connection))
    runner.close()


async def serve(registry: Registry, runner: LocalRunner, connection: socket.socket) -> None:
    channel = await Channel.open(connection)
    jobs: dict[int, Job] = {}

    def report(number: int, outcome: asyncio.Future[Outcome]) -> None:
        del jobs[number]
        channel.send(Ended(number, outcome.result()))

    channel.send(Ready(frozenset(registry.handlers)))
    while True:
        match await channel.receive():
            case Start(number, job):
                jobs[number] = job
                runner.start(job).add_done_callback(partial(report, number))
            case End(number):
                if number in jobs:
                    runner.end(jobs[number])
            case _:
                return channel.close()


if __name__ == "__main__":
    main()
