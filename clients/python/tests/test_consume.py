import asyncio
import signal
import threading
import time
from functools import partial
from itertools import islice

import pytest
from node import WAIT, until
from quipu import Defer, EventConsumer, QuipuError, Reject, get_dlq_handler, publish, stream
from quipu._event import Lock
from quipu._http import nodes, route


def consume(cluster, topics, handler, event_type="*", **options):
    """Runs a consumer until its queues are empty."""

    async def main():
        consumer = EventConsumer("tests", topics, first_pause=0.01, **options)
        consumer.register_handler(event_type, handler)
        running = asyncio.create_task(consumer.start())
        try:
            for topic in topics:
                await asyncio.to_thread(cluster.wait_settled, topic)
        finally:
            await consumer.stop()
            await running

    asyncio.run(main())


def test_the_result_of_a_handler_decides_the_verdict(cluster, topic):
    class Handler:
        async def __call__(self, seen, event):
            seen.append(f"{event.payload}{event.deliveries}")
            if event.payload == "fail" or seen[-1] == "retry1":
                raise OSError("no ink")
            if event.payload == "reject":
                raise Reject("invalid")
            if seen == ["defer1"]:
                raise Defer(-1)
            if seen[-1] == "hang1":
                await asyncio.Event().wait()

    for name in ("defer", "retry", "fail", "reject", "hang"):
        publish(topic, name, event_type="Job", key=1)
    publish(topic, "skipped", event_type="Other", key=1)
    publish(topic, "untyped", key=1)
    consume(cluster, [topic], partial(Handler(), seen := []), "Job", order="key", max_deliveries=2, handler_timeout=2)
    assert " ".join(seen) == "defer1 defer1 retry1 retry2 fail1 fail2 reject1 hang1 hang2"
    expected = [('"fail"', "OSError", "2"), ('"reject"', "Reject", "1"), ('"untyped"', "Reject", "1")]
    assert cluster.dead_letters(topic, "error-type", "attempts") == expected
    # A queue does not know when an earlier attempt failed.
    assert [it[1] is None for it in cluster.dead_letters(topic, "first-failed-at")] == [True, False, False]


def test_a_consumer_declares_only_what_it_was_given_and_no_deleted_queue(cluster, topic, caplog):
    publish(topic, "old")
    seen = []
    consume(cluster, [topic], seen.append, start="latest")
    assert (seen, cluster.figure(topic, "settings")[0]["order"]) == ([], "none")

    publish(topic, "new")
    consume(cluster, [topic], seen.append, start="earliest", lock=5)
    assert [it.payload for it in seen] == ["new"]
    assert f"quipu queue set tests --topic {topic} --lock 5s" in caplog.text

    cluster.quipu("queue", "delete", "tests", f"--topic={topic}", "--yes")
    consumer = EventConsumer("tests", [topic])
    consumer.register_handler("*", seen.append)
    with pytest.raises(QuipuError) as raised:
        asyncio.run(asyncio.wait_for(consumer.start(), WAIT))
    assert raised.value.code == "QUEUE_DELETED"


def test_a_pause_beyond_the_limit_is_shortened(cluster, topic):
    cluster.quipu("topic", "create", topic, "--config=delay-max=1d")
    publish(topic, {})
    queue = route(topic, "queues", "tests")
    nodes().send("PUT", queue)
    (delivery,) = nodes().send("POST", f"{queue}/receive", json={"wait": "10s"})["records"]
    Lock(nodes(), queue, delivery).settle("defer", pause="2d")
    assert cluster.figure(topic, "retrying") == [1]


def test_records_that_are_not_json_reach_the_handler(cluster, topic):
    for value in (b"text", b"\xff", b"\0\0\0\x09\x09\xff"):
        nodes().send("POST", route(topic, "events"), params={"create": "true", "key": "a"}, content=value)
    seen = []
    consume(cluster, [topic], lambda event: seen.append(event.payload), order="key", max_deliveries=1)
    assert seen == ["text", b"\xff"]
    assert cluster.dead_letters(topic, "error-type") == [({"hex": "0000000909ff"}, "UndecodableError")]


