"""Every call ends at its deadline or its cancellation, whatever a socket does."""

import asyncio
import inspect
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

import pytest
from node import until

import quipu
from quipu._ticket import ticket_text

TIMEOUT = 0.5
# Allows for an overloaded machine, and is below every other time limit of the package.
LATEST = 4.5


@quipu.event(topic="fees")
@dataclass
class Paid:
    pass


@dataclass
class Balance:
    def apply(self, event: Paid) -> None:
        pass


# By the name of the parameter. Any other required one gets a text.
ARGUMENTS = {
    "cls": Balance,
    "definition": "flow: trip",
    "events": [Paid()],
    "expected": 1,
    "revision": 1,
    "ticket": ticket_text("fees", None, 0, bytes(16)),
    "topic": "fees",
    "values": [Paid()],
}
# It runs the handlers until it is stopped.
WITHOUT_DEADLINE = {"AsyncBus.run"}


def calls(url):
    """Yields the name, the blocking form and the asynchronous form of every public call, with their arguments."""
    bus = quipu.Bus("test", url=url)
    flow = bus.flow("trip")
    for owner in (bus, bus.store("fees"), flow, flow.where(prefix="T")):
        found = inspect.getmembers(
            owner.aio, lambda it: inspect.iscoroutinefunction(it) or inspect.isasyncgenfunction(it)
        )
        assert found
        for name, call in found:
            if not name.startswith("_") and call.__qualname__ not in WITHOUT_DEADLINE:
                yield call.__qualname__, with_arguments(getattr(owner, name)), with_arguments(call)


def with_arguments(call):
    parameters = [it for it in inspect.signature(call).parameters.values() if it.kind != it.VAR_POSITIONAL]
    names = [it.name for it in parameters if it.default is it.empty or it.name in ARGUMENTS]
    return partial(call, **{it: ARGUMENTS.get(it, "text") for it in names})


def run_blocking(call, timeout):
    result = call(timeout=timeout)
    return next(result) if isinstance(result, Iterator) else result


async def run_async(call, timeout):
    result = call(timeout=timeout)
    return await (anext(result) if isinstance(result, AsyncIterator) else result)


class BadNode:
    """A listener that never completes a response."""

    def __init__(self, behaviour):
        self.behaviour = behaviour
        self.requests = []
        self.connections = set()

    def accept(self, listener):
        with suppress(OSError):
            while True:
                connection, _ = listener.accept()
                self.connections.add(connection)
                threading.Thread(target=self.serve, args=[connection], daemon=True).start()

    def serve(self, connection):
        with connection, suppress(OSError):
            self.requests.append(connection.recv(1 << 16))
            self.behaviour(connection)
        self.connections.remove(connection)

    def assert_left_alone(self):
        until("closed connections", lambda: not self.connections)
        count = len(self.requests)
        time.sleep(0.3)
        assert len(self.requests) == count


def silent(connection):
    while connection.recv(1 << 16):
        pass


def closing(connection):
    pass


def dripping(start, connection):
    connection.sendall(start)
    while True:
        connection.sendall(b"1")
        time.sleep(0.05)


BEHAVIOURS = {
    "refused": None,
    "silent": silent,
    "closing": closing,
    "dripping-head": partial(dripping, b"HTTP/1.1 200 OK\r\nx: "),
    "dripping-body": partial(dripping, b"HTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\n"),
}


@contextmanager
def bad_node(behaviour):
    node = BadNode(behaviour)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        node.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        if behaviour:
            listener.listen(1000)
            threading.Thread(target=node.accept, args=[listener], daemon=True).start()
        yield node
        with suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize(
    "kind", [pytest.param(it, marks=[pytest.mark.quick] if it == "silent" else []) for it in BEHAVIOURS]
)
def test_every_call_meets_its_deadline(kind):
    with bad_node(BEHAVIOURS[kind]) as node, ThreadPoolExecutor(200) as threads:
        outcomes = {}
        for name, blocking, asynchronous in calls(node.url):
            outcomes[name, "blocking"] = threads.submit(run_blocking, blocking, TIMEOUT)
            outcomes[name, "aio"] = threads.submit(asyncio.run, run_async(asynchronous, TIMEOUT))

        end = time.monotonic() + LATEST
        for call, outcome in outcomes.items():
            error = outcome.exception(end - time.monotonic())
            assert isinstance(error, quipu.QuipuError) and error.code == "UNREACHABLE", call
            if kind == "refused":
                assert error.effect == "none", call
        until("closed connections", lambda: not node.connections)


def test_no_call_sends_anything_after_its_cancellation():
    async def cancel_each(node):
        for name, _, call in calls(node.url):
            count = len(node.requests)
            task = asyncio.create_task(run_async(call, 600))
            while len(node.requests) == count and not task.done():
                await asyncio.sleep(0.002)
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled(), name

    with bad_node(silent) as node:
        asyncio.run(cancel_each(node))
        node.assert_left_alone()
        assert len(node.requests) == len(list(calls(node.url)))


def test_no_call_sends_anything_after_ctrl_c():
    def interrupt(connection):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        silent(connection)

    # A background job ignores the signal.
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with bad_node(interrupt) as node:
            for _, call, _ in calls(node.url):
                pytest.raises(KeyboardInterrupt, run_blocking, call, 600)
            node.assert_left_alone()
            assert len(node.requests) == len(list(calls(node.url)))
    finally:
        signal.signal(signal.SIGINT, previous)


def test_a_call_passes_a_refused_and_a_silent_node(cluster, bus, topic):
    bus.publish({}, topic=topic)
    with bad_node(None) as down, bad_node(silent) as hung:
        url = f"{down.url},{hung.url},https://{cluster.listeners[1]['http']}"
        for _ in range(2):
            quipu.Bus("test", url=url).publish({}, topic=topic, timeout=8)
        assert len(hung.requests) == 1


HUNG_LOOKUP = """
import asyncio, socket, time, quipu
socket.getaddrinfo = lambda *_, **__: time.sleep(3600)
asyncio.BaseEventLoop.run_in_executor = None
try:
    asyncio.run(quipu.Bus("test", url="localhost:1").aio.publish({}, topic="fees", timeout=0.3))
except quipu.QuipuError as error:
    print(error.effect)
"""


def test_a_hung_lookup_uses_no_executor_and_does_not_delay_the_exit():
    program = subprocess.run([sys.executable, "-c", HUNG_LOOKUP], capture_output=True, text=True, timeout=60)
    assert (program.returncode, program.stdout, program.stderr) == (0, "none\n", "")


def test_a_blocking_call_on_a_running_loop_warns_once(caplog):
    async def main():
        for _ in range(2):
            quipu.Bus("test").publish_many([])

    quipu._calls.io.warn_of_blocked_loop.cache_clear()
    asyncio.run(main())
    assert sum("stalls the running event loop" in it for it in caplog.messages) == 1
