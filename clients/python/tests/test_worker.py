"""The lock holder, with sources whose timing the test decides."""

import asyncio
from unittest.mock import AsyncMock, Mock

from node import WAIT

from quipu import QuipuError
from quipu._workers.job import DONE, Job, Lock, Source
from quipu._workers.locks import Locks
from quipu._workers.worker import TURN_TIMEOUT, Worker


def lock(name):
    return Lock(Job("handler", name, {}, WAIT), "receipt", WAIT)


def source(name, seconds):
    """It always has a job, and a receive takes that long."""

    async def receive(*_):
        return await asyncio.sleep(seconds, [lock(name)])

    return AsyncMock(Source, ahead_max=0, receive=AsyncMock(side_effect=receive))


class OneSlot:
    end_timeout = 0

    def __init__(self):
        self.free = 1
        self.started = asyncio.Queue()
        self.end = Mock()
        self.kill = Mock()

    def start(self, job):
        self.free = 0
        self.started.put_nowait(job.name)
        return asyncio.create_task(self.run())

    async def run(self):
        await asyncio.sleep(TURN_TIMEOUT)
        self.free = 1
        return DONE


def run_until_started(name, *sources):
    async def run():
        runner = OneSlot()
        working = asyncio.create_task(Worker(sources, runner, grace=0).run())
        while await runner.started.get() != name:
            assert not working.done()

    asyncio.run(asyncio.wait_for(run(), WAIT))


def test_a_receive_that_hangs_does_not_stall_the_other_sources():
    run_until_started("quick", source("hung", 2 * WAIT), source("quick", 0))


def test_a_busy_source_does_not_starve_one_with_slow_commits():
    run_until_started("slow", source("slow", 1.2 * TURN_TIMEOUT), source("quick", 0))


def test_the_only_source_needs_no_wait_before_each_receive():
    only = source("only", 0)
    only.receive.side_effect = [[], [], [lock("only")]]
    run_until_started("only", only)
    assert only.wait.call_count == 1


def test_a_late_response_starts_only_the_jobs_whose_locks_are_not_known_to_be_lost():
    async def receive(*_):
        locks = [Lock(Job("handler", name, {}, WAIT), name, TURN_TIMEOUT) for name in ("lost", "unknown")]
        return await asyncio.sleep(TURN_TIMEOUT, locks)

    async def renew(it):
        if it.receipt == "lost":
            raise QuipuError({"title": "LOCK_LOST", "status": 409, "detail": "another worker has it"})
        raise QuipuError({"title": "DEADLINE", "status": 504, "detail": "the commit is slow"})

    async def run():
        runner = OneSlot()
        late = AsyncMock(Source, ahead_max=0, receive=receive, renew=renew)
        working = asyncio.create_task(Worker([late], runner, grace=0).run())
        assert await runner.started.get() == "unknown"
        assert not working.done()

    asyncio.run(asyncio.wait_for(run(), WAIT))


def test_a_redelivery_shows_that_the_running_job_has_lost_its_lock():
    async def run():
        runner = OneSlot()
        locks = Locks(runner, Mock())
        queue = source("job", 0)
        first = lock("job")
        locks.add(queue, [first])
        locks.add(queue, [lock("job")])
        runner.kill.assert_called_once_with(first.job)

    asyncio.run(run())
