"""The private event loop, and the two forms of each call.

A call is written once, as a coroutine that suspends only in `on_loop`. The asynchronous form awaits
it. The blocking form runs it without a loop, and there `on_loop` blocks instead of suspending. In
both forms, everything outside `on_loop` runs in the caller's thread and context.
"""

import asyncio
import contextvars
import functools
import os
import socket
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from concurrent.futures import Future
from typing import Any, Concatenate

from .._errors import log


class PrivateLoop(asyncio.SelectorEventLoop):
    """The loop of all requests of a process. Its thread is a daemon, so it serves `atexit` functions too."""

    def __init__(self) -> None:
        super().__init__()
        # The stack of the loop's thread is never freed, neither at exit nor in a forked child. These
        # objects are therefore never finalized, which in a child would close its parent's connections.
        self.owned: dict[object, Any] = {}

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        # An executor would delay the exit while a lookup hangs, and reject lookups during the exit.
        addresses: Future[Any] = Future()
        addresses.set_running_or_notify_cancel()

        def look_up() -> None:
            try:
                addresses.set_result(socket.getaddrinfo(host, port, **options))
            except Exception as error:  # noqa: BLE001
                addresses.set_exception(error)

        threading.Thread(target=look_up, name="quipu-dns", daemon=True).start()
        return await asyncio.wrap_future(addresses)


class Process:
    """The state that a forked child must not inherit."""

    def __init__(self) -> None:
        self.starting = threading.Lock()
        self.loop: PrivateLoop | None = None


class Caller(threading.local):
    is_blocking = False


process = Process()
caller = Caller()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: Process.__init__(process))


def private_loop() -> PrivateLoop:
    """Starts the loop on its first use in this process."""
    if process.loop is not None:
        return process.loop
    with process.starting:
        if process.loop is None:
            loop = PrivateLoop()
            threading.Thread(target=loop.run_forever, name="quipu-io", daemon=True).start()
            process.loop = loop
        return process.loop


def per_process[T](create: Callable[[], T]) -> Callable[[], T]:
    """Caches an object that belongs to the private loop, and is used only there."""

    def get() -> T:
        owned: dict[object, T] = private_loop().owned
        if create not in owned:
            owned[create] = create()
        return owned[create]

    return get


def spawn[T](work: Coroutine[Any, Any, T]) -> Future[T]:
    """Starts background work on the private loop, without the caller's context variables."""
    return contextvars.Context().run(asyncio.run_coroutine_threadsafe, work, private_loop())


class Handover[T]:
    """A task of the private loop, as another thread sees it. A cancellation waits until the task has ended."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work = work
        self._loop = private_loop()
        self._task: asyncio.Task[T] | None = None
        self._ended: Future[asyncio.Task[T]] = Future()
        self._ended.set_running_or_notify_cancel()

    def block(self) -> T:
        try:
            self._loop.call_soon_threadsafe(self._start)
            task = self._ended.result()
        except BaseException:
            self._loop.call_soon_threadsafe(self._cancel)
            self._ended.result()
            raise
        return task.result()

    async def wait(self) -> T:
        try:
            self._loop.call_soon_threadsafe(self._start)
            task = await asyncio.wrap_future(self._ended)
        except asyncio.CancelledError:
            self._loop.call_soon_threadsafe(self._cancel)
            await asyncio.wrap_future(self._ended)
            raise
        return task.result()

    def _start(self) -> asyncio.Task[T]:
        self._task = self._loop.create_task(self._work)
        self._task.add_done_callback(self._ended.set_result)
        return self._task

    def _cancel(self) -> None:
        # Ctrl-C can arrive before the start is scheduled.
        task = self._task or self._start()
        task.cancel()


async def on_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs `work` on the private loop. Cancellation and Ctrl-C end it."""
    if caller.is_blocking:
        return Handover(work).block()
    if asyncio.get_running_loop() is process.loop:
        return await work
    return await Handover(work).wait()


async def sleep(seconds: float) -> None:
    await on_loop(asyncio.sleep(seconds))


def is_blocking() -> bool:
    return caller.is_blocking


def drive[T](call: Coroutine[Any, Any, T]) -> T:
    """Runs a call in its blocking form."""
    check_thread()
    was_blocking = caller.is_blocking
    try:
        caller.is_blocking = True
        call.send(None)
    except StopIteration as returned:
        result: T = returned.value
        return result
    finally:
        caller.is_blocking = was_blocking
    raise AssertionError(f"{call} has suspended outside on_loop")


def check_thread() -> None:
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return
    if loop is process.loop:
        raise RuntimeError("a blocking call on Quipu's own thread, as from a log handler, would never return")
    warn_of_blocked_loop()


@functools.cache
def warn_of_blocked_loop() -> None:
    log.warning("a blocking call stalls the running event loop: await its `.aio` form", stack_info=True)


def blocking[**P, T](call: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """The blocking form of a method of `self.aio`."""

    @functools.wraps(call)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return drive(call(self.aio, *args, **kwargs))

    return method


def blocking_iterator[**P, T](
    call: Callable[Concatenate[Any, P], AsyncGenerator[T]],
) -> Callable[Concatenate[Any, P], Generator[T]]:
    """The blocking form of a generator of `self.aio`."""

    @functools.wraps(call)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        return drive_iterator(call(self.aio, *args, **kwargs))

    return method


def drive_iterator[T](items: AsyncGenerator[T]) -> Generator[T]:
    try:
        while True:
            yield drive(items.asend(None))
    except StopAsyncIteration:
        return
    finally:
        drive(items.aclose())
