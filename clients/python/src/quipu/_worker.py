"""Receives from queues and runs handlers.

Only coroutines run on the event loop, so a handler that blocks it loses no lock. The threads are:
one per idle queue, which waits without locking; one that receives from the ready queues in turn;
one per locked event, which renews and settles; and `concurrency` that call the handlers.
"""

import asyncio
import inspect
import os
import signal
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, CancelledError, Future, wait
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any

from ._event import Cause, Defer, Event, Lock, Reject, failure, handled
from ._http import RESPONSE_WAIT, Nodes, QuipuError, duration, in_seconds, log, nodes, route, start_point
from ._ids import DerivedIds

Handler = Callable[[Event], object]
POLL_WAIT = 10
# The seconds that a coroutine gets to end after a stop has cancelled it.
CANCEL_WAIT = 1
CONCURRENCY_MAX = 200
PAUSE_MIN, PAUSE_MAX = 0.01, 365 * 24 * 3600


class Interrupted(TimeoutError):
    """The worker stopped before the handler finished."""


class Job(ABC):
    """A locked event or task. Without a `timeout`, it has that of the worker."""

    is_alone = False

    def __init__(self, name: str, cause: Cause, lock: Lock, timeout: float | None = None) -> None:
        self.name, self.cause, self.lock, self.timeout = name, cause, lock, timeout
        self.error: Future[BaseException | None] = Future()
        self.coroutine: Future[SystemExit | None] | None = None
        self.coroutine_ended = threading.Event()

    @abstractmethod
    def call(self) -> object:
        """Calls the handler. The worker awaits the result if it can."""

    @abstractmethod
    def finish(self, error: BaseException | None) -> None:
        """Reports how the handler has ended."""

    def defer(self, deferral: Defer) -> None:
        self.settle("defer", pause=pause_of(deferral))

    def settle(self, verdict: str, **details: Any) -> None:
        try:
            self.lock.settle(verdict, **details)
        except QuipuError as error:
            log.error("cannot send %r for %s, so it may be delivered again: %s", verdict, self.name, error)


def pause_of(deferral: Defer) -> str:
    return duration(min(max(PAUSE_MIN, in_seconds(deferral.pause)), PAUSE_MAX))


class Delivery(Job):
    def __init__(self, record: dict[str, Any], lock: Lock, queue: str, handler: Handler) -> None:
        event = Event(record, lock)
        self.event, self.handler, self.is_alone = event, handler, record["alone"]
        ids = DerivedIds(queue, event.topic, event.key, event.event_type, event.source_service, event.event_id)
        super().__init__(str(event), Cause(event.event_id, event.correlation_id, ids), lock)

    def call(self) -> object:
        return self.handler(self.event)

    def finish(self, error: BaseException | None) -> None:
        if error is None:
            return self.settle("ack")
        if isinstance(error, Interrupted):
            log.warning("%s returns to its queue: %s", self.event, error)
            # A handler that still runs must not meet the next delivery.
            has_ended = self.coroutine and self.coroutine_ended.wait(CANCEL_WAIT)
            return self.settle("defer", pause=duration(0 if has_ended else self.lock.seconds))
        log.warning("delivery %d of %s failed", self.event.deliveries, self.event, exc_info=error)
        self.settle("reject" if isinstance(error, Reject) else "nack", **failure(error))


class Source(ABC):
    """A queue, or the queues of a workflow."""

    @property
    @abstractmethod
    def path(self) -> str: ...

    @abstractmethod
    def wait(self, nodes: Nodes) -> bool:
        """Whether a job is ready within `POLL_WAIT`."""

    @abstractmethod
    def receive(self, nodes: Nodes, count: int) -> list[Job]: ...

    def tend(self, nodes: Nodes) -> None:
        """Called every second while a job is ready, but the worker has no capacity."""

    def poll(self, nodes: Nodes, verb: str, seconds: float, **body: object) -> Any:
        body["wait"] = duration(seconds)
        response = nodes.send("POST", f"{self.path}/{verb}", json=body, timeout=seconds + RESPONSE_WAIT)
        if "error" in response:
            log.error("%s: %s", self, QuipuError(response["error"]))
        return response


@dataclass
class Subscription(Source):
    topic: str
    queue: str
    settings: dict[str, Any]
    handler: Handler
    is_store: bool
    is_declared: bool = False

    @property
    def path(self) -> str:
        return route(self.topic, "queues", self.queue)

    def __str__(self) -> str:
        return f"queue {self.queue} of {self.topic}"

    def declare(self, nodes: Nodes) -> None:
        settings = dict(self.settings)
        parameters = {"create": "true"} | ({"store": "true"} if self.is_store else {})
        if "start" in settings:
            parameters["from"] = start_point(settings.pop("start"))
        for warning in nodes.send("PUT", self.path, params=parameters, json=settings)["warnings"]:
            log.warning("%s: %s", self, warning)
        self.is_declared = True

    def wait(self, nodes: Nodes) -> bool:
        if not self.is_declared:
            self.declare(nodes)
        return bool(self.poll(nodes, "wait", POLL_WAIT)["is_ready"])

    def receive(self, nodes: Nodes, count: int) -> list[Job]:
        records = self.poll(nodes, "receive", 0, max=count)["records"]
        return [Delivery(it, Lock(nodes, self.path, it), self.queue, self.handler) for it in records]


