"""Publishing to a cluster."""

import asyncio
import pickle
import random
import threading
from dataclasses import dataclass
from datetime import date
from uuid import UUID

import pytest

import quipu
from quipu import Bus, Message, PublishError, QuipuError
from quipu._calls.http import Node
from quipu._calls.nodes import route
from quipu._errors import unreachable
from quipu._events.event import read_meta, read_value
from quipu._events.ids import Cause, handled, reply_id
from quipu._time import Deadline


@quipu.event(key="permit", version=2)
@dataclass
class FeePaid:
    permit: UUID
    day: date


FEE = FeePaid(UUID(int=7), date(2026, 1, 2))


@pytest.fixture
def stored(api, topic):
    def read(after=None):
        page = api("GET", route(topic, "records"), params={"exact": True, "limit": 1000, "after": after})
        return page["records"] + read(page["after"]) if page["records"] else []

    return read


@pytest.fixture
def store(api, topic):
    api("PUT", route(topic, "queues", "idle"), params={"create": True, "store": True})
    return topic


@pytest.fixture
def requests(monkeypatch):
    """The requests of all attempts."""
    send = Node.send
    seen = []

    async def note(node, request, wire):
        seen.append(request)
        return await send(node, request, wire)

    monkeypatch.setattr(Node, "send", note)
    return seen


@pytest.mark.quick
def test_any_bytes_and_json_values_return_unchanged(bus, topic):
    blobs = [b"", b"null", b' {\n\t"a": 1.0 } ', b'{"hex":"ff"}', b"\0\0\0\0\7{}", bytes(range(256)), bytes(800_000)]
    blobs += [random.Random(size).randbytes(size) for size in range(50)]
    cloud_event = {"specversion": "1.0", "id": "1", "type": "Other", "source": "a", "data": 1}
    values = [*blobs, None, "", "1", "a\u2028b", 2**70, {"hex": "ff"}, cloud_event]

    bus.publish_many(values, topic=topic)
    assert [it for page in bus.read(topic=topic) for it in page.events] == values


def test_envelopes_are_those_of_the_rust_sdk(cluster, bus, topic, stored):
    """The command `quipu` reads and writes envelopes with the SDK's code."""
    published = bus.publish(FEE, topic=topic, tenant="süd", user=7, headers={"raw": "\udcff"})
    (printed,) = cluster.events(topic)
    assert printed["envelope"] == {
        "id": published.id,
        "type": "FeePaid",
        "version": 2,
        "source": "test",
        "time": printed["timestamp"],
        "content_type": "application/json",
        "schema": None,
        "correlation_id": published.id,
        "causation_id": None,
        "tenant": "süd",
        "user": "7",
    }

    cluster.quipu("pub", topic, stored()[0]["value"], "--type=FeePaid", f"--key={FEE.permit}")
    assert [read_value(it, FeePaid) for it in stored()] == [FEE, FEE]
    ours, theirs = map(read_meta, stored())
    assert (ours.type, ours.key, UUID(ours.id).version) == (theirs.type, theirs.key, UUID(theirs.id).version)
    assert theirs.headers.keys() <= ours.headers.keys()
    assert ours.headers["raw"] == "\udcff"


def test_a_retry_keeps_the_id(cluster, bus, topic, lose_response):
    lose_response()
    published = bus.publish(FEE, topic=topic)
    assert [it["envelope"]["id"] for it in cluster.events(topic)] == [published.id] * 2


def test_a_retry_stores_nothing_twice_in_a_store(cluster, bus, store, lose_response):
    lose_response()
    results = bus.publish_many([FEE, FEE, {}], topic=store)
    assert all(it.is_duplicate for it in results)
    assert len(cluster.events(store)) == 3


def test_a_missing_topic_is_created_as_a_store_if_the_bus_names_it(bus, topic):
    store = bus.store(topic)
    bus.publish(FEE, topic=topic)
    assert store.append(FEE.permit, [FEE], expected=1).revision == 2


def test_a_handler_derives_ids_and_reuses_none_of_a_partly_stored_list(bus, topic):
    token = handled.set(Cause.of("mail", quipu.Meta(id="E-1", topic="orders", type="Placed")))
    try:
        partial = pytest.raises(PublishError, bus.publish_many, [1, Message(2, topic="not a name")], topic=topic)
        ids = [partial.value.results[0].id, bus.publish(3, topic=topic).id]
    finally:
        handled.reset(token)
    assert ids == [reply_id(it, ["mail", "orders", "", "Placed", "", "E-1", topic, "", ""]) for it in (0, 1)]


def test_each_event_of_a_long_list_is_stored_in_order_or_reported(cluster, bus, topic):
    bad = ["x" * (5 << 20), "x" * (2 << 20), Message(0, topic="not a name")]
    good = [[it] for it in range(2100)] + [["x" * 900_000]] * 5

    error = pytest.raises(PublishError, bus.publish_many, iter(bad + good), topic=topic, timeout=120).value
    assert [it.status for it in error.results[:3]] == [413, 413, 400]
    assert [it.offset for it in error.results[3:]] == list(range(len(good)))
    assert [it["value"] for it in cluster.events(topic)] == good
    assert len({it.id for it in pickle.loads(pickle.dumps(error)).failed}) == 3
    assert bus.publish_many([]) == []


