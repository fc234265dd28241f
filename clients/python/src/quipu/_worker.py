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
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import Any

from ._event import Defer, Event, Lock, Reject, failure, handled, lock_of
from ._http import RESPONSE_WAIT, QuipuError, duration, in_seconds, log, nodes, route

Handler = Callable[[Event], object]
POLL_WAIT = 10
CONCURRENCY_MAX = 200
PAUSE_MIN, PAUSE_MAX = 0.01, 365 * 24 * 3600


@dataclass
class Subscription:
    topic: str
    queue: str
    settings: dict[str, Any]
    handler: Handler
    is_declared: bool = False

    @property
    def path(self) -> str:
        return route(self.topic, "queues", self.queue)


@dataclass
class Job:
    event: Event
    handler: Handler
    error: Future[BaseException | None] = field(default_factory=Future)
    coroutine: Future[SystemExit | None] | None = None


class Worker:
    running: set["Worker"] = set()

    def __init__(self, urls: str | None, concurrency: int, handler_timeout: float, stop_timeout: float) -> None:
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
        self.ready: deque[Subscription] = deque()
        self.locked: set[Event] = set()
        self.is_stopping = False

    async def run(self, subscriptions: list[Subscription]) -> None:
        is_main = threading.current_thread() is threading.main_thread()
        if is_main:
            Worker.running.add(self)
        handle_sigterm(self)
        for subscription in subscriptions:
            self.spawn(self.watch, subscription)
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

    def watch(self, it: Subscription, error: QuipuError | None = None) -> None:
        """Waits until a queue has ready events. `error` is that of its last request."""
        pause = 0.25
        while not self.is_stopping:
            if error:
                # The next request reads the token again, which may have been renewed.
                if not error.is_transient and (error.code != "CREDENTIAL_EXPIRED" or pause > 1):
                    raise error
                log.warning("cannot receive from queue %s of %s, retrying: %s", it.queue, it.topic, error)
                time.sleep(pause)
            error, pause = None, min(2 * pause, 2) if error else 0.25
            try:
                if not it.is_declared:
                    self.nodes.send("PUT", it.path, params={"create": "true"}, json=it.settings)
                    it.is_declared = True
                body = {"wait": duration(POLL_WAIT)}
                if self.nodes.send("POST", f"{it.path}/wait", json=body, timeout=POLL_WAIT + RESPONSE_WAIT)["is_ready"]:
                    with self.changed:
                        self.ready.append(it)
                        return self.changed.notify_all()
            except QuipuError as failed:
                error = failed

    def capacity(self) -> int:
        with self.changed:
            return 0 if any(it.record["alone"] for it in self.locked) else self.concurrency - len(self.locked)

    def dispatch(self) -> None:
        try:
            while self.until(lambda: self.is_stopping or (self.ready and self.capacity())) and not self.is_stopping:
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

    def receive(self, it: Subscription) -> None:
        try:
            response = self.nodes.send("POST", f"{it.path}/receive", json={"max": self.capacity()})
        except QuipuError as error:
            return self.spawn(self.watch, it, error)
        if "error" in response:
            log.error("queue %s of %s: %s", it.queue, it.topic, QuipuError(response["error"]))
        if not response["records"]:
            return self.spawn(self.watch, it)
        with self.changed:
            self.ready.append(it)
            for record in response["records"]:
                event = Event(record, Lock(self.nodes, it.path, record["receipt"], record["lock_ms"] / 3000))
                self.locked.add(event)
                self.spawn(self.deliver, Job(event, it.handler))

    def deliver(self, job: Job) -> None:
        try:
            error = self.supervise(job)
            if error is None:
                settle(job.event, "ack")
            elif isinstance(error, Defer):
                settle(job.event, "defer", pause=duration(min(max(PAUSE_MIN, in_seconds(error.pause)), PAUSE_MAX)))
            else:
                log.warning("delivery %d of %s failed", job.event.deliveries, job.event, exc_info=error)
                settle(job.event, "reject" if isinstance(error, Reject) else "nack", **failure(error))
                if isinstance(error, SystemExit):
                    for worker in (self, *Worker.running):
                        worker.stop(error)
        finally:
            with self.changed:
                self.locked.remove(job.event)
                self.changed.notify_all()

    def supervise(self, job: Job) -> BaseException | None:
        """Renews the lock until the handler has finished, and returns its error."""
        event, interval = job.event, lock_of(job.event).renewal_interval
        renewal = time.monotonic() + interval

        def renew_if_due() -> float:
            nonlocal renewal
            if time.monotonic() >= renewal:
                renewal = time.monotonic() + interval
                settle(event, "renew")
            return max(renewal - time.monotonic(), 0)

        while event.record["alone"] and not self.until(lambda: len(self.locked) == 1, renew_if_due()):
            pass
        if self.is_stopping:
            return Defer(0)
        self.jobs.put(job)
        deadline = time.monotonic() + self.handler_timeout
        while not job.error.done() and not self.aborted.done() and time.monotonic() < deadline:
            wait([job.error, self.aborted], min(renew_if_due(), deadline - time.monotonic()), FIRST_COMPLETED)
        if not job.error.cancel():
            return job.error.result()
        if job.coroutine:
            job.coroutine.cancel()
        # A thread cannot be interrupted, so another one takes its place.
        self.spawn(self.call_handlers)
        return TimeoutError(f"the handler exceeded {'stop_timeout' if self.aborted.done() else 'handler_timeout'}")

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
            return None

        handled.set(job.event)
        try:
            if inspect.isawaitable(result := job.handler(job.event)):
                job.coroutine = asyncio.run_coroutine_threadsafe(finish(result), self.loop)
                return job.coroutine.result()
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError("the handler is a generator, so its code does not run: remove `yield`")
        except BaseException as error:
            return error
        return None


def settle(event: Event, verdict: str, **details: str) -> None:
    try:
        lock_of(event).settle(verdict, **details)
    except QuipuError as error:
        log.error("cannot %s %s, so it may be delivered again: %s", verdict, event, error)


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
