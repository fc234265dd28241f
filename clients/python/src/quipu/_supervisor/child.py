"""The supervisor's handle of one child process. Everything here runs on the private loop."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from .._errors import log
from .._workers.job import Job, Kind, Outcome
from .channel import Channel, End, Ended, Exit, Ready, Start

# The seconds that a handler gets to end, and an idle child to exit, before the kill.
KILL_WAIT = 5
# The same after a lost lock. It only spares the neighbours of a coroutine that ends when it is cancelled.
CANCEL_WAIT = 0.1
# The seconds that a child gets to print its stacks.
STACKS_WAIT = 0.2
# The seconds for reading the last outcomes of a dead child, whose socket a detached fork may keep open.
DRAIN_WAIT = 1


@dataclass(frozen=True)
class Recipe:
    """How children are started."""

    target: str
    concurrency: int
    max_tasks: int | None
    log_level: str
    # As they were before the supervisor's import, which may change them.
    folder: str
    environment: dict[str, str]


@dataclass
class Call:
    job: Job
    outcome: asyncio.Future[Outcome]
    started: float


class Child:
    def __init__(self, recipe: Recipe, process: subprocess.Popen[bytes], channel: Channel) -> None:
        self._recipe = recipe
        self._process = process
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._started = 0
        self._kill_timers: dict[int, asyncio.TimerHandle] = {}
        self._is_doomed = False  # The supervisor has decided that it exits.
        self.calls: dict[int, Call] = {}
        self.finished = 0
        self.is_ready = False
        self.has_crashed = False
        self.retired = asyncio.Event()  # It accepts no more jobs, so it needs a successor.

    @staticmethod
    async def spawn(recipe: Recipe, seat: str, resources: ExitStack) -> Child:
        """The child is killed when `resources` closes, or when this process dies."""
        ours, theirs = socket.socketpair()
        channel = await Channel.open(ours)
        resources.callback(channel.close)
        lifeline, held_end = os.pipe()
        resources.callback(os.close, held_end)

        descriptors = [theirs.fileno(), lifeline]
        arguments = [recipe.target, seat, recipe.concurrency, recipe.log_level, *descriptors]
        command = [sys.executable, "-P", "-m", f"{__package__}.child_main", *map(str, arguments)]
        try:
            process = subprocess.Popen(  # noqa: ASYNC220  # It waits only for the exec, as asyncio does.
                command,
                stdin=subprocess.DEVNULL,
                cwd=recipe.folder,
                env=recipe.environment,
                pass_fds=descriptors,
                start_new_session=True,  # Ctrl-C must not reach it or its subprocesses.
            )
        finally:
            theirs.close()
            os.close(lifeline)
        return Child(recipe, process, channel)

    def __str__(self) -> str:
        return f"child {self._process.pid}"

    @property
    def free(self) -> int:
        if not self.is_ready or self.retired.is_set() or self._kill_timers:
            return 0
        slots = self._recipe.concurrency - len(self.calls)
        limit = self._recipe.max_tasks
        return slots if limit is None else min(slots, limit - self._started)

    def start(self, job: Job) -> asyncio.Future[Outcome]:
        assert self.free
        call = self.calls[self._started] = Call(job, self._loop.create_future(), time.monotonic())
        self._channel.send(Start(self._started, job))

        self._started += 1
        if self._started == self._recipe.max_tasks:
            log.info("replacing %s, which has reached --max-tasks", self)
            self.retire()
        return call.outcome

    def end(self, job: Job, seconds: float = KILL_WAIT) -> None:
        """Cancels the job, and kills the child if it still runs after `seconds`. A later call replaces that time."""
        number = next((number for number, call in self.calls.items() if call.job is job), None)
        if number is None:
            return

        if timer := self._kill_timers.get(number):
            timer.cancel()
        else:
            self._channel.send(End(number))
        self._kill_timers[number] = self._loop.call_later(seconds, self._kill, f"the handler of {job.name}", seconds)

    def retire(self) -> None:
        """Lets the child exit after its last job."""
        self.retired.set()
        if self.calls or self._is_doomed:
            return

        self._is_doomed = True
        if self.is_ready:
            self._channel.send(Exit())
            self._loop.call_later(KILL_WAIT, self._kill, "a thread or an exit function", KILL_WAIT)
        else:
            self._process.kill()

    async def watch(self, on_ready: Callable[[Ready], None]) -> int:
        """Returns the exit code once the child and its subprocesses are dead, and each job has its outcome."""
        reader = asyncio.create_task(self._read(on_ready))
        code = await self._exit_code()
        self.has_crashed = not self._is_doomed
        self._is_doomed = True
        self.retired.set()

        with suppress(TimeoutError):
            await asyncio.wait_for(reader, DRAIN_WAIT)

        if self.has_crashed:
            log.error("%s %s while it ran %s", self, describe_exit(code), self._names(self.calls))
        outcomes = {number: self._outcome_of_exit(number, code) for number in self.calls}
        for number, outcome in outcomes.items():
            self._resolve(number, outcome)
        return code

    def _exit_code(self) -> asyncio.Future[int]:
        # The subprocesses of asyncio depend on the event loop policy, which the application may replace.
        code: asyncio.Future[int] = self._loop.create_future()

        def wait() -> None:
            self._process.wait()
            kill_group(self._process.pid)
            self._loop.call_soon_threadsafe(code.set_result, self._process.returncode)

        threading.Thread(target=wait, name="quipu-child", daemon=True).start()
        return code

    async def _read(self, on_ready: Callable[[Ready], None]) -> None:
        while True:
            match await self._channel.receive():
                case Ready() as ready:
                    self.is_ready = True
                    on_ready(ready)
                case Ended(number, outcome):
                    self.finished += 1
                    self._resolve(number, outcome)
                case _:
                    return

    def _outcome_of_exit(self, number: int, code: int) -> Outcome:
        if not self.has_crashed or number in self._kill_timers:
            return Outcome("interrupted", "the handler's process was killed", "ProcessKilled")
        # Any of several handlers may be the cause. Once their locks have expired, the queue delivers each alone.
        kind: Kind = "failed" if len(self.calls) == 1 else "abandoned"
        return Outcome(kind, f"the handler's process {describe_exit(code)}", "ProcessDied")

    def _resolve(self, number: int, outcome: Outcome) -> None:
        call = self.calls.pop(number)
        log.debug("%s: %s after %.3f s in %s", call.job.name, outcome.kind, time.monotonic() - call.started, self)
        if not call.outcome.cancelled():
            call.outcome.set_result(outcome)

        if timer := self._kill_timers.pop(number, None):
            timer.cancel()
        if self.retired.is_set():
            self.retire()

    def _kill(self, culprit: str, seconds: float) -> None:
        if self._process.returncode is not None:
            return
        log.warning("killing %s, because %s has not ended within %g s; its stacks follow", self, culprit, seconds)
        for timer in self._kill_timers.values():
            timer.cancel()
        if neighbours := self.calls.keys() - self._kill_timers.keys():
            log.warning("the kill also interrupts %s; --concurrency 1 prevents that", self._names(neighbours))

        self._is_doomed = True
        self.retired.set()
        self._process.send_signal(signal.SIGUSR1)
        self._loop.call_later(STACKS_WAIT, self._process.kill)

    def _names(self, numbers: Iterable[int]) -> str:
        return ", ".join(self.calls[number].job.name for number in numbers) or "no handler"


def kill_group(leader: int) -> None:
    """Kills the subprocesses of a dead child. As process 1 of a container, the supervisor must also reap them."""
    with suppress(ProcessLookupError, PermissionError, ChildProcessError):
        os.killpg(leader, signal.SIGKILL)
        while True:
            os.waitpid(-leader, 0)


def describe_exit(code: int) -> str:
    if code >= 0:
        return f"exited with code {code}"
    meaning = "SIGKILL, possibly for lack of memory" if code == -signal.SIGKILL else signal.strsignal(-code)
    return f"died of signal {-code} ({meaning})"