def test_concurrent_calls_share_requests_and_keep_their_own_results(cluster, bus, topic, requests):
    values = [[it] for it in range(2000)]
    too_large = "x" * (2 << 20)

    async def publish_all():
        calls = [bus.aio.publish(it, topic=topic, timeout=120) for it in [*values[:500], too_large, *values[500:]]]
        return await asyncio.gather(*calls, return_exceptions=True)

    results = asyncio.run(publish_all())
    assert results.pop(500).status == 413
    by_offset = {it["offset"]: it["value"] for it in cluster.events(topic)}
    assert [by_offset[it.offset] for it in results] == values
    assert len(requests) < len(values) / 2


def test_handled_by_waits_for_the_queue(bus, api, topic):
    queue = route(topic, "queues", "mail")
    api("PUT", queue, params={"create": True})

    def settle(verdict):
        (record,) = api("POST", f"{queue}/receive", json={"wait": "30s"}, wait=30)["records"]
        api("POST", f"{queue}/settle", json=[{"receipt": record["receipt"], "verdict": verdict}])

    pytest.raises(QuipuError, bus.publish, {}, topic=topic, handled_by="misspelt").match("UNKNOWN_QUEUE")
    for offset, (verdict, handling) in enumerate([("ack", "handled"), ("reject", "not_handled")]):
        worker = threading.Thread(target=settle, args=[verdict])
        worker.start()
        published = bus.publish({}, topic=topic, handled_by="mail")
        worker.join()
        assert (published.offset, published.handling) == (offset, handling)


def test_a_failed_wait_neither_raises_nor_stores_the_event_again(cluster, bus, api, topic, monkeypatch):
    api("PUT", route(topic, "queues", "idle"), params={"create": True})
    failures = [QuipuError({"status": 403, "detail": "denied"}), unreachable("lost", is_sent=True)]
    send = Node.send

    async def fail_to_wait(node, request, wire):
        if request.method == "GET" and failures:
            raise failures.pop()
        return await send(node, request, wire)

    monkeypatch.setattr(Node, "send", fail_to_wait)
    published = bus.publish({}, topic=topic, handled_by="idle")
    assert published.handling == "unknown"
    assert len(cluster.events(topic)) == 1
    # Only the wait gets the short deadline, because a flush can take longer.
    assert asyncio.run(bus.aio._publisher.wait_handled(published, "idle", Deadline(0.5))) == "pending"


def test_permanent_errors_are_raised_without_a_retry(cluster, bus, topic, monkeypatch, caplog):
    bus.publish({}, topic=topic)
    caplog.clear()
    for variable, value, message in [
        ("QUIPU_TOKEN", cluster.token("no-publisher", "describe:*"), "DENIED"),
        ("QUIPU_TOKEN", "wrong", "UNAUTHENTICATED"),
        ("QUIPU_TLS_CA", "", "CERTIFICATE_VERIFY_FAILED.*: QUIPU_TLS_CA must be"),
    ]:
        monkeypatch.setenv(variable, value)
        pytest.raises(QuipuError, bus.publish, {}, topic=topic).match(message)
    assert "retrying" not in caplog.text


@pytest.mark.parametrize("empty", ["", " , "])
def test_an_empty_address_is_not_taken_for_the_local_node(empty, monkeypatch):
    pytest.raises(ValueError, Bus("empty", url=empty).publish, {}, topic="fees").match("url is empty")
    monkeypatch.setenv("QUIPU_URL", empty)
    pytest.raises(ValueError, Bus("empty").publish, {}, topic="fees").match("QUIPU_URL")


FORKS = """
import asyncio, atexit, gc, os, sys, quipu
bus = quipu.Bus("forks")
atexit.register(bus.publish, ["exit"], topic=sys.argv[1])
bus.publish(["before"], topic=sys.argv[1])
if os.fork() == 0:
    asyncio.run(bus.aio.publish(["child"], topic=sys.argv[1]))
    gc.collect()
    sys.exit()
assert os.wait()[1] == 0
bus.publish(["after"], topic=sys.argv[1])
"""


def test_a_fork_and_the_exit_are_silent_and_break_no_connection(cluster, bus, topic):
    bus.publish(["first"], topic=topic)
    # Python warns of every fork in a process that has a thread.
    program = cluster.python(
        "-Walways::ResourceWarning", "-Wignore:This process:DeprecationWarning", "-c", FORKS, topic
    )
    program.finish()
    assert program.read("err") == ""
    assert [it["value"][0] for it in cluster.events(topic)] == ["first", "before", "child", "exit", "after", "exit"]
