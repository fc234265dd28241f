"""The lock holder: it receives from the ready sources in turn, and stops gracefully. It runs on the private loop."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from time import monotonic

from .._errors import QuipuError, log
from .job import Runner, Source
from .locks import Locks, renewed

# All times are in seconds.
GRACE = 20.0
POLL_WAIT = 10.0
# A receive that waits saves a round trip. It is brief, because a stop cannot cancel it without losing deliveries.
RECEIVE_WAIT = 0.5
# How long a receive waits for more slots, because one for many jobs is much cheaper than many for one.
RECEIVE_LINGER = 0.002
# How long a receive may be late before the next source gets its turn.
TURN_TIMEOUT = 0.5
TEND_INTERVAL = 1.0
SETTLE_TIMEOUT = 10.0
FIRST_PAUSE = 0.125
LONGEST_PAUSE = 2.0
FATAL_PAUSE = 5.0


class Worker:
    """Runs the jobs of some sources.

    With `is_embedded`, a fatal error does not stop it. It retries that source, and serves the others.
    """

    def __init__(
        self, sources: Sequence[Source], runner: Runner, grace: float = GRACE, *, is_embedded: bool = False
    ) -> None:
        self.declared = asyncio.Event()

        self._sources = sources
        self._runner = runner
        self._grace = grace
        self._is_embedded = is_embedded
        # A receive that waits would keep the free slots from any other source.
        self._receive_wait = RECEIVE_WAIT if len(sources) == 1 else 0

        self._changed = asyncio.Event()
        self._stopping = asyncio.Event()
        self._locks = Locks(runner, self._changed.set)
        self._turn = asyncio.Lock()
        self._receiving: dict[Source, asyncio.Task[bool]] = {}
        self._receive_seconds: dict[Source, float] = {}  # Of the previous receive, if that returned jobs.
        self._undeclared = set(sources)
        self._ready: set[Source] = set()
        self._failing: set[Source] = set()
        self._error: Exception | None = None

    @property
    def is_healthy(self) -> bool:
        """Any thread may read it."""
        return not (self._undeclared or self._failing or self._locks.overdue or self._stopping.is_set())

    async def run(self) -> None:
        """Works until `stop`. Raises a fatal error, after it has logged it and stopped."""
        tasks = [asyncio.create_task(work(it)) for it in self._sources for work in (self._serve, self._tend)]
        try:
            await self._stopping.wait()
        finally:
            self.stop()
            for task in tasks:
                task.cancel()
            await self._finish()

        if self._error:
            raise self._error

    def stop(self) -> None:
        self._stopping.set()
        self._locks.close()

    def wake(self) -> None:
        """Tells the worker that the runner has more free slots."""
        self._locks.advance()

    async def _serve(self, source: Source) -> None:
        try:
            await self._retry(source, source.declare)
            log.info("receiving from %s", source)
            self._undeclared.remove(source)
            if not self._undeclared:
                self.declared.set()

            while not self._stopping.is_set():
                await self._retry(source, lambda: self._poll(source))
        except Exception as error:  # noqa: BLE001
            log.error("the worker stops, because it cannot receive from %s: %s", source, error)
            self._error = self._error or error
            self.stop()

    async def _retry(self, source: Source, attempt: Callable[[], Awaitable[None]]) -> None:
        pause = FIRST_PAUSE
        while True:
            try:
                await attempt()
                return self._failing.discard(source)
            except Exception as error:
                if _is_transient(error, is_early=pause < LONGEST_PAUSE):
                    log.warning("cannot receive from %s, retrying: %s", source, error)
                elif self._is_embedded:
                    log.error("cannot receive from %s: %s", source, error)
                    pause = FATAL_PAUSE
                else:
                    raise

            # The first retry goes to another node, so the loss of one node leaves the worker healthy.
            if pause > FIRST_PAUSE:
                self._failing.add(source)
            await asyncio.sleep(pause)
            pause = min(2 * pause, LONGEST_PAUSE)

    async def _poll(self, source: Source) -> None:
        """Receives once from a source that is ready, or else waits for it."""
        is_ready = False
        try:
            if source in self._ready:
                # The only source stays ready, so an idle worker gets a job in one round trip.
                is_ready = await self._take_turn(source) or self._receive_wait > 0
            else:
                is_ready = await source.wait(0 if source in self._failing else POLL_WAIT)
        finally:
            if is_ready:
                self._ready.add(source)
            else:
                self._ready.discard(source)

    async def _take_turn(self, source: Source) -> bool:
        async with self._turn:
            count = 0
            while not count:
                await self._until(lambda: self._locks.capacity(source))
                await self._until(lambda: len(self._locks.running) <= self._runner.free // 3, RECEIVE_LINGER)
                count = self._locks.capacity(source)

            # A source whose commits are slow needs a longer turn, or the others would always take its slots.
            patience = TURN_TIMEOUT + 2 * self._receive_seconds.pop(source, 0)
            receiving = self._receiving[source] = asyncio.create_task(self._receive(source, count))
            await asyncio.wait([receiving], timeout=patience)

        # If a stop cancelled the request, its locks would expire, and use deliveries.
        # `asyncio.shield` would log a traceback if the request fails after the stop.
        await asyncio.wait([receiving])
        return receiving.result()

    async def _receive(self, source: Source, count: int) -> bool:
        started = monotonic()
        locks = await source.receive(count, self._receive_wait)
        seconds = monotonic() - started
        if locks:
            self._receive_seconds[source] = seconds
            # The locks of a late response may have ended, or may end before their first renewal.
            if seconds > locks[0].seconds / 2:
                locks = await renewed(source, locks)
        self._locks.add(source, locks)
        return bool(locks)

    async def _tend(self, source: Source) -> None:
        while not self._stopping.is_set():
            await asyncio.sleep(TEND_INTERVAL)
            if source in self._ready and not self._locks.capacity(source):
                with suppress(QuipuError):  # The next receive reports it.
                    await source.tend()

    async def _finish(self) -> None:
        locks = self._locks
        await self._until(lambda: not locks.running, self._grace)
        locks.interrupt()
        await self._until(lambda: not locks.running, self._runner.end_timeout)
        locks.release()

        with suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_TIMEOUT):
                await asyncio.gather(*self._receiving.values(), return_exceptions=True)
                await self._until(lambda: not locks.settling)

        if locks.settling:
            log.error("the worker has stopped with %d unsent verdicts, whose locks will expire", len(locks.settling))
        for task in locks.settling:
            task.cancel()

    async def _until(self, condition: Callable[[], object], seconds: float | None = None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()


def _is_transient(error: Exception, *, is_early: bool) -> bool:
    if not isinstance(error, QuipuError):
        return False
    # The next request reads the token again, which may have been renewed.
    return error.is_transient or (is_early and error.code == "CREDENTIAL_EXPIRED")
