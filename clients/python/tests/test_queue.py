"""What a queue does with each event."""

import asyncio
import threading
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest
from node import WAIT, until

from quipu import Bus, CircuitBreakerOpenError, Defer, Message, Meta, Reject, Retry, event
from quipu._calls.nodes import route


@event(topic="parcels")
@dataclass
class Packed:
    grams: int


@event(topic="parcels")
@dataclass
class Shipped:
    grams: int


def drain(cluster, bus, *topics, **options):
    with bus.running(**options):
        for topic in topics:
            cluster.wait_settled(topic)


@pytest.mark.parametrize("form", [pytest.param("thread", marks=pytest.mark.quick), "coroutine", "wrapped"])
def test_the_result_of_a_handler_decides_the_verdict(cluster, bus, topic, form):
    seen = []
    errors = {
        "defer": [Defer(0)],
        "breaker": [CircuitBreakerOpenError(0)],
        "retry": [Retry(pause=0)],
        "exit": [SystemExit(3)],
        "cancelled": [asyncio.CancelledError()],
        "fail": [OSError("no ink"), OSError("no ink")],
        "reject": [Reject("invalid", metadata={"field": "name"})],
    }

    def thread(name: str, meta: Meta):
        seen.append(f"{name}{meta.deliveries}")
        if errors[name]:
            raise errors[name].pop()

    class Coroutine:
        async def __call__(self, function, name: "str", meta: "Meta"):
            function(name, meta)

    def wrapped(name: str, meta: Meta):
        return Coroutine()(thread, name, meta)

    handler = {"thread": thread, "coroutine": partial(Coroutine(), thread), "wrapped": wrapped}[form]
    bus.queue("q", order="key", max_deliveries=2, first_pause=0.01).on(topic=topic)(handler)
    bus.publish_many([Message(it, key="a") for it in [*errors, 7]], topic=topic)
    drain(cluster, bus, topic)

    assert seen[:4] == ["defer1", "defer1", "breaker1", "breaker1"]
    assert " ".join(seen[4:]) == "retry1 retry2 exit1 exit2 cancelled1 cancelled2 fail1 fail2 reject1"
    assert cluster.dead_letters(topic, "error-type", "attempts", "meta-field") == [
        ('"fail"', "OSError", "2", None),
        ('"reject"', "Reject", "1", "name"),
        ("7", "DecodeError", "1", None),
    ]


def test_annotations_select_the_events_and_a_returned_event_is_published(cluster, bus, topic):
    queue = bus.queue("q", order="key")
    seen = []

    @event(topic=f"{topic}.out")
    @dataclass
    class Billed:
        cents: int

    @queue.on(topic=topic)
    def bill(parcel: Packed | Shipped):
        seen.append(parcel)
        return Billed(parcel.grams)

    @queue.on(topic=topic)
    async def other(body: bytes):
        seen.append(body)
        return [Billed(3), Billed(4)]

    causes = [bus.publish(it, topic=topic, key="a").id for it in (Packed(1), Shipped(2), b" \xff")]
    drain(cluster, bus, topic)
    assert seen == [Packed(1), Shipped(2), b" \xff"]

    replies = {it["value"]["cents"]: it["envelope"]["causation_id"] for it in cluster.events(f"{topic}.out")}
    assert replies == {1: causes[0], 2: causes[1], 3: causes[2], 4: causes[2]}


@pytest.mark.parametrize(
    ("setting", "letters"),
    [
        (None, {"declared": "1", "newer": "2", "untyped": "1"}),
        ("skip", {}),
        ("retry", dict.fromkeys(["foreign", "declared", "newer", "untyped"], "2")),
        ("reject", dict.fromkeys(["foreign", "declared", "newer", "untyped"], "1")),
    ],
    ids=["default", "skip", "retry", "reject"],
)
def test_a_type_without_a_handler_leaves_a_trace(cluster, bus, topic, api, caplog, setting, letters):
    @bus.queue("q", max_deliveries=2, first_pause=0.01, unknown_types=setting).on(topic=topic, type="OldTask")
    def old(_: Any): ...

    caplog.set_level("INFO", "quipu")
    cluster.quipu("topic", "create", f"{topic}.dlq")
    bus.publish_many([Message(b"foreign", type="Foreign", source="other")] * 2, topic=topic)
    bus.publish(b"declared", topic=topic, type="Packed")
    bus.publish(b"newer", topic=topic, type="TaskOfTheNextRelease")
    api("POST", route(topic, "events"), content=b"untyped")
    drain(cluster, bus, topic)

    assert dict(cluster.dead_letters(topic, "attempts")) == letters
    levels = [it.levelname for it in caplog.records if "'Foreign', and" in it.message]
    assert levels == ["INFO" if setting == "skip" else "WARNING"]


