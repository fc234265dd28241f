"""Handlers inside an application or a script: timeouts, stops, lost locks, crashes and outages."""

import asyncio
import signal
import threading
import time
from contextlib import suppress

import pytest
from node import WAIT, until

from quipu import Bus, Message, Meta, QuipuError
from quipu._workers.job import DONE, Job, Lock
from quipu._workers.locks import LockAhead

NOWHERE = "127.0.0.1:1"


async def eventually(what, condition):
    await asyncio.to_thread(until, what, condition)


def script(cluster, topic, body, settings="", options=""):
    """Starts a process whose handler of `value` is the statement `body`."""
    program = f"""import os, signal, time, typing, quipu
signal.signal(signal.SIGINT, signal.default_int_handler)
bus = quipu.Bus("script")
@bus.queue("q", {settings}).on(topic={topic!r})
def handle(value: typing.Any):
    {body}
bus.run({options})"""
    return cluster.python("-c", program)


def test_a_coroutine_runs_on_the_loop_of_the_application_and_is_cancelled_at_its_timeout(cluster, bus, topic):
    steps = []
    loops = set()

    @bus.queue("q", max_deliveries=2, first_pause=0.01).on(topic=topic, timeout=0.3)
    async def hang(_: int):
        loops.add(asyncio.get_running_loop())
        steps.append("start")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.2)
            steps.append("end")

    async def application():
        async with bus.lifespan(None):
            await asyncio.to_thread(cluster.wait_settled, topic)
        assert loops == {asyncio.get_running_loop()}

    bus.publish(0, topic=topic)
    asyncio.run(application())
    assert steps == ["start", "end"] * 2
    assert cluster.dead_letters(topic, "error-type") == [("0", "TimeoutError")]


def test_a_thread_keeps_its_lock_after_its_timeout_even_while_a_coroutine_blocks_the_loop(cluster, bus, topic):
    queue = bus.queue("q", order="key", lock=3)
    released = threading.Event()
    started = []

    @queue.on(topic=topic, timeout=0.1)
    def write(name: str):
        started.append(name)
        released.wait(WAIT)

    @queue.on(topic=topic, type="Block")
    async def block(meta: Meta):
        released.wait(WAIT)

    bus.publish_many([Message("old", key="a"), Message("new", key="a"), Message(0, type="Block")], topic=topic)
    with bus.running():
        until("the timeout", lambda: started and not bus.is_healthy)
        time.sleep(3)
        assert (started, cluster.figure(topic, "locked")) == (["old"], [2])

        released.set()
        cluster.wait_settled(topic)
        until("health", lambda: bus.is_healthy)
    assert started == ["old", "new"]


def test_a_key_never_has_two_running_handlers_and_requests_are_shared(cluster, bus, topic, monkeypatch):
    keys, rounds = 60, 7
    steps = {str(key): [] for key in range(keys)}

    @bus.queue("q", order="key", first_pause=0.01).on(topic=topic)
    async def handle(number: int, meta: Meta):
        steps[meta.key].append(("start", number))
        await asyncio.sleep(0.001)
        steps[meta.key].append(("end", number))
        if number == 5 and meta.deliveries == 1:
            raise OSError

    cluster.quipu("topic", "create", topic, "--partitions=3")
    bus.publish_many([Message(number, key=key) for number in range(rounds) for key in steps], topic=topic)

    paths = []
    request = bus._nodes.request
    monkeypatch.setattr(bus._nodes, "request", lambda *it, **options: paths.append(it[1]) or request(*it, **options))
    with bus.running(), bus.running():
        cluster.wait_settled(topic)

    expected = [(step, number) for number in sorted([*range(rounds), 5]) for step in ("start", "end")]
    assert steps == dict.fromkeys(steps, expected)
    assert sum(it.endswith("settle") for it in paths) < keys * rounds / 2


@pytest.mark.parametrize(
    ("seconds", "risk", "expected"),
    [(0.0001, {}, 100), (0.02, {}, 8), (0.1, {}, 0), (0, {"is_last": True}, 0), (0, {"is_repeated": True}, 0)],
)
def test_only_quick_jobs_that_a_crash_cannot_harm_are_locked_ahead(seconds, risk, expected):
    ahead = LockAhead([Lock(Job("", "", {}, 1), "", 30, **risk)])
    for _ in range(50):
        ahead.note(seconds, DONE)
    assert ahead.count(free=4) == expected


