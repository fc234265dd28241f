"""The locks that a worker holds. Each waits for a slot, runs, and is settled.

A lock is renewed, and keeps its slot, until its handler has really ended. All of this runs on the private loop.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from time import monotonic

from .._errors import QuipuError, log
from .job import Lock, Outcome, Runner, Source

RENEWALS_PER_LOCK = 3
RENEWAL_PAUSE = 0.25
# The seconds for which a lock waits for a slot, before another worker may have its job.
START_TIMEOUT = 0.2
# The seconds of work that are locked ahead for each free slot.
WORK_AHEAD = START_TIMEOUT / 4
# Receiving pauses while more verdicts than this, and than those of two receives, are not yet stored.
SETTLING_MAX = 64

NOT_STARTED = Outcome("deferred", pause=0)
STOPPED = Outcome("interrupted", "the worker stopped before the handler finished", "Interrupted")
LOCK_LOST = Outcome("interrupted", "the worker has lost the lock", "Interrupted")


class LockAhead:
    """How many jobs to lock in addition to one for each free slot.

    A receive is a replicated write, during which quick handlers are idle. Larger receives make that rare.
    """

    def __init__(self, locks: list[Lock]) -> None:
        # A crash uses a delivery of each locked record, which must be harmless for one that has not started.
        self._is_risky = any(it.is_repeated or it.is_last for it in locks)
        self._successes = 0
        self._seconds = 1e-9

    def note(self, seconds: float, outcome: Outcome) -> None:
        self._seconds += seconds
        if outcome.kind == "done":
            self._successes += 1

    def count(self, free: int) -> int:
        if self._is_risky:
            return 0
        per_slot = int(WORK_AHEAD * self._successes / self._seconds)
        return min(2 * self._successes, per_slot * free)


class Lease:
    """Renews one lock until `release`."""

    def __init__(self, source: Source, lock: Lock, on_lost: Callable[[Lease], None]) -> None:
        self.source = source
        self.lock = lock
        self.started_at = 0.0
        self.ending: Outcome | None = None  # The reason for which the runner was told to end the job.

        self._loop = asyncio.get_running_loop()
        self._on_lost = on_lost
        self._interval = lock.seconds / RENEWALS_PER_LOCK
        self._alarm: asyncio.TimerHandle | None = None
        # Most jobs finish before the first renewal, and need no task.
        self._renewal: asyncio.TimerHandle | asyncio.Task[None] = self._loop.call_later(self._interval, self._start)

    def set_alarm(self, seconds: float, callback: Callable[[Lease], None]) -> None:
        """Replaces the previous alarm."""
        if self._alarm:
            self._alarm.cancel()
        self._alarm = self._loop.call_later(seconds, callback, self)

    def release(self) -> None:
        self._renewal.cancel()
        if self._alarm:
            self._alarm.cancel()

    def _start(self) -> None:
        self._renewal = self._loop.create_task(self._keep())

    async def _keep(self) -> None:
        expires_at = self._loop.time() + self.lock.seconds - self._interval
        while True:
            sent_at = self._loop.time()
            # A worker that reaches no node must assume that another worker gets the job.
            expiry = self._loop.call_at(expires_at, self._lose, "no renewal succeeded")
            try:
                await self._renew()
            except QuipuError as error:
                return self._lose(error)
            finally:
                expiry.cancel()

            # The lock time starts before the renewal's commit, which may be slow.
            expires_at = sent_at + self.lock.seconds
            await asyncio.sleep(sent_at + self._interval - self._loop.time())

    async def _renew(self) -> None:
        while True:
            try:
                return await self.source.renew(self.lock)
            except QuipuError as error:
                if not error.is_transient:
                    raise
            await asyncio.sleep(RENEWAL_PAUSE)

    def _lose(self, reason: object) -> None:
        log.warning("the lock of %s is lost: %s", self.lock.job.name, reason)
        self._on_lost(self)


class Locks:
    """Takes locks from their receive to their verdict. It calls `on_change` after each step."""

    def __init__(self, runner: Runner, on_change: Callable[[], None]) -> None:
        self.running: set[Lease] = set()
        self.overdue: set[Lease] = set()  # Those of the running jobs that the runner has failed to end.
        self.settling: set[asyncio.Task[None]] = set()

        self._runner = runner
        self._on_change = on_change
        self._waiting: deque[Lease] = deque()
        self._start_timer: asyncio.TimerHandle | None = None
        self._ahead: dict[Source, LockAhead] = {}
        self._settling_max = SETTLING_MAX
        self._is_exclusive = False  # A job that must run alone waits or runs.
        self._is_closed = False

    def capacity(self, source: Source) -> int:
        """The number of jobs to receive now."""
        if self._waiting or self._is_exclusive or len(self.settling) > self._settling_max:
            return 0

        free = max(self._runner.free, 0)
        ahead = self._ahead[source].count(free) if source in self._ahead else 0
        return free + min(ahead, source.ahead_max)

    def add(self, source: Source, locks: list[Lock]) -> None:
        self._ahead[source] = LockAhead(locks)
        self._settling_max = SETTLING_MAX + 2 * len(locks)
        running = {it.lock.job.name: it for it in self.running if it.source is source}
        # A crash must not use the last delivery of a job that has not started. The next receive locks none ahead.
        is_too_many = source.ahead_max and len(locks) > self._runner.free and any(it.is_last for it in locks)

        for lock in locks:
            lease = Lease(source, lock, self._lose)
            if lock.outcome:
                self._ahead[source].note(0, lock.outcome)
                self._settle(lease, lock.outcome)
            elif previous := running.get(lock.job.name):
                log.warning("%s is deferred, because its previous handler has not ended", lock.job.name)
                self._lose(previous)  # Its renewal may not have noticed that yet.
                self._settle(lease, replace(NOT_STARTED, pause=lock.seconds))
            elif self._is_closed or is_too_many:
                self._settle(lease, NOT_STARTED)
            else:
                self._waiting.append(lease)

        self.advance()
        if self._start_timer:
            self._start_timer.cancel()
        self._start_timer = asyncio.get_running_loop().call_later(START_TIMEOUT, self._give_back_late)

    def advance(self) -> None:
        """Starts the waiting jobs that can have a slot."""
        if not self.running:
            self._is_exclusive = False

        while self._waiting and self._runner.free > 0 and not self._is_exclusive:
            if self._waiting[0].lock.is_alone:
                # It may crash the process, so the verdicts of all other jobs must be stored first.
                if self.running or self.settling:
                    break
                self._is_exclusive = True
            self._start(self._waiting.popleft())
        self._on_change()

    def close(self) -> None:
        """Starts no further job."""
        self._is_closed = True
        while self._waiting:
            self._give_back(self._waiting[0])

    def interrupt(self) -> None:
        for lease in list(self.running):
            log.warning("%s is interrupted: %s", lease.lock.job.name, STOPPED.error)
            self._end(lease, STOPPED)

    def release(self) -> None:
        """Releases the jobs that still run. Their pause lets this process exit before the next delivery."""
        while self.running:
            lease = self.running.pop()
            self._settle(lease, replace(STOPPED, pause=lease.lock.seconds))

    def _start(self, lease: Lease) -> None:
        job = lease.lock.job
        self.running.add(lease)
        lease.started_at = monotonic()
        lease.set_alarm(job.timeout, self._time_out)
        self._runner.start(job).add_done_callback(partial(self._finish, lease))

    def _give_back_late(self) -> None:
        for lease in list(self._waiting):
            if not lease.lock.is_alone:
                self._give_back(lease)

    def _give_back(self, lease: Lease) -> None:
        self._waiting.remove(lease)
        self._settle(lease, NOT_STARTED)

    def _lose(self, lease: Lease) -> None:
        if lease in self.running:
            self._end(lease, LOCK_LOST)
            self._runner.kill(lease.lock.job)
        else:
            self._give_back(lease)

    def _time_out(self, lease: Lease) -> None:
        job = lease.lock.job
        reason = f"the handler exceeded its timeout of {job.timeout:g} s"
        log.warning("%s failed: %s", job.name, reason)
        self._end(lease, Outcome("failed", reason, "TimeoutError"))

    def _end(self, lease: Lease, reason: Outcome) -> None:
        if lease.ending is None:
            lease.ending = reason
            lease.set_alarm(self._runner.end_timeout, self._report_overdue)
            self._runner.end(lease.lock.job)

    def _report_overdue(self, lease: Lease) -> None:
        self.overdue.add(lease)
        log.error("the handler of %s still runs, and cannot be ended: quipu-worker could kill it", lease.lock.job.name)

    def _finish(self, lease: Lease, finished: asyncio.Future[Outcome]) -> None:
        outcome = finished.result()
        if lease not in self.running and outcome.kind != "done":
            return  # It was released, and only a success is news.
        if lease.ending and outcome.kind == "interrupted":
            outcome = lease.ending

        self.running.discard(lease)
        self.overdue.discard(lease)
        lease.lock.run_seconds = monotonic() - lease.started_at
        self._ahead[lease.source].note(lease.lock.run_seconds, outcome)
        self._settle(lease, outcome)
        self.advance()

    def _settle(self, lease: Lease, outcome: Outcome) -> None:
        lease.release()
        if outcome.kind != "abandoned":
            task = asyncio.create_task(_report(lease, outcome))
            self.settling.add(task)
            task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self.settling.remove(task)
        self.advance()


async def renewed(source: Source, locks: list[Lock]) -> list[Lock]:
    """Renews the locks, and omits those that are known to be lost."""

    async def renew(lock: Lock) -> bool:
        try:
            await source.renew(lock)
        except QuipuError as error:
            # Slow commits must not use up the deliveries of a job that has never started.
            if not error.is_transient:
                log.warning("%s arrived late, and has lost its lock: %s", lock.job.name, error)
                return False
        return True

    are_held = await asyncio.gather(*map(renew, locks))
    return [lock for lock, is_held in zip(locks, are_held, strict=True) if is_held]


async def _report(lease: Lease, outcome: Outcome) -> None:
    try:
        await lease.source.settle(lease.lock, outcome)
    except QuipuError as error:
        log.error("cannot report %s as %s, so it may be delivered again: %s", lease.lock.job.name, outcome.kind, error)