@pytest.mark.parametrize(
    ("case", "is_kept"),
    [("alone", True), ("catch-all", True), ("other-topic", True), ("other-queue", False), ("store", False)],
)
def test_an_own_task_whose_handler_was_not_imported_is_a_dead_letter(cluster, bus, topic, case, is_kept):
    @bus.queue("q").on(topic=bus.store(topic) if case == "store" else topic)
    def pack(_: Packed): ...

    def ship(_: Shipped): ...

    def audit(_: Any): ...

    if case == "catch-all":
        bus.queue("other").on(topic=topic)(audit)
    elif case == "other-topic":
        bus.queue("other").on(ship)
    elif case == "other-queue":
        bus.queue("other").on(topic=topic)(ship)

    cluster.quipu("topic", "create", f"{topic}.dlq")
    bus.publish_many([Message(Shipped(1), key="a"), Message(Shipped(2), key="a", source="other")], topic=topic)
    drain(cluster, bus, topic, only={"q"})

    letters = cluster.dead_letters(topic, "error-type", "attempts")
    assert letters == ([({"grams": 1}, "unknown-type", "1")] if is_kept else [])


def test_a_type_of_the_next_release_waits_for_the_deployment(bus, topic):
    queue = bus.queue("q")

    @queue.on(topic=topic, type="OldTask")
    def old(_: Any): ...

    outcome = queue._without_handler(topic, Meta(id="1", topic=topic, type="TaskOfTheNextRelease", source="test"))
    assert (outcome.kind, outcome.pause) == ("failed", 60)


def test_plain_json_has_the_only_type_and_what_may_become_readable_is_retried(cluster, bus, topic, api):
    seen = []

    @bus.queue("q", order="key", max_deliveries=2, first_pause=0.01).on(topic=topic)
    def pack(parcel: Packed):
        seen.append(parcel)

    @event(name="Packed", version=2)
    @dataclass
    class Newer:
        ounces: int

    unknown_schema = b"\0\0\0\x09\x09\xff"
    for value in (b'{"grams":1}', b'{"grams":2,"type":"box"}', unknown_schema):
        api("POST", route(topic, "events"), params={"create": True, "key": "a"}, content=value)
    bus.publish(Newer(1), topic=topic, key="a")
    drain(cluster, bus, topic)

    assert seen == [Packed(1)]
    letters = [it[1:] for it in cluster.dead_letters(topic, "error-type", "attempts")]
    assert letters == [("unknown-type", "1"), ("DecodeError", "2"), ("DecodeError", "2")]


def test_middleware_surrounds_the_handler_in_its_thread_or_task(cluster, bus, topic):
    queue = bus.queue("q", max_deliveries=1)
    place = ContextVar("place")
    caught = []

    @bus.middleware
    def outer(meta):
        try:
            yield
        except LookupError as error:
            caught.append(error.args)

    @bus.middleware
    def inner(meta):
        place.set(threading.get_ident())
        try:
            yield
        except OSError as error:
            raise LookupError(meta.type, *error.args) from None

    @queue.on(topic=topic, type="thread")
    def blocking(meta: Meta):
        raise OSError(place.get() == threading.get_ident())

    @queue.on(topic=topic, type="task")
    async def waiting(meta: Meta):
        blocking(meta)

    bus.publish_many([Message(0, type="thread"), Message(0, type="task")], topic=topic)
    drain(cluster, bus, topic)
    assert sorted(caught) == [("task", True), ("thread", True)]


def test_a_new_queue_needs_a_start_for_old_events_and_an_existing_one_keeps_its_settings(cluster, topic, api, caplog):
    seen = []

    def service(**settings):
        bus = Bus("test")

        @bus.queue("q", **settings).on(topic=topic)
        def handle(value: Any):
            seen.append(value)

        return bus

    old = {"value": "old", "timestamp": (datetime.now(UTC) - timedelta(days=2)).isoformat()}
    api("POST", route(topic, "records"), params={"create": True}, json=old)
    with pytest.raises(ValueError, match='older than a day: pass start="latest"'):
        asyncio.run(asyncio.wait_for(service().aio.run(), WAIT))

    drain(cluster, service(start="latest"), topic)
    assert cluster.figure(topic, "settings")[0]["order"] == "none"

    service().publish("new", topic=topic)
    drain(cluster, service(lock=5), topic)
    assert seen == ["new"]
    assert f"quipu queue set q --topic {topic} --lock 5s" in caplog.text


def test_a_verdict_survives_a_long_pause_large_metadata_and_a_lost_response(cluster, bus, topic, lose_response):
    errors = [Defer(float("inf")), Retry(pause=timedelta(days=2)), Reject("the cause", metadata={"a": "x" * 5_000_000})]

    @bus.queue("q").on(topic=topic)
    def handle(number: int):
        raise errors[number]

    cluster.quipu("topic", "create", topic, "--config=delay-max=1d")
    bus.publish_many(range(3), topic=topic)
    lose_response("settle")
    with bus.running():
        until("the verdicts", lambda: cluster.figure(topic, "retrying") == cluster.figure(topic, "unsettled") == [2])

    (letter,) = cluster.events(f"{topic}.dlq")
    assert "the cause" in str(letter) and "metadata_error" in str(letter)


