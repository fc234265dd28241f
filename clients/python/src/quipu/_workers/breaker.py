"""A circuit breaker for functions and coroutines."""

import inspect
import threading
from collections.abc import Awaitable, Callable
from functools import wraps
from time import monotonic
from typing import Literal, cast

from .. import _metrics
from .._errors import Defer, Reject, log
from .._time import Duration, in_seconds

type State = Literal["closed", "open", "half-open"]

# The seconds after which a caller may ask again while the trial calls run.
TRIAL_PAUSE = 1.0


class CircuitBreakerOpenError(Defer):
    """The function was not called. A handler that raises this defers its event for `pause` seconds.

    In a saga, it is a failed attempt, because an earlier call of the step may have had its effect.
    """

    def __str__(self) -> str:
        return f"the circuit breaker is open: retry in {self.pause:.1f} s"


class CircuitBreaker:
    """Stops calling a dependency that keeps failing. Use it as a decorator, or through `call`.

    The threads and event loops of a process can share it. `Reject` and a cancellation are not failures.

    Args:
        name: The label `breaker` of its metrics.
        failure_threshold: The number of consecutive failures that open it.
        success_threshold: The number of successful trial calls that close it. One failure opens it again.
        timeout: The seconds for which it stays open, before it allows trial calls.
        half_open_max_requests: The number of concurrent trial calls.
        service: The label `service` of its metrics. The default is the name of the first `Bus` of the process.

    Raises:
        ValueError: A setting is not positive.
    """

    def __init__(
        self,
        name: str = "default",
        *,
        failure_threshold: int = 5,
        success_threshold: int = 2,
        timeout: Duration = 60.0,
        half_open_max_requests: int = 3,
        service: str | None = None,
    ) -> None:
        self._timeout = in_seconds(timeout, "timeout")
        if min(failure_threshold, success_threshold, self._timeout, half_open_max_requests) <= 0:
            raise ValueError("every setting of a circuit breaker must be positive")

        self._name = name
        self._service = service
        self._failures_max = failure_threshold
        self._successes_min = success_threshold
        self._trials_max = half_open_max_requests
        self._lock = threading.Lock()
        self._enter("closed")

    @property
    def state(self) -> State:
        """The state after the latest call: `closed`, `open` or `half-open`."""
        return self._state

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Returns a function that makes each of its calls through the breaker."""

        @wraps(function)
        def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
            return self.call(function, *args, **kwargs)

        @wraps(function)
        async def guarded_async(*args: P.args, **kwargs: P.kwargs) -> object:
            return await cast(Awaitable[object], guarded(*args, **kwargs))

        return cast(Callable[P, T], guarded_async) if inspect.iscoroutinefunction(function) else guarded

    def call[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls the function with these arguments. Await the result of an asynchronous one.

        Raises:
            CircuitBreakerOpenError: The breaker is open, so the function was not called.
        """
        period = self._admit()
        try:
            result = function(*args, **kwargs)
        except BaseException as error:
            self._record(period, error)
            raise

        if inspect.isawaitable(result):
            return cast(T, self._finish(period, result))
        self._record(period, None)
        return result

    async def _finish(self, period: object, result: Awaitable[object]) -> object:
        try:
            value = await result
        except BaseException as error:
            self._record(period, error)
            raise
        self._record(period, None)
        return value

    def _enter(self, state: State) -> None:
        self._state: State = state
        self._period = object()  # A call counts only in the period in which it started.
        self._until = monotonic() + self._timeout
        self._count = 0  # Failures while it is closed, and successes while it is half open.
        self._running = 0
        self._export_state()

    def _export_state(self) -> None:
        # A breaker may be older than the bus, so each call exports its state too.
        self._service = self._service or _metrics.default_service
        if self._service:
            _metrics.breaker_state(self._service, self._name, self._state)

    def _admit(self) -> object:
        with self._lock:
            pause = self._until - monotonic()
            if self._state == "open":
                if pause > 0:
                    raise CircuitBreakerOpenError(pause)
                self._enter("half-open")
            elif self._state == "half-open" and self._running >= self._trials_max:
                if pause > 0:
                    raise CircuitBreakerOpenError(min(pause, TRIAL_PAUSE))
                self._running = 0  # Trial calls that hang must not keep their places.

            self._running += 1
            self._until = monotonic() + self._timeout
            return self._period

    def _record(self, period: object, error: BaseException | None) -> None:
        has_failed = isinstance(error, Exception) and not isinstance(error, Reject)
        with self._lock:
            self._export_state()
            if self._service and (has_failed or error is None):
                _metrics.breaker_call(self._service, self._name, has_failed=has_failed)
            if period is not self._period:
                return

            self._running = max(self._running - 1, 0)
            if has_failed:
                self._count_failure(error)
            elif error is None:
                self._count_success()

    def _count_success(self) -> None:
        self._count = 0 if self._state == "closed" else self._count + 1
        if self._count >= self._successes_min:
            log.info("the circuit breaker %s is closed", self._name)
            self._enter("closed")

    def _count_failure(self, error: BaseException | None) -> None:
        self._count += 1
        if self._state == "half-open" or self._count >= self._failures_max:
            log.warning("the circuit breaker %s is open for %g s after %r", self._name, self._timeout, error)
            self._enter("open")