class Worker:
    running: set["Worker"] = set()

    def __init__(
        self, urls: str | None, concurrency: int, handler_timeout: float = 300, stop_timeout: float = 20
    ) -> None:
        if not 1 <= concurrency <= CONCURRENCY_MAX or handler_timeout <= 0:
            raise ValueError(f"concurrency must be from 1 to {CONCURRENCY_MAX}, and handler_timeout positive")
        self.nodes, self.concurrency = nodes(urls), concurrency
        self.handler_timeout, self.stop_timeout = handler_timeout, min(in_seconds(stop_timeout), PAUSE_MAX)
        self.loop, self.context = asyncio.get_running_loop(), copy_context()
        self.jobs: SimpleQueue[Job | None] = SimpleQueue()
        self.aborted: Future[Any] = Future()
        self.finished = asyncio.Event()
        self.error: BaseException | None = None
        self.is_terminated = False
        # Guards the fields below.
        self.changed = threading.Condition()
        self.ready: deque[Source] = deque()
        self.locked: set[Job] = set()
        self.is_stopping = False

    async def run(self, sources: Callable[[], Sequence[Source]]) -> None:
        """`sources` may block."""

        def watch_all() -> None:
            for source in sources():
                self.spawn(self.watch, source)

        is_main = threading.current_thread() is threading.main_thread()
        if is_main:
            Worker.running.add(self)
        handle_sigterm(self)
        self.spawn(watch_all)
        for _ in range(self.concurrency):
            self.spawn(self.call_handlers)
        self.spawn(self.dispatch)
        try:
            await self.finished.wait()
        except asyncio.CancelledError:
            self.stop()
            await self.finished.wait()
            raise
        finally:
            Worker.running.discard(self)
            release_sigterm(self)
        # An exit ends the loop, so the last worker raises it.
        if self.error and not (isinstance(self.error, SystemExit) and is_main and Worker.running):
            raise self.error
        if self.is_terminated and not Worker.running:
            raise SystemExit

    def stop(self, error: BaseException | None = None) -> None:
        with self.changed:
            self.is_stopping, self.error = True, self.error or error
            self.changed.notify_all()

    def spawn(self, function: Callable[..., None], *arguments: object) -> None:
        def guarded() -> None:
            try:
                function(*arguments)
            except BaseException as error:
                self.stop(error)

        threading.Thread(target=guarded, name=f"quipu-{function.__name__}", daemon=True).start()

    def until(self, condition: Callable[[], object], seconds: float | None = None) -> bool:
        with self.changed:
            return bool(self.changed.wait_for(condition, seconds))

    def watch(self, it: Source, error: QuipuError | None = None) -> None:
        """Waits until a queue has ready events. `error` is that of its last request."""
        pause = 0.25
        while not self.is_stopping:
            if error:
                # The next request reads the token again, which may have been renewed.
                if not error.is_transient and (error.code != "CREDENTIAL_EXPIRED" or pause > 1):
                    raise error
                log.warning("cannot receive from %s, retrying: %s", it, error)
                time.sleep(pause)
            error, pause = None, min(2 * pause, 2) if error else 0.25
            try:
                if it.wait(self.nodes):
                    with self.changed:
                        self.ready.append(it)
                        return self.changed.notify_all()
            except QuipuError as failed:
                error = failed

    def capacity(self) -> int:
        with self.changed:
            return 0 if any(it.is_alone for it in self.locked) else self.concurrency - len(self.locked)

    def dispatch(self) -> None:
        try:
            while not self.is_stopping:
                if not self.until(lambda: self.is_stopping or (self.ready and self.capacity()), 1):
                    for source in self.ready.copy():
                        with suppress(QuipuError):  # The next `receive` reports it.
                            source.tend(self.nodes)
                elif not self.is_stopping:
                    self.receive(self.ready.popleft())
        except BaseException as error:
            self.stop(error)
        self.until(lambda: not self.locked, self.stop_timeout)
        self.aborted.set_result(None)
        self.until(lambda: not self.locked, RESPONSE_WAIT)
        for _ in range(self.concurrency):
            self.jobs.put(None)
        with suppress(RuntimeError):  # The loop is closed after a second Ctrl-C.
            self.loop.call_soon_threadsafe(self.finished.set)

    def receive(self, it: Source) -> None:
        try:
            jobs = it.receive(self.nodes, self.capacity())
        except QuipuError as error:
            return self.spawn(self.watch, it, error)
        if not jobs:
            return self.spawn(self.watch, it)
        with self.changed:
            self.ready.append(it)
            self.locked.update(jobs)
            for job in jobs:
                self.spawn(self.deliver, job)

    def deliver(self, job: Job) -> None:
        try:
            error = self.supervise(job)
            if isinstance(error, Defer):
                job.defer(error)
            else:
                job.finish(error)
                if isinstance(error, SystemExit):
                    for worker in (self, *Worker.running):
                        worker.stop(error)
        finally:
            with self.changed:
                self.locked.remove(job)
                self.changed.notify_all()

    def supervise(self, job: Job) -> BaseException | None:
        """Renews the lock until the handler has finished, and returns its error."""
        timeout, interval = job.timeout or self.handler_timeout, job.lock.renewal_interval
        renewal = time.monotonic() + interval

        def renew_if_due() -> float:
            nonlocal renewal
            if time.monotonic() >= renewal:
                renewal = time.monotonic() + interval
                job.settle("renew")
            return max(renewal - time.monotonic(), 0)

        while job.is_alone and not self.until(lambda: len(self.locked) == 1, renew_if_due()):
            pass
        if self.is_stopping:
            return Defer(0)
        self.jobs.put(job)
        deadline = time.monotonic() + timeout
        while not job.error.done() and not self.aborted.done() and time.monotonic() < deadline:
            wait([job.error, self.aborted], min(renew_if_due(), deadline - time.monotonic()), FIRST_COMPLETED)
        if not job.error.cancel():
            error = job.error.result()
            # An event loop that ends cancels all its tasks, also those of the handlers.
            if self.is_stopping and isinstance(error, CancelledError):
                return Interrupted("the handler was cancelled by a stop")
            return error
        if job.coroutine:
            job.coroutine.cancel()
        # A thread cannot be interrupted, so another one takes its place.
        self.spawn(self.call_handlers)
        if self.aborted.done():
            return Interrupted("the handler exceeded stop_timeout")
        limit = f"its timeout of {timeout:g} s" if job.timeout else "handler_timeout"
        return TimeoutError(f"the handler exceeded {limit}")

    def call_handlers(self) -> None:
        while job := self.jobs.get():
            error = self.context.copy().run(self.call, job)
            if not job.error.set_running_or_notify_cancel():
                return
            job.error.set_result(error)

    def call(self, job: Job) -> BaseException | None:
        async def finish(result: Awaitable[object]) -> SystemExit | None:
            try:
                await result
            except SystemExit as error:  # Raised from a task, it would stop the loop and the other handlers.
                return error
            finally:
                job.coroutine_ended.set()
            return None

        handled.set(job.cause)
        try:
            if inspect.isawaitable(result := job.call()):
                job.coroutine = asyncio.run_coroutine_threadsafe(finish(result), self.loop)
                return job.coroutine.result()
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError("the handler is a generator, so its code does not run: remove `yield`")
        except BaseException as error:
            return error
        return None