def test_a_record_stays_if_its_dead_letter_is_denied(cluster, bus, topic, caplog):
    reader = Bus("reader", token=cluster.token("reader", f"subscribe:{topic}", "join:q"))
    cluster.quipu("topic", "create", topic)
    cluster.quipu("queue", "create", "q", f"--topic={topic}", "--dead-letters=denied.dlq")

    @reader.queue("q").on(topic=topic)
    def handle(_: int): ...

    bus.publish("no number", topic=topic)
    with reader.running():
        until("the error", lambda: "DENIED" in caplog.text)
        until("the state", lambda: cluster.figure(topic, "state") == ["stuck"])
    assert cluster.figure(topic, "unsettled") == [1]


def test_the_topic_of_a_handler_may_be_an_alias_or_a_missing_store(cluster, bus, topic):
    queue = bus.queue("q")
    store = bus.store(f"{topic}.store")
    seen = set()

    @queue.on(topic=topic)
    @queue.on(topic=store)
    def handle(_: Packed, meta: Meta):
        seen.add((meta.topic, meta.revision))

    cluster.quipu("topic", "create", f"{topic}.v1")
    cluster.quipu("topic", "alias", topic, f"{topic}.v1")
    with pytest.raises(ValueError, match="pass start="):
        bus.run()

    cluster.quipu("queue", "create", "q", f"--topic={topic}.v1")
    with bus.running():
        until("the queues", lambda: bus.is_healthy)
        bus.publish(Packed(1), topic=topic)
        store.append("a", [Packed(2)], expected=0)
        until("both events", lambda: seen == {(f"{topic}.v1", None), (store.name, 1)})


def typed(parcel: Packed): ...
def plain(body: bytes): ...
def extra(parcel: Packed, count: int): ...
def mixed(parcel: Packed | int): ...
def undefined(parcel: "Missing"): ...  # noqa: F821
def deferred(parcel: Packed | Missing): ...  # noqa: F821
def undecodable(thread: threading.Thread): ...


def generator(parcel: Packed):
    yield


MISTAKES = {
    "no annotated parameter": lambda bus: bus.queue("q").on(lambda parcel: None),
    "both handle Packed": lambda bus: (queue := bus.queue("q")).on(queue.on(typed)),
    "has no topic": lambda bus: bus.queue("q").on(plain),
    "cannot call": lambda bus: bus.queue("q").on(extra),
    "only some members": lambda bus: bus.queue("q").on(mixed),
    "cannot read the type": lambda bus: bus.queue("q").on(undefined),
    "define it earlier": lambda bus: bus.queue("q").on(deferred),
    "cannot decode": lambda bus: bus.queue("q").on(topic="t")(undecodable),
    "is a generator": lambda bus: bus.queue("q").on(generator),
    "is a class": lambda bus: bus.queue("q").on(Packed),
    "is not a function": lambda bus: bus.queue("q").on("parcels"),
    "pass one name": lambda bus: bus.queue("q").on(topic=["a", "b"]),
    "timeout is 0": lambda bus: bus.queue("q").on(timeout=0),
    "would never run": lambda bus: bus.queue("q", types={"Shipped"}).on(typed),
    "declared twice": lambda bus: (bus.queue("q"), bus.queue("q")),
    "name": lambda bus: bus.queue(""),
    "no time zone": lambda bus: bus.queue("q", start=datetime(2027, 1, 1)),
    "order is": lambda bus: bus.queue("q", order="fifo"),
    "lock is": lambda bus: bus.queue("q", lock="30s"),
    "max_deliveries is": lambda bus: bus.queue("q", max_deliveries=0),
    "pass a set of": lambda bus: bus.queue("q", types="Packed"),
    "unknown_types is": lambda bus: bus.queue("q", unknown_types="drop"),
    "not a generator": lambda bus: bus.middleware(typed),
    "no handler to run": lambda bus: bus.run(),
    "is called 'other'": lambda bus: bus.run(only={"other"}),
    "one string": lambda bus: bus.run(only="q"),
    "concurrency is": lambda bus: bus.running(concurrency=0),
    "grace is": lambda bus: bus.running(grace=-1),
}


@pytest.mark.quick
@pytest.mark.parametrize("message", MISTAKES)
def test_bad_input_is_rejected_before_any_request(message):
    with pytest.raises((TypeError, ValueError), match=message):
        MISTAKES[message](Bus("test", url="127.0.0.1:1"))
