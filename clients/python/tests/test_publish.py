import asyncio
import multiprocessing
import ssl
from datetime import date, timedelta
from enum import Enum
from itertools import islice
from uuid import UUID

import httpx
import pytest
from quipu import BatchError, BatchEventPublisher, EventConsumer, QuipuError, publish, publish_event, stream
from quipu._http import Nodes, nodes, route

EventType = Enum("EventType", {"PAID": "Fee paid, 100%"})


def test_events_keep_their_attributes_across_event_loops_and_forks(topic):
    payload = {"day": date(2026, 1, 2), "id": UUID(int=0), "text": "a\u2028b"}

    def send():
        return asyncio.run(publish_event(EventType.PAID, "süd", payload, topic=topic, source_user_id=7))

    def child():
        assert nodes() is not parent
        send()

    first, parent, forked = send(), nodes(), multiprocessing.get_context("fork").Process(target=child)
    forked.start()
    forked.join()
    assert forked.exitcode == 0
    last, events = send(), list(islice(stream(topic), 3))
    assert [it.event_id for it in events[::2]] == [first, last]
    for it in events:
        assert (it.event_type, it.tenant_id, it.key, it.source_user_id) == ("Fee paid, 100%", "süd", "süd", "7")
        assert it.payload == {"day": "2026-01-02", "id": str(UUID(int=0)), "text": "a\u2028b"}


def test_a_retry_after_a_lost_response_keeps_the_id(topic, lose_response):
    lose_response()
    event_id = publish(topic, {}).event_id
    assert [it.event_id for it in islice(stream(topic), 2)] == [event_id] * 2


def test_a_failed_wait_neither_raises_nor_stores_the_event_again(cluster, topic, monkeypatch):
    def fail(request):
        if request.method == "GET":
            raise failures.pop() if failures else httpx.ReadError("lost")

    cluster.quipu("topic", "create", topic)
    nodes().send("PUT", route(topic, "queues", "idle"))
    failures = [QuipuError({"status": 403, "detail": "denied"}), httpx.ReadError("lost")]
    monkeypatch.setitem(nodes().client.event_hooks, "request", [fail])
    assert publish(topic, {}, handled_by="idle", wait=timedelta(minutes=2)).handling == "unknown"
    assert publish(topic, {}, handled_by="idle", wait=0.3).handling == "pending"
    assert len(cluster.events(topic)) == 2


def test_permanent_errors_are_raised_without_a_retry(cluster, topic, monkeypatch, caplog):
    publish(topic, {})
    caplog.clear()
    consumer = EventConsumer("denied", [topic])
    consumer.register_handler("*", print)
    for variable, value, message in [
        ("QUIPU_TOKEN", cluster.token("limited", "describe:*"), "DENIED"),
        ("QUIPU_TOKEN", "wrong", "UNAUTHENTICATED"),
        ("QUIPU_TLS_CA", "", "CERTIFICATE_VERIFY_FAILED.*: QUIPU_TLS_CA must be"),
    ]:
        monkeypatch.setenv(variable, value)
        for call in (lambda: publish(topic, {}), lambda: next(stream(topic)), lambda: asyncio.run(consumer.start())):
            pytest.raises(QuipuError, call).match(message)
    assert "retrying" not in caplog.text


def test_a_node_with_an_untrusted_certificate_is_skipped():
    def respond(request):
        if request.url.port not in untrusted:
            return httpx.Response(200, json=request.url.port)
        failure = httpx.ConnectError("untrusted")
        failure.__context__ = ssl.SSLCertVerificationError()
        raise failure

    untrusted, pair = {1}, Nodes("127.0.0.1:1,127.0.0.1:2", None)
    pair.client = httpx.Client(transport=httpx.MockTransport(respond))
    assert pair.send("GET", "/") == 2
    untrusted.add(2)
    assert not pytest.raises(QuipuError, pair.send, "GET", "/").value.is_transient


def test_after_a_timeout_only_the_other_nodes_get_time_for_a_slow_commit():
    def respond(request):
        waits.append(request.extensions["timeout"]["read"])
        if request.url.port == 1:
            raise httpx.ReadTimeout("silent")
        return httpx.Response(503)

    waits, pair = [], Nodes("127.0.0.1:1,127.0.0.1:2", None)
    pair.client = httpx.Client(transport=httpx.MockTransport(respond))
    for _ in range(3):
        pytest.raises(QuipuError, pair.send, "POST", "/")
    assert waits == [12, 27, 12]


def test_a_quick_retry_ends_the_longer_waits():
    def respond(request):
        waits.append(request.extensions["timeout"]["read"])
        if request.url.port == 1:
            raise httpx.ReadTimeout("silent")
        return httpx.Response(204)

    waits, pair = [], Nodes("127.0.0.1:1,127.0.0.1:2", None)
    pair.client = httpx.Client(transport=httpx.MockTransport(respond))
    pytest.raises(QuipuError, pair.send, "POST", "/")
    for method in ("GET", "POST", "POST"):
        pair.send(method, "/")
    assert waits == [12, 27, 27, 12]


def test_only_remote_nodes_are_reached_through_a_proxy(monkeypatch):
    # httpx rejects this scheme when it reads the variable.
    monkeypatch.setenv("http_proxy", "unknown://proxy")
    monkeypatch.setenv("no_proxy", "")
    Nodes("127.0.0.1:8080,localhost:8080,[::1]:8080", None)
    pytest.raises(ValueError, Nodes, "quipu-1:8080", None).match("proxy")


def test_each_event_of_a_batch_is_stored_or_reported(cluster, topic, caplog):
    async def main():
        publisher = BatchEventPublisher(batch_size=5000, flush_interval=0.01, topic=topic)
        payloads = ["x" * (5 << 20), "x" * (2 << 20), *range(1100)]
        ids = [await publisher.add_event("Paid", "north", it) for it in payloads]
        ids.insert(2, await publisher.add_event("Paid", "north", 0, topic="not a name"))
        await publisher.start_auto_flush()
        while "INVALID_TOPIC_NAME" not in caplog.text:
            await asyncio.sleep(0.05)
        with pytest.raises(BatchError) as raised:
            await publisher.stop()
        assert [it["event_id"] for it, _ in raised.value.failed] == ids[:3]
        assert [it["envelope"]["id"] for it in cluster.events(topic)] == ids[3:]
        assert await BatchEventPublisher().add_event(**raised.value.failed[2][0]) == ids[2]
        assert "1 event(s) were never sent" in caplog.text

    asyncio.run(asyncio.wait_for(main(), 120))