def test_a_record_stays_if_its_dead_letter_is_denied(cluster, topic):
    publish(topic, {})
    program = (
        f"from quipu import *; subscribe({topic!r}, int, queue='q', max_deliveries=1, dead_letters='x.dlq'); run()"
    )
    service = cluster.python("-c", program, QUIPU_TOKEN=cluster.token("reader", f"subscribe:{topic}", "join:q"))
    until("the errors of settle and receive", lambda: service.read("err").count("DENIED") >= 2)
    until("the state", lambda: cluster.figure(topic, "state") == ["stuck"])
    service.stop()
    assert cluster.figure(topic, "unsettled") == [1]


def test_a_handler_that_blocks_the_loop_keeps_its_lock_and_is_the_cause_of_its_events(cluster, topic):
    async def handler(event):
        time.sleep(7)
        publish(f"{topic}.out", event.deliveries)

    cause = publish(topic, {}, correlation_id="C-1").event_id
    consume(cluster, [topic], handler, lock=4)
    reply = next(stream(f"{topic}.out"))
    assert (len(cluster.events(reply.topic)), reply.correlation_id, reply.causation_id) == (1, "C-1", cause)


def test_topics_take_turns_and_only_a_free_handler_gets_a_lock(cluster, topic):
    topics, seen, locked = [f"{topic}.a", f"{topic}.b"], [], set()

    def handler(event):
        until("both queues", lambda: all(cluster.figure(it, "locked") for it in topics))
        seen.append(event.topic)
        locked.add(sum(cluster.figure(it, "locked")[0] for it in topics))

    for it in topics * 10:
        publish(it, {})
    consume(cluster, topics, handler, concurrency=1)
    assert (len(seen), set(seen[:10]), locked) == (20, set(topics), {1})


def test_a_record_that_killed_two_processes_keeps_its_lock_until_it_runs_alone(cluster, topic):
    publish(topic, "slow")
    publish(topic, "poison")
    queue, seen = route(topic, "queues", "tests"), []
    nodes().send("PUT", queue, json={"lock": "1h", "order": "key"})
    (slow,) = nodes().send("POST", f"{queue}/receive", json={"wait": "10s"})["records"]
    cluster.quipu("queue", "set", "tests", f"--topic={topic}", "--lock=4s")
    program = f"import os, quipu; quipu.subscribe({topic!r}, lambda _: os.kill(os.getpid(), 9)); quipu.run()"
    for _ in range(2):
        assert cluster.python("-c", program, QUIPU_SERVICE="tests").child.wait(WAIT) == -9
    nodes().send("POST", f"{queue}/settle", json=[{"receipt": slow["receipt"], "verdict": "defer"}])

    def handler(event):
        if event.payload == "slow":
            time.sleep(11)
        seen.append((event.payload, event.deliveries, cluster.figure(topic, "locked")))

    consume(cluster, [topic], handler)
    assert seen == [("slow", 1, [2]), ("poison", 3, [1])]


@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT"])
def test_a_stop_waits_for_handlers_and_defers_those_that_hang(cluster, topic, name):
    publish(topic, 2)
    publish(topic, 3600)
    handler = "lambda it: (print(), time.sleep(it.payload))"
    program = "import signal, time, quipu; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    program += f"quipu.subscribe({topic!r}, {handler}, queue='q'); quipu.run(concurrency=2, stop_timeout=4)"
    service = cluster.python("-c", program)
    until("both handlers", lambda: len(service.lines()) == 2)
    service.child.send_signal(signal.Signals[name])
    time.sleep(0.2)
    if name == "SIGTERM":
        service.child.terminate()
    service.finish()
    assert cluster.figure(topic, "unsettled") + cluster.figure(topic, "locked") == [1, 0]


