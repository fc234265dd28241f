"""Runs a worker inside this process: during a block of an application, or as the work of a script."""

import asyncio
import os
import signal
import threading
from collections.abc import Generator
from concurrent.futures import Future
from contextlib import contextmanager, suppress

from .._calls.io import private_loop, spawn
from .._time import Duration, in_seconds
from .registry import Registry
from .runner import LocalRunner
from .worker import Worker

CONCURRENCY = 10
CONCURRENCY_MAX = 1000
# The seconds for which the start of an application waits for its queues.
DECLARE_WAIT = 5.0

# Set by `quipu-worker`. A local worker in its processes would run handlers without supervision.
supervised = threading.Event()


class LocalWorker:
    """A worker with a `LocalRunner`, which any thread can start and stop."""

    def __init__(
        self, registry: Registry, concurrency: int, grace: Duration, only: set[str] | None, *, is_embedded: bool
    ) -> None:
        if type(concurrency) is not int or not 1 <= concurrency <= CONCURRENCY_MAX:
            raise ValueError(f"concurrency is {concurrency!r}: use a whole number from 1 to {CONCURRENCY_MAX}")

        self.registry = registry
        self.only = only
        self._is_embedded = is_embedded
        self.is_terminated = False
        self._concurrency = concurrency
        self._grace = in_seconds(grace, "grace")

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Starts to work. Coroutines run on `loop`."""
        if supervised.is_set():
            raise RuntimeError('quipu-worker runs the handlers itself: move this below `if __name__ == "__main__":`')
        if self in _workers:
            raise RuntimeError("these handlers are already running: call `bus.running()` again for another worker")

        runner = LocalRunner(self.registry, self._concurrency, loop)
        self.worker = Worker(self.registry.select(self.only), runner, self._grace, is_embedded=self._is_embedded)
        _workers.add(self)
        self.finished: Future[None] = spawn(self._work(runner))

    def start_with_own_loop(self) -> None:
        """For an application without a loop. On the private loop, a handler that blocks would stop the renewals."""
        loop = asyncio.new_event_loop()
        try:
            self.start(loop)
        except Exception:
            loop.close()
            raise

        def serve() -> None:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                runner.run(self.join())

        threading.Thread(target=serve, name="quipu-coroutines", daemon=True).start()

    def stop(self) -> None:
        private_loop().call_soon_threadsafe(self.worker.stop)

    async def join(self) -> None:
        await asyncio.shield(asyncio.wrap_future(self.finished))

    async def wait_declared(self) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.worker.declared.wait(), DECLARE_WAIT)

    async def _work(self, runner: LocalRunner) -> None:
        try:
            await self.worker.run()
        finally:
            runner.close()
            _workers.discard(self)


_workers: set[LocalWorker] = set()
_scripts: set[LocalWorker] = set()  # Those that SIGTERM stops.


def are_healthy(registry: Registry) -> bool:
    workers = [it.worker for it in _workers.copy() if it.registry is registry]
    return bool(workers) and all(it.is_healthy for it in workers)


def is_running(registry: Registry, name: str) -> bool:
    """Whether a worker has started that serves this queue, or would have if it had had a handler."""
    return any(it.registry is registry and (it.only is None or name in it.only) for it in _workers.copy())


class Running:
    """Runs handlers during a `with` or an `async with` block. `Bus.running` returns it."""

    def __init__(self, local: LocalWorker) -> None:
        self._local = local

    def __enter__(self) -> None:
        self._local.start_with_own_loop()
        try:
            spawn(self._local.wait_declared()).result()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        if self._local in _workers:  # A forked process has no worker to wait for.
            self._local.stop()
            self._local.finished.result()

    async def __aenter__(self) -> None:
        self._local.start(asyncio.get_running_loop())
        try:
            await asyncio.wrap_future(spawn(self._local.wait_declared()))
        except BaseException:
            await self.__aexit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._local.stop()
        await self._local.join()


async def run_worker(local: LocalWorker) -> None:
    """Works until a cancellation, SIGTERM or a fatal error."""
    local.start(asyncio.get_running_loop())
    with _stop_on_sigterm(local):
        try:
            await local.join()
        except asyncio.CancelledError:
            local.stop()
            await local.join()
            raise

        if local.is_terminated:
            # The caller will end the loop, on which the handlers of the other workers run too.
            await asyncio.gather(*(it.join() for it in _scripts if it.is_terminated), return_exceptions=True)


@contextmanager
def _stop_on_sigterm(local: LocalWorker) -> Generator[None]:
    """Leaves a signal handler of the application in place."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    _scripts.add(local)
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _terminate)
    try:
        yield
    finally:
        _scripts.discard(local)
        _restore_sigterm()


def _terminate(*_: object) -> None:
    """Stays installed during the stop, because `timeout` sends SIGTERM twice."""
    for local in _scripts:
        local.is_terminated = True
        local.stop()


def _restore_sigterm() -> None:
    if not _scripts and signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _forget_workers() -> None:
    """A forked process has none of their threads, so SIGTERM must end it as usual."""
    _workers.clear()
    _scripts.clear()
    _restore_sigterm()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_workers)
