"""Runs jobs in this process: coroutines on the application's loop, and other functions in threads."""

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import ExitStack, suppress
from contextvars import Context, copy_context
from dataclasses import dataclass, replace
from functools import cached_property, partial
from queue import SimpleQueue
from typing import Any

from .. import _trace
from .._errors import Defer, QuipuError, Reject, Retry, log
from .._events.ids import handled
from . import django
from .breaker import CircuitBreakerOpenError
from .job import DONE, Job, Outcome, failure
from .offloaded import joined_if_cancelled
from .registry import Invocation, Registry

# The seconds that a cancelled coroutine gets for its cleanup.
END_TIMEOUT = 1.0
# The seconds that an event waits after its handler could not read the archive.
OUTAGE_PAUSE = 5.0
INTERRUPTED = Outcome("interrupted", "the handler was cancelled", "CancelledError")

type Resolve = Callable[[Awaitable[Any]], Awaitable[Any]]


class Interrupted(asyncio.CancelledError):
    """The handler's own task was cancelled, and not merely something that the handler awaited."""


async def _resolve(result: Awaitable[Any]) -> Any:
    try:
        return await result
    except asyncio.CancelledError as error:
        task = asyncio.current_task()
        if task and task.cancelling():
            raise Interrupted from error
        raise


async def run_async(registry: Registry, job: Job, resolve: Resolve = _resolve) -> Outcome:
    """Runs decoding, middleware and the handler in the current task. It raises nothing."""
    invocation = None
    try:
        invocation = registry.handlers[job.handler].prepare(job.data)
        outcome = await _invoke(registry, invocation, resolve)
    except BaseException as error:  # noqa: BLE001  # Even `SystemExit` must not end the other handlers.
        outcome = _outcome_of(job, error)

    if invocation and invocation.revise:
        return invocation.revise(outcome)
    return outcome


def run_blocking(
    registry: Registry, job: Job, wait: Callable[[Coroutine[Any, Any, Any]], Any] = asyncio.run
) -> Outcome:
    """Runs a job in the current thread. If the handler returns an awaitable, `wait` runs that."""

    async def block(result: Awaitable[Any]) -> Any:
        return wait(_resolve(result))

    try:
        run_async(registry, job, block).send(None)
    except StopIteration as end:
        outcome: Outcome = end.value
        return outcome
    raise AssertionError("a job awaits only through `resolve`")


async def _invoke(registry: Registry, invocation: Invocation, resolve: Resolve) -> Outcome:
    meta = invocation.meta
    token = handled.set(invocation.cause)
    try:
        with _trace.consumer_span(meta.topic, invocation.group, meta.id, meta.headers):
            return await _call(registry, invocation, resolve)
    finally:
        handled.reset(token)


async def _call(registry: Registry, invocation: Invocation, resolve: Resolve) -> Outcome:
    result: object = None
    has_returned = False
    with ExitStack() as layers:
        for middleware in registry.middleware:
            layers.enter_context(middleware(invocation.meta))

        result = invocation.function()
        while inspect.isawaitable(result):
            result = await resolve(result)
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError("the handler is a generator, so its code does not run: remove `yield`")
        has_returned = True

    if not has_returned:  # Middleware has suppressed the exception.
        return DONE

    finished = invocation.finish(result)
    outcome: Outcome = finished if isinstance(finished, Outcome) else await resolve(finished)
    return outcome


def _outcome_of(job: Job, error: BaseException) -> Outcome:
    match error:
        case Interrupted():
            return INTERRUPTED
        case CircuitBreakerOpenError():
            return replace(failure(error, "suspended"), pause=error.pause)
        case Defer():
            return Outcome("deferred", pause=error.pause)
        case QuipuError(code="ARCHIVE_UNAVAILABLE"):
            log.warning("%s waits: %s", job.name, error)
            return replace(failure(error, "deferred"), pause=OUTAGE_PAUSE)
        case Reject():
            outcome = replace(_explained(error), kind="rejected", metadata=error.metadata)
            log.warning("%s is rejected: %s", job.name, outcome.error)
            return outcome
        case Retry():
            outcome = replace(_explained(error), pause=error.pause)
            log.warning("%s failed: %s", job.name, outcome.error)
            return outcome
        case _:
            _log_failure(job, error)
            return failure(error)


def _log_failure(job: Job, error: BaseException) -> None:
    try:
        log.warning("%s failed", job.name, exc_info=error)
    except Exception:  # noqa: BLE001  # Formatting a traceback runs code of the exception, such as `__getattr__`.
        log.warning("%s failed: %s: %s", job.name, type(error).__name__, failure(error).error)


def _explained(verdict: Reject | Retry) -> Outcome:
    """A verdict has the type of its cause, and also its message if the verdict has none."""
    cause = failure(verdict.__cause__ or verdict)
    return replace(cause, error=failure(verdict).error or cause.error)


