"""Appends, loads and snapshots."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from typing import Any, ClassVar

import pytest
from node import WAIT, until
from pydantic import BaseModel

import quipu
from quipu import Conflict, Message, QuipuError
from quipu._stores.aggregate import members, snapshot_tag
from quipu._stores.snapshot import decode_state, encode_state

# The revisions that `Balance` and `Fees` have applied.
applied = []


@quipu.event()
@dataclass
class Paid:
    cents: int = 100
    fee: int = 1


@quipu.event()
@dataclass
class Closed:
    pass


@dataclass
class Balance:
    snapshot_version: ClassVar[int] = 1
    total: int = 0

    def apply(self, event: Paid, meta: quipu.Meta):
        applied.append(meta.revision)
        self.total += event.cents


class Fees(BaseModel, frozen=True):
    snapshot_version: ClassVar[int] = 1
    total: int = 0

    def apply(self, event: Paid | Closed, meta: quipu.Meta):
        applied.append(meta.revision)
        return Fees(total=self.total + event.fee) if isinstance(event, Paid) else self


@pytest.fixture
def store(bus, topic, monkeypatch):
    monkeypatch.setattr("quipu._stores.aggregate.SNAPSHOT_WAIT", WAIT)
    return bus.store(topic)


def fold(store, cls, **options):
    """The total of the stream `a`, and the number of events that the load has applied."""
    applied.clear()
    state, _ = store.load("a", cls, **options)
    return state.total, len(applied)


@pytest.mark.quick
def test_an_append_is_conditional_and_its_retry_is_exact(store, lose_response):
    for stream in ("..", "süd/1?"):
        assert store.append(stream, [], expected=0).ids == []
        assert store.load(stream, Balance) == (Balance(), 0)

        lose_response()
        appended = store.append(stream, [Message(Paid(), id="e", headers={"ward": "3"}), Paid()], expected=0)
        assert appended.revision == 2
        assert pytest.raises(Conflict, store.append, stream, [Paid()], expected=1).value.actual == 2

        found = [(meta.key, meta.id, meta.headers.get("ward")) for _, meta in store.events(stream)]
        assert found == [(stream, "e", "3"), (stream, appended.ids[1], None)]
        assert asyncio.run(store.aio.load(stream, Balance)) == (Balance(200), 2)


def test_a_deletion_is_conditional_and_readers_learn_of_it(cluster, store, lose_response, monkeypatch):
    store.append("a", [Paid()], expected=0)
    monkeypatch.setenv("QUIPU_TOKEN", cluster.token("deleter", "subscribe:*", f"delete:{store.name}"))
    pytest.raises(Conflict, store.delete, "a", expected=2)

    lose_response()
    store.delete("a", expected=1)
    pytest.raises(QuipuError, store.load, "a", Balance).match("STREAM_DELETED")
    events = [it for page in store.read(Paid, quipu.StreamDeleted) for it in page.events]
    assert events == [Paid(), quipu.StreamDeleted()]


def test_a_load_fails_at_an_unknown_or_invalid_event(store):
    store.append("a", [Paid(), Closed()], expected=0)
    assert fold(store, Fees) == (1, 2)
    pytest.raises(quipu.DecodeError, fold, store, Balance).match("revision 2 .* Closed: add .* Balance.apply")

    store.append("a", [Message({"fee": "high"}, type="Paid")], expected=2)
    pytest.raises(quipu.DecodeError, fold, store, Fees).match("fee")


def test_a_redelivery_appends_once_also_after_a_conflict(cluster, bus, store):
    results = []
    commands = f"{store.name}.commands"

    @bus.queue("payments").on(topic=commands)
    def pay(cents: int, meta: quipu.Meta):
        if meta.deliveries == 1:
            pytest.raises(Conflict, store.append, "a", [Paid(cents)], expected=7)
        for _ in range(2):
            _, revision = store.load("a", Balance)
            results.append(store.append("a", [Paid(cents)], expected=revision))
        if meta.deliveries == 1:
            raise quipu.Retry("crashed", pause=0)

    bus.publish(5, topic=commands)
    with bus.running():
        cluster.wait_settled(commands)
    assert [it.revision for it in results] == [1, 2, 1, 2]
    assert store.load("a", Balance) == (Balance(10), 2)


def test_a_handler_that_starts_first_creates_the_store(cluster, bus, store):
    revisions = []

    @bus.queue("early").on(topic=store.name)
    def note(event: Paid, meta: quipu.Meta):
        revisions.append(meta.revision)

    with bus.running():
        until("the queue", lambda: store.name in str(cluster.query("queue", "list")))
        store.append("a", [Paid()], expected=0)
        until("the event", lambda: revisions == [1])


def test_two_classes_with_the_same_fields_each_use_their_own_snapshot(store):
    store.append("a", [Paid()] * 150, expected=0)
    assert [fold(store, Fees), fold(store, Balance)] == [(150, 150), (15_000, 150)]
    store.append("a", [Paid()], expected=150)
    assert [fold(store, Fees), fold(store, Balance)] == [(151, 1), (15_100, 1)]


def test_the_tag_changes_with_the_name_the_version_and_the_fields():
    def tag(name="A", version=1, total=int):
        return snapshot_tag(make_dataclass(name, [("total", total)], namespace={"snapshot_version": version}))

    assert tag() == tag()
    assert tag() not in (tag(name="B"), tag(version=2), tag(total=float))


def test_a_load_of_many_pages_stops_at_a_revision(store):
    store.append("a", [Paid(1)] * 1000, expected=0)
    store.append("a", [Paid(1)] * 50, expected=1000)
    assert fold(store, Balance) == (1050, 1050)
    assert len(store.events("a", after=10)) == 1040

    store.append("a", [Paid(1)] * 2, expected=1050)
    expected = {0: (0, 0), 7: (7, 7), 1050: (1050, 0), 1051: (1051, 1), 2000: (1052, 2)}
    assert {it: fold(store, Balance, revision=it) for it in expected} == expected


def test_a_load_starts_at_a_snapshot_only_if_it_is_valid(cluster, bus, store, monkeypatch):
    ids = store.append("a", [Paid(1)] * 100, expected=0).ids
    assert [fold(store, Balance), fold(store, Balance)] == [(100, 100), (100, 0)]
    valid = {"tag": snapshot_tag(Balance), "revision": 100, "event_id": ids[-1], "state": {"total": 100}}
    assert [it["value"] for it in cluster.events(f"{store.name}.snapshots")] == [valid]

    # One that does not parse is passed over for the one before it.
    damages = [({"revision": 200}, 100), ({"event_id": "other"}, 100), ({"state": []}, 100), ({"revision": "x"}, 0)]
    for damage, count in damages:
        bus.publish(valid | {"state": {"total": -1}} | damage, topic=f"{store.name}.snapshots", key="a")
        assert fold(store, Balance) == (100, count), damage

    monkeypatch.setenv("QUIPU_TOKEN", cluster.token("loader", f"subscribe:{store.name}"))
    assert fold(store, Balance) == (100, 100)


def test_a_slow_snapshot_is_saved_after_the_load_has_returned(store, monkeypatch):
    monkeypatch.setattr("quipu._stores.aggregate.SNAPSHOT_WAIT", 0.001)
    store.append("a", [Paid(1)] * 100, expected=0)
    assert fold(store, Balance) == (100, 100)
    assert until("the snapshot", lambda: store.snapshot("a")).state == {"total": 100}


def test_a_program_saves_its_own_snapshot(store):
    assert store.snapshot("a") is None
    store.append("a", [Paid()], expected=0)
    pytest.raises(ValueError, store.save_snapshot, "a", {}, revision=2, tag="mine").match("no revision 2")
    store.save_snapshot("a", {"total": 1}, revision=1, tag="mine")
    assert store.snapshot("a") == ({"total": 1}, 1, "mine")
    assert store.snapshot("a", tag="other") is None


@dataclass
class Typed:
    days: dict[date, tuple[Decimal, ...]] = field(default_factory=dict)
    wards: set[int] = field(default_factory=set)


class Private(BaseModel):
    _total: int = 0


def test_a_snapshot_is_taken_only_of_a_state_that_json_keeps():
    typed = Typed({date(2026, 1, 2): (Decimal("0.10"),)}, {3})
    assert decode_state(encode_state(typed, Typed), Typed) == typed

    typed.undeclared = 1
    private = Private()
    private._total = 1
    for state in (typed, private, {7: 105}, {"a": [(1, 2)]}, [[]] * 2, [defaultdict(int)]):
        pytest.raises(TypeError, encode_state, state, type(state)).match("JSON would change")


class Unannotated:
    def apply(self, event): ...


class Awaiting:
    async def apply(self, event: Any): ...


@pytest.mark.quick
def test_an_annotation_names_its_classes_through_type_statements():
    type Inner = Paid | int
    type Outer = Inner | str
    assert members(Outer) == [Paid, int, str]


class Plain:
    snapshot_version = 1


class VersionAsField(BaseModel):
    snapshot_version: int = 1


MISTAKES = {
    "pass a string": lambda store: store.load(b"a", Balance),
    "1 to 200": lambda store: store.load("x" * 201, Balance),
    "`revision` is -1": lambda store: store.load("a", Balance, revision=-1),
    "needs a method": lambda store: store.load("a", Paid),
    "no annotation": lambda store: store.load("a", Unannotated),
    "remove `async`": lambda store: store.load("a", Awaiting),
    "no JSON schema": lambda store: store.load("a", Plain),
    "ClassVar": lambda store: store.load("a", VersionAsField),
    "`expected` is None": lambda store: store.append("a", [Paid()], expected=None),
    "pass a list": lambda store: store.append("a", Paid(), expected=0),
    "at most 1000": lambda store: store.append("a", [Paid()] * 1001, expected=0),
    "has no type": lambda store: store.append("a", [{"cents": 1}], expected=0),
    "is delayed": lambda store: store.append("a", [Message(Paid(), after=1)], expected=0),
    "its own": lambda store: store.append("a", [Message(Paid(), key="b")], expected=0),
    "not a class": lambda store: next(store.read("Paid")),
    "needs a type": lambda store: next(store.read(Paid, dict)),
    "`after` is 7": lambda store: next(store.read(after=7)),
}


@pytest.mark.quick
@pytest.mark.parametrize("message", MISTAKES)
def test_a_mistake_is_rejected_before_any_request(message):
    store = quipu.Bus("test", url="http://127.0.0.1:1").store("accounts")
    pytest.raises((TypeError, ValueError), MISTAKES[message], store).match(message)