def test_a_slow_handler_returns_what_was_locked_ahead(cluster, bus, topic):
    released = threading.Event()
    deliveries = []

    @bus.queue("q").on(topic=topic)
    def handle(meta: Meta):
        deliveries.append(meta.deliveries)
        if len(deliveries) == 15:
            released.wait(WAIT)

    bus.publish_many(range(40), topic=topic)
    with bus.running(concurrency=1):
        until("one lock", lambda: len(deliveries) == 15 and cluster.figure(topic, "locked") == [1])
        released.set()
        cluster.wait_settled(topic)
    assert deliveries == [1] * 40


def test_topics_take_turns(cluster, bus, topic):
    queue = bus.queue("q")
    seen = []

    def handle(meta: Meta):
        until("both queues", lambda: bus.is_healthy)
        time.sleep(0.06)
        seen.append(meta.topic)

    topics = {f"{topic}.a", f"{topic}.b"}
    for name in topics:
        queue.on(topic=name)(handle)
        bus.publish_many(range(500), topic=name)

    with bus.running(concurrency=1):
        until("both topics", lambda: set(seen) == topics)
        pytest.raises(RuntimeError, queue.on(topic="late"), handle)
    assert len(seen) < 500


@pytest.mark.parametrize("cause", ["cancellation", "end-of-the-loop", "thread"])
def test_stops_use_no_delivery(cluster, bus, topic, cause):
    deliveries = []

    def blocking(meta: Meta):
        deliveries.append(meta.deliveries)
        threading.Event().wait()  # If it returned, its late ack would be sent during another test.

    async def waiting(meta: Meta):
        deliveries.append(meta.deliveries)
        await asyncio.Event().wait()

    async def deploy():
        before = len(deliveries)
        running = asyncio.create_task(bus.aio.run(concurrency=1, grace=0.01))
        await eventually("the handler", lambda: len(deliveries) > before)
        if cause != "end-of-the-loop":
            running.cancel()
            await asyncio.wait([running])

    bus.queue("q", lock=3, max_deliveries=1).on(topic=topic)(blocking if cause == "thread" else waiting)
    bus.publish(0, topic=topic)
    for _ in range(2):
        asyncio.run(deploy())
    assert deliveries == [1, 1]


@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT"])
def test_a_signal_waits_for_handlers_and_defers_a_thread_for_the_lock_time(cluster, bus, topic, name):
    bus.publish_many([0.5, 3600], topic=topic)
    service = script(cluster, topic, "os.write(1, b'started\\n'); time.sleep(value)", "lock=600", "grace=1")
    until("both handlers", lambda: len(service.lines()) == 2)

    service.child.send_signal(signal.Signals[name])
    if name == "SIGTERM":  # As the program `timeout` does.
        time.sleep(0.2)
        service.child.terminate()
    service.finish()
    assert cluster.figure(topic, "unsettled") == cluster.figure(topic, "retrying") == [1]


@pytest.mark.parametrize("cause", ["purge", "outage"])
def test_a_lost_lock_cancels_a_coroutine(cluster, bus, topic, monkeypatch, cause):
    started = threading.Event()
    cancelled = threading.Event()

    @bus.queue("q", lock=1).on(topic=topic)
    async def hang(_: int):
        started.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        cancelled.set()

    bus.publish(0, topic=topic)
    with bus.running(concurrency=1, grace=0), monkeypatch.context() as patch:
        assert started.wait(WAIT)
        if cause == "purge":
            cluster.quipu("queue", "purge", "q", f"--topic={topic}", "--yes")
        else:
            patch.setenv("QUIPU_URL", NOWHERE)
        assert cancelled.wait(WAIT)