class Stoppable:
    """The owner of a worker."""

    _worker: Worker | None = None

    async def stop(self) -> None:
        """Stops receiving. Unless a handler calls it, it waits for the running handlers."""
        await asyncio.sleep(0)  # A task that was just created for the worker has not run yet.
        if worker := self._worker:
            worker.stop()
            if handled.get() is None:
                await worker.finished.wait()

    async def _run(self, worker: Worker, sources: Callable[[], Sequence[Source]]) -> None:
        self._worker = worker
        try:
            await worker.run(sources)
        finally:
            self._worker = None


# What must finish before SIGTERM ends the process, and whether it has seen that signal.
unfinished: dict[object, bool] = {}


def handle_sigterm(owner: object) -> None:
    if threading.current_thread() is threading.main_thread():
        unfinished[owner] = False
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, terminate)


def release_sigterm(owner: object) -> None:
    if unfinished.pop(owner, None) is not None and not unfinished and signal.getsignal(signal.SIGTERM) is terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def terminate(*_: object) -> None:
    """Stays installed until its owners have finished, because `timeout` sends SIGTERM twice."""
    is_repeated = any(unfinished.values())
    unfinished.update(dict.fromkeys(unfinished, True))
    if not Worker.running and not is_repeated:
        raise SystemExit(128 + signal.SIGTERM)
    for worker in Worker.running:
        worker.is_terminated = True
        worker.stop()


def forget_workers() -> None:
    """A forked process has none of their threads, so SIGTERM must end it as usual."""
    Worker.running.clear()
    unfinished.clear()
    if signal.getsignal(signal.SIGTERM) is terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_workers)
