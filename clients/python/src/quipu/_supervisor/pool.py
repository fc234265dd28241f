"""The runner of `quipu-worker`. It gives each job to a child, and replaces the children that retire or die."""

import asyncio
import itertools
import os
from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress

from .._errors import log
from .._workers.job import Job, Outcome
from . import monitoring
from .channel import Ready
from .child import CANCEL_WAIT, KILL_WAIT, Child, Recipe

# The seconds before a crashed child is replaced. They double while children crash without finishing a job.
PAUSE_MIN = 0.1
PAUSE_MAX = 10
# The seconds after which a child's import is logged as slow.
IMPORT_WAIT = 30


class Pool:
    """Has one position per process. A retired child leaves its position immediately, and its seat when it exits."""

    end_timeout = 2 * KILL_WAIT

    def __init__(self, recipe: Recipe, processes: int, handlers: Collection[str]) -> None:
        self._recipe = recipe
        self._processes = processes
        self._handlers = frozenset(handlers)
        self._tasks = asyncio.TaskGroup()
        self._children: set[Child] = set()
        self._seats: set[str] = set()
        self._working_positions: set[int] = set()
        self._stopping = asyncio.Event()
        self.has_failed = False
        self.on_free: Callable[[], None] = lambda: None
        self.on_failure: Callable[[], None] = lambda: None

    @property
    def is_healthy(self) -> bool:
        """A planned replacement does not clear it. Any thread may read it."""
        return bool(self._working_positions)

    @property
    def free(self) -> int:
        return sum(child.free for child in self._children)

    def start(self, job: Job) -> asyncio.Future[Outcome]:
        available = (child for child in self._children if child.free)
        return min(available, key=lambda child: len(child.calls)).start(job)

    def end(self, job: Job) -> None:
        for child in self._children:
            child.end(job)

    def kill(self, job: Job) -> None:
        for child in self._children:
            child.end(job, CANCEL_WAIT)

    def stop(self) -> None:
        """Starts no more children. Each child exits after its last job."""
        self._stopping.set()
        for child in self._children:
            child.retire()

    async def run(self) -> None:
        """Returns after `stop`, once all children have exited."""
        async with self._tasks:
            for position in range(self._processes):
                self._tasks.create_task(self._keep_filled(position))

    async def _keep_filled(self, position: int) -> None:
        pause = PAUSE_MIN
        while not self._stopping.is_set():
            try:
                child = await self._spawn(position)
            except OSError as error:
                return self._fail(f"cannot start a child: {error}")

            await child.retired.wait()
            if child.finished:
                pause = PAUSE_MIN
            if child.has_crashed:
                self._working_positions.discard(position)
                await self._pause(pause)
                pause = min(2 * pause, PAUSE_MAX)

    async def _pause(self, seconds: float) -> None:
        if seconds > PAUSE_MIN:
            log.warning("children keep crashing, so the next one starts in %g s", seconds)
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stopping.wait(), seconds)

    async def _spawn(self, position: int) -> Child:
        seats = (f"{os.getpid()}-{number}" for number in itertools.count())
        seat = next(seat for seat in seats if seat not in self._seats)
        self._seats.add(seat)
        with ExitStack() as resources:
            resources.callback(self._seats.remove, seat)
            resources.callback(monitoring.vacate_seat, seat)

            child = await Child.spawn(self._recipe, seat, resources)
            self._children.add(child)
            resources.callback(self._children.remove, child)
            self._tasks.create_task(self._watch(child, position, resources.pop_all()))

        if self._stopping.is_set():
            child.retire()
        return child

    async def _watch(self, child: Child, position: int, resources: ExitStack) -> None:
        def on_slow_import() -> None:
            log.warning("%s is still importing %s after %d s", child, self._recipe.target, IMPORT_WAIT)
            self._working_positions.discard(position)

        def on_ready(ready: Ready) -> None:
            timer.cancel()
            if missing := ", ".join(sorted(self._handlers - ready.handlers)):
                self._fail(f"{child} lacks the handlers {missing}: restart the worker when its code changes")
            elif not child.retired.is_set():
                log.info("%s is ready", child)
                self._working_positions.add(position)
                self.on_free()

        timer = asyncio.get_running_loop().call_later(IMPORT_WAIT, on_slow_import)
        with resources:
            code = await child.watch(on_ready)
        timer.cancel()

        # A signal, as for lack of memory, does not show that the code is wrong.
        if child.has_crashed and not child.is_ready and code >= 0:
            self._fail(f"{child} cannot import {self._recipe.target}")

    def _fail(self, reason: str) -> None:
        log.error("the worker stops: %s", reason)
        self.has_failed = True
        self.stop()
        self.on_failure()