def test_a_thread_that_has_lost_its_lock_does_not_meet_its_next_delivery(cluster, bus, topic, monkeypatch, caplog):
    released = threading.Event()
    runs = []

    @bus.queue("q", lock=1, first_pause=0.01).on(topic=topic)
    def hang(meta: Meta):
        runs.append(meta.deliveries)
        released.wait(WAIT)

    async def renew_nothing(*_):
        raise QuipuError({"title": "DEADLINE", "status": 504, "detail": "the commit is slow"})

    monkeypatch.setattr("quipu._queues.deliveries.Deliveries.renew", renew_nothing)
    bus.publish(0, topic=topic)
    with bus.running():
        until("the deferral", lambda: "has not ended" in caplog.text)
        assert runs == [1]
        released.set()


def test_a_record_that_killed_two_processes_runs_alone(cluster, bus, topic):
    bus.publish("poison", topic=topic)
    for _ in range(2):
        assert script(cluster, topic, "os.kill(os.getpid(), 9)", "lock=1, first_pause=0.01").child.wait(WAIT) == -9

    queue = bus.queue("q")
    steps = []

    @queue.on(topic=topic)
    @queue.on(topic=f"{topic}.busy")
    def handle(name: str):
        steps.append(f"start {name}")
        time.sleep(0.3)
        steps.append(f"end {name}")

    bus.publish_many(["other"] * 500, topic=f"{topic}.busy")
    with bus.running(concurrency=3):
        cluster.wait_settled(topic)

    position = steps.index("start poison")
    assert steps[position + 1] == "end poison"
    assert steps[:position].count("start other") == steps[:position].count("end other")


def test_a_deleted_queue_is_logged_and_ends_only_a_script(cluster, bus, topic, caplog):
    seen = []

    @bus.queue("kept").on(topic=topic)
    @bus.queue("deleted").on(topic=topic)
    def handle(number: int):
        seen.append(number)

    with bus.running():
        until("health", lambda: bus.is_healthy)
        cluster.quipu("queue", "delete", "deleted", f"--topic={topic}", "--yes")
        until("the failure", lambda: not bus.is_healthy)
        assert any(it.levelname == "ERROR" and "queue deleted of" in it.message for it in caplog.records)

        bus.publish(1, topic=topic)
        until("the other queue", lambda: seen == [1])

    assert pytest.raises(QuipuError, bus.run).value.code == "QUEUE_DELETED"


def test_a_lifespan_starts_and_ends_during_an_outage(cluster, bus, topic, monkeypatch):
    seen = []

    @bus.queue("q").on(topic=topic)
    async def handle(number: int):
        seen.append(number)

    async def application(outage):
        async with bus.lifespan(None):
            assert not bus.is_healthy
            outage.undo()
            await eventually("the recovery", lambda: seen and bus.is_healthy)
            await asyncio.to_thread(cluster.wait_settled, topic)
            outage.setenv("QUIPU_URL", NOWHERE)
            await eventually("the next outage", lambda: not bus.is_healthy)

    bus.publish(1, topic=topic)
    monkeypatch.setattr("quipu._workers.running.DECLARE_WAIT", 0.3)
    monkeypatch.setattr("quipu._workers.worker.POLL_WAIT", 0.3)
    with monkeypatch.context() as outage:
        outage.setenv("QUIPU_URL", NOWHERE)
        asyncio.run(application(outage))


@pytest.mark.parametrize("name", ["SIGKILL", "SIGSTOP"])
def test_a_worker_continues_without_its_node(cluster, topic, name):
    publisher = Bus("test", url=f"https://{cluster.listeners[2]['http']}")
    cluster.quipu("topic", "create", topic, "--partitions=6")
    publisher.publish_many([Message(it, key=str(it)) for it in range(100)], topic=topic)
    service = script(cluster, topic, "os.write(1, b'%d\\n' % value); time.sleep(0.1)", "lock=3")
    until("the first event", service.lines)

    cluster.nodes[1].child.send_signal(signal.Signals[name])
    try:
        publisher.publish(100, topic=topic, timeout=WAIT)
        until("all events", lambda: set(map(int, service.lines())) == set(range(101)))
    finally:
        cluster.nodes[1].kill()
        cluster.start_node(1)
        cluster.wait_healthy()
    cluster.wait_settled(topic)
