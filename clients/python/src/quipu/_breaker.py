"""A circuit breaker for functions and coroutines."""

import inspect
import threading
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Literal, ParamSpec, TypeVar, cast

from ._event import Defer
from ._http import log

P = ParamSpec("P")
T = TypeVar("T")
State = Literal["closed", "open", "half-open"]


class CircuitBreakerOpenError(Defer):
    """The function was not called. A handler that raises this defers its event for `pause` seconds.

    In a saga, it is a failed attempt, because an earlier call of the action may have had its effect.
    """

    def __str__(self) -> str:
        return f"the circuit breaker is open: retry in {self.pause:.1f} s"


class CircuitBreaker:
    """Rejects calls for `timeout` seconds after `failure_threshold` consecutive failures.

    It then allows `half_open_max_requests` concurrent trial calls. `success_threshold` successes close
    it, and one failure opens it again. Threads and event loops can share it.
    """

    def __init__(
        self,
        failure_threshold: int = 5,
        success_threshold: int = 2,
        timeout: float = 60.0,
        half_open_max_requests: int = 3,
    ) -> None:
        if min(failure_threshold, success_threshold, timeout, half_open_max_requests) <= 0:
            raise ValueError("every setting of a circuit breaker must be positive")
        self._failures_max, self._successes_min = failure_threshold, success_threshold
        self._timeout, self._trials_max = timeout, half_open_max_requests
        self._lock = threading.Lock()
        self._enter("closed")

    def call(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls the function, or raises `CircuitBreakerOpenError`. Await the result of an asynchronous one."""
        period = self._admit()

        async def finish(result: Awaitable[object]) -> object:
            try:
                value = await result
            except BaseException as error:
                self._record(period, error)
                raise
            self._record(period, None)
            return value

        try:
            result = function(*args, **kwargs)
        except BaseException as error:
            self._record(period, error)
            raise
        if inspect.isawaitable(result):
            return cast(T, finish(result))
        self._record(period, None)
        return result

    def _enter(self, state: State) -> None:
        self.state, self._period, self._until = state, object(), monotonic() + self._timeout
        self._count = self._running = 0

    def _admit(self) -> object:
        with self._lock:
            if self.state == "open" or (self.state == "half-open" and self._running >= self._trials_max):
                if (pause := self._until - monotonic()) > 0:
                    raise CircuitBreakerOpenError(pause if self.state == "open" else min(pause, 1))
                if self.state == "open":
                    self._enter("half-open")
                # Trial calls that hang must not keep their places.
                self._running = 0
            self._running, self._until = self._running + 1, monotonic() + self._timeout
            return self._period

    def _record(self, period: object, error: BaseException | None) -> None:
        with self._lock:
            if period is not self._period:
                return
            self._running = max(self._running - 1, 0)
            if error is None:
                self._count = 0 if self.state == "closed" else self._count + 1
                if self._count >= self._successes_min:
                    self._enter("closed")
            elif isinstance(error, Exception):
                self._count += 1
                if self.state == "half-open" or self._count >= self._failures_max:
                    log.warning("a circuit breaker is open for %g s after %r", self._timeout, error)
                    self._enter("open")