@pytest.mark.parametrize("cause", ["stop", "cancellation", "end-of-the-loop", "stop-of-a-thread"])
def test_stops_use_no_delivery(cluster, topic, cause):
    deliveries, released = [], threading.Event()
    is_thread = cause == "stop-of-a-thread"

    def blocking(event):
        deliveries.append(event.deliveries)
        released.wait()

    async def waiting(event):
        deliveries.append(event.deliveries)
        await asyncio.Event().wait()

    async def deploy():
        consumer = EventConsumer("tests", [topic], concurrency=1, stop_timeout=0.1, lock=3, max_deliveries=1)
        consumer.register_handler("*", blocking if is_thread else waiting)
        before, running = len(deliveries), asyncio.create_task(consumer.start())
        await asyncio.to_thread(until, "the handler", lambda: len(deliveries) > before)
        if cause == "cancellation":
            running.cancel()
            await asyncio.wait([running])
        elif cause != "end-of-the-loop":
            await consumer.stop()

    publish(topic, {})
    # The event of a thread waits for the lock time after each stop.
    stops = 2 if is_thread else 10
    for _ in range(stops):
        asyncio.run(deploy())
    released.set()
    assert deliveries == [1] * stops


def test_an_exit_in_a_coroutine_waits_for_the_other_handlers(cluster, topic):
    cluster.quipu("topic", "create", topic)
    cluster.quipu("queue", "create", "q", f"--topic={topic}", "--order=key", "--max-deliveries=1")
    publish(topic, "defer", after=-1)
    program = f"""import asyncio, sys, quipu
exited = asyncio.Event()
@quipu.subscribe({topic!r}, queue='q', max_deliveries=1)
async def handler(event):
    if event.payload == 'exit':
        exited.set()
        sys.exit(3)
    quipu.publish(event.topic, 'exit')
    await exited.wait()
    await asyncio.sleep(0.2)
    raise quipu.Defer('1e9')
quipu.run(concurrency=2, stop_timeout=float('inf'))"""
    assert cluster.python("-c", program).child.wait(WAIT) == 3
    assert cluster.figure(topic, "unsettled") + cluster.figure(topic, "retrying") == [1, 1]


def test_a_batch_survives_sigterm_and_a_dead_letter_its_large_metadata(cluster, topic):
    program = f"""import asyncio, os, quipu
async def main():
    async with quipu.BatchEventPublisher(topic={topic!r}) as publisher:
        await publisher.add_event('A', None, 1)
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), 15)
        await asyncio.sleep(600)
asyncio.run(main())"""
    assert cluster.python("-c", program).child.wait(WAIT) == 143
    consume(cluster, [topic], lambda it: get_dlq_handler().send_to_dlq(it, "the cause", metadata={"a": "x" * 9000}))
    (letter,) = cluster.events(f"{topic}.dlq")
    assert "the cause" in str(letter) and "metadata_error" in str(letter)


@pytest.mark.parametrize("name", ["SIGKILL", "SIGSTOP"])
def test_all_clients_continue_without_their_node(cluster, topic, name):
    cluster.quipu("topic", "create", topic, "--partitions=6")
    program = f"from quipu import *; subscribe({topic!r}, lambda it: print(it.payload), queue='q', lock=3); run()"
    service, events, nodes().current = cluster.python("-c", program), stream(topic), 0
    publish(topic, 0)
    assert next(events).payload == 0
    until("the first event", service.lines)
    cluster.nodes[1].child.send_signal(signal.Signals[name])
    try:
        for number in range(1, 20):
            publish(topic, number, key=number, retry_for=WAIT)
        until("all events", lambda: set(map(int, service.lines())) == set(range(20)))
        stored = sorted(int(it["value"]) for it in cluster.events(topic))[1:]
        assert sorted(it.payload for it in islice(events, len(stored))) == stored
    finally:
        cluster.nodes[1].kill()
        cluster.start_node(1)
        cluster.wait_healthy()
