"""Tracks what coroutines pass to `asyncio.to_thread`, because their cancellation does not end those calls."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any

_unfinished: ContextVar[set[Future[Any]]] = ContextVar("quipu_offloaded")


class TrackingExecutor(ThreadPoolExecutor):
    """The default executor in a child of `quipu-worker`. An application's own loop keeps its executor."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        call = super().submit(fn, *args, **kwargs)
        if (calls := _unfinished.get(None)) is not None:
            calls.add(call)
            call.add_done_callback(calls.discard)
        return call


@asynccontextmanager
async def joined_if_cancelled() -> AsyncGenerator[None]:
    """Surrounds the body of a task. If the task is cancelled, it ends only when its tracked calls have returned."""
    calls: set[Future[Any]] = set()
    _unfinished.set(calls)
    task = asyncio.current_task()
    try:
        yield
    finally:
        if task and task.cancelling():
            await asyncio.gather(*map(asyncio.wrap_future, calls.copy()), return_exceptions=True)