class _Mailbox:
    """Passes calls from any thread to a loop. A burst of calls wakes the loop only once."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[Callable[[], object]] = deque()
        self._is_scheduled = False

    def post(self, call: Callable[[], object]) -> None:
        self._calls.append(call)
        if not self._is_scheduled:
            self._is_scheduled = True
            with suppress(RuntimeError):  # The loop is closed.
                self.loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        self._is_scheduled = False
        for _ in range(len(self._calls)):
            self._calls.popleft()()


@dataclass(slots=True)
class _Execution:
    job: Job
    outcome: asyncio.Future[Outcome]
    # Only the application's loop uses these two.
    task: asyncio.Task[Any] | None = None
    is_cancelled: bool = False

    def spawn(
        self, work: Coroutine[Any, Any, Any], context: Context, on_done: Callable[[asyncio.Task[Any]], None]
    ) -> None:
        self.task = asyncio.create_task(work, name=self.job.name, context=context)
        self.task.add_done_callback(on_done)
        if self.is_cancelled:
            self.task.cancel()

    def cancel(self) -> None:
        self.is_cancelled = True
        if self.task:
            self.task.cancel()


class LocalRunner:
    """A `Runner` that can cancel a coroutine, but must wait for a thread."""

    end_timeout = END_TIMEOUT

    def __init__(self, registry: Registry, concurrency: int, loop: asyncio.AbstractEventLoop) -> None:
        self._registry = registry
        self._concurrency = concurrency
        self._application = _Mailbox(loop)
        self._context = copy_context()
        self._executions: dict[Job, _Execution] = {}
        self._for_threads: SimpleQueue[_Execution | None] = SimpleQueue()
        self._threads = 0

    @property
    def free(self) -> int:
        if self._application.loop.is_closed():
            return 0
        return self._concurrency - len(self._executions)

    def start(self, job: Job) -> asyncio.Future[Outcome]:
        execution = _Execution(job, self._owner.loop.create_future())
        self._executions[job] = execution

        handler = self._registry.handlers.get(job.handler)
        if handler and handler.is_async:
            self._application.post(partial(self._run_in_task, execution))
        else:
            self._run_in_thread(execution)
        return execution.outcome

    def end(self, job: Job) -> None:
        if execution := self._executions.get(job):
            self._application.post(execution.cancel)

    def kill(self, job: Job) -> None:
        """Only a process can be killed."""

    def close(self) -> None:
        """Ends each thread when its handler has returned."""
        for _ in range(self._threads):
            self._for_threads.put(None)

    @cached_property
    def _owner(self) -> _Mailbox:
        """The loop that calls `start`."""
        return _Mailbox(asyncio.get_running_loop())

    def _report(self, execution: _Execution, outcome: Outcome) -> None:
        def resolve() -> None:
            del self._executions[execution.job]
            if not execution.outcome.cancelled():
                execution.outcome.set_result(outcome)

        self._owner.post(resolve)

    def _run_in_task(self, execution: _Execution) -> None:
        async def run() -> Outcome:
            async with django.task_connections(), joined_if_cancelled():
                return await run_async(self._registry, execution.job)

        def report(task: asyncio.Task[Outcome]) -> None:
            self._report(execution, INTERRUPTED if task.cancelled() else task.result())

        execution.spawn(run(), self._context.copy(), report)

    def _run_in_thread(self, execution: _Execution) -> None:
        # The threads of a `ThreadPoolExecutor` are joined at exit, so one that hangs would keep the process alive.
        if self._threads < len(self._executions):
            self._threads += 1
            threading.Thread(target=self._serve, name=f"quipu-handler-{self._threads}", daemon=True).start()
        self._for_threads.put(execution)

    def _serve(self) -> None:
        while execution := self._for_threads.get():
            wait = partial(self._wait_on_loop, execution)
            with django.thread_connections():
                outcome = self._context.copy().run(run_blocking, self._registry, execution.job, wait)
            self._report(execution, outcome)

    def _wait_on_loop(self, execution: _Execution, work: Coroutine[Any, Any, Any]) -> Any:
        """Runs the coroutine that a plain function has returned, as the wrappers of many decorators do."""

        async def capture() -> tuple[Any, BaseException | None]:
            try:
                async with django.task_connections(), joined_if_cancelled():
                    return await work, None
            except BaseException as error:  # noqa: BLE001
                return None, error

        finished: SimpleQueue[asyncio.Task[Any]] = SimpleQueue()
        self._application.post(partial(execution.spawn, capture(), copy_context(), finished.put))
        task = finished.get()
        if task.cancelled():
            raise Interrupted

        result, error = task.result()
        if error is not None:
            raise error
        return result
