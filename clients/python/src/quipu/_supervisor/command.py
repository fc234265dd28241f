"""The program of the supervisor."""

import asyncio
import gc
import os
import signal
import sys
from collections.abc import Sequence
from concurrent.futures import wait
from contextlib import nullcontext

from .._bus import Bus
from .._calls.io import private_loop, spawn
from .._errors import QuipuError, log
from .._workers.job import Source
from .._workers.running import CONCURRENCY
from .._workers.worker import Worker
from . import application, monitoring
from .child import Recipe
from .options import Options, UsageError, default_processes, parse
from .pool import Pool

# The new objects that start a garbage collection. With Python's default, each receive causes many, which find nothing.
GC_THRESHOLD = 50_000


def main() -> int:
    """Returns the exit code. An exception of the application's import passes through, with its traceback."""
    options = parse()
    try:
        with monitoring.metrics_folder() if options.port else nullcontext():
            return apply_flows(options) if options.apply else run_handlers(options)
    except UsageError as error:
        print(f"quipu-worker: error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def apply_flows(options: Options) -> int:
    bus = application.load(options.target, options.log_level)
    flows = {name: flow for name, flow in bus.flows.items() if flow.has_steps}
    if options.queues:
        select_sources(bus, options)  # It rejects unknown names.
        flows = {name: flow for name, flow in flows.items() if name in options.queues}
    if not flows:
        raise UsageError(f"--apply found no flow with steps in {options.target}")

    for name, flow in flows.items():
        try:
            print(f"flow {name} is at version {flow.apply()}")
        except QuipuError as error:
            log.error("cannot apply the flow %s: %s", name, error)
            return 1
    return 0


def run_handlers(options: Options) -> int:
    if os.name != "posix":
        raise UsageError("child processes need Linux or macOS: on this system, call bus.run()")

    folder = os.getcwd()
    environment = dict(os.environ)
    bus = application.load(options.target, options.log_level)
    sources = select_sources(bus, options)
    gc.set_threshold(GC_THRESHOLD)  # The children, which run the handlers, keep the application's setting.

    # The handlers of `quipu.compat.subscribe` expect one event at a time.
    is_serial = bus is application.compat_bus()
    processes = options.processes or (1 if is_serial else default_processes())
    concurrency = options.concurrency or (1 if is_serial else CONCURRENCY)
    log.info("bus %s starts with --processes %d --concurrency %d", bus.name, processes, concurrency)

    recipe = Recipe(options.target, concurrency, options.max_tasks, options.log_level, folder, environment)
    pool = Pool(recipe, processes, bus._registry.handlers)
    code = spawn(supervise(sources, pool, options, stop_on_signals()))
    while not code.done():
        wait([code], timeout=1)  # A signal that reaches another thread does not wake this one.
    return code.result()


def select_sources(bus: Bus, options: Options) -> Sequence[Source]:
    try:
        return bus._registry.select(options.queues)
    except ValueError as error:
        raise UsageError(error) from None


def stop_on_signals() -> asyncio.Future[str]:
    """Resolves with the name of the first signal. SIGTERM may be repeated, because `timeout` sends it twice."""
    loop = private_loop()
    first: asyncio.Future[str] = loop.create_future()

    def resolve(number: int) -> None:
        if not first.done():
            first.set_result(signal.Signals(number).name)

    def on_signal(number: int, _frame: object) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        loop.call_soon_threadsafe(resolve, number)

    signal.signal(signal.SIGTERM, on_signal)
    signal.signal(signal.SIGINT, on_signal)
    return first


async def supervise(sources: Sequence[Source], pool: Pool, options: Options, signalled: asyncio.Future[str]) -> int:
    def stop(_: object) -> None:
        log.info("%s: running handlers get %d s to finish; Ctrl-C kills them now", signalled.result(), options.grace)
        worker.stop()
        pool.stop()

    worker = Worker(sources, pool, options.grace)
    pool.on_free = worker.wake
    pool.on_failure = worker.stop
    signalled.add_done_callback(stop)
    if options.port:
        monitoring.serve(options.host, options.port, lambda: worker.is_healthy and pool.is_healthy)
        log.info("serving /ready and /metrics on %s:%d", options.host, options.port)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(pool.run())
        try:
            await worker.run()
        except Exception:  # noqa: BLE001
            return 1  # The worker has logged it.
        finally:
            pool.stop()
    log.info("the worker has stopped")
    return 1 if pool.has_failed else 0
