import asyncio
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import islice

import pytest
import quipu
from node import WAIT, until
from quipu import Conflict, EventConsumer, EventStore, QuipuError, publish


@dataclass
class Sum:
    total: int = 0
    applied: int = 0

    def apply(self, event):
        self.total += event["n"]
        self.applied += 1

    def to_snapshot(self):
        return {"total": self.total}

    @classmethod
    def from_snapshot(cls, state):
        return cls(state["total"])


def add(store, stream, count=1, **options):
    return asyncio.run(store.append_events("Sum", stream, [("Added", {"n": 1})] * count, **options))


def test_an_append_is_conditional_and_its_retry_is_exact(cluster, topic, lose_response, monkeypatch):
    rules = [f"{it}:{topic}*" for it in ("create", "publish", "subscribe", "delete")]
    monkeypatch.setenv("QUIPU_TOKEN", cluster.token("owner", *rules))
    store = EventStore(topic)
    for stream in ("..", "süd/1?"):
        assert add(store, stream, 0) == []
        assert store.rebuild_aggregate(stream, Sum).version == 0
        lose_response()
        ids = add(store, stream, 2, version=1, event_id="e", metadata={"ward": 3})
        assert pytest.raises(Conflict, add, store, stream, version=2).value.actual == 2
        found = [(it.aggregate_id, it.version, it.event_id, it.headers["ward"]) for it in store.get_events(stream)]
        assert found == [(stream, 1, ids[0], "3"), (stream, 2, ids[1], "3")]
    pytest.raises(Conflict, asyncio.run, store.delete_aggregate("..", version=1))
    lose_response()
    asyncio.run(store.delete_aggregate("..", version=2))
    pytest.raises(QuipuError, store.rebuild_aggregate, "..", Sum).match("STREAM_DELETED")
    assert asyncio.run(store.replay_events(None, id)) == 4
    assert "StreamDeleted" in [it.event_type for it in islice(quipu.stream(topic), 5)]


def test_a_consumer_that_starts_first_creates_the_store(cluster, topic):
    async def main():
        store, seen = EventStore(topic), asyncio.Queue()
        consumer = EventConsumer("tests", [store])
        consumer.register_handler("Added", seen.put)
        running = asyncio.create_task(consumer.start())
        await asyncio.to_thread(until, "the queue", lambda: topic in str(cluster.query("queue", "list")))
        await store.append_event("Sum", "a", "Added", {}, version=1)
        assert (await asyncio.wait_for(seen.get(), WAIT)).version == 1
        await consumer.stop()
        await running

    asyncio.run(main())


def test_a_load_starts_at_a_snapshot_only_if_it_is_valid(cluster, topic, monkeypatch):
    store = EventStore(topic)
    ids = add(store, "a", 1000) + add(store, "a", 150)
    assert [store.rebuild_aggregate("a", Sum) for _ in "12"] == [Sum(1150, 1150), Sum(1150, 50)]
    for state in ({7: 105}, {"a": [(1, 2)]}, [[]] * 2):
        pytest.raises(TypeError, asyncio.run, store.save_snapshot("Sum", "a", state, 1)).match("JSON would change")
    with monkeypatch.context() as patch:
        patch.setenv("QUIPU_URL", "https://127.0.0.1:1", prepend=",")
        patch.setattr("quipu._store.SNAPSHOT_WAIT", 0)
        assert store.rebuild_aggregate("a", Sum) == Sum(1150, 50)
    valid = {"tag": "Sum", "revision": 1100, "event_id": ids[1099], "state": {"total": 1100}}
    assert [it["value"] for it in cluster.events(f"{topic}.snapshots")] == [valid]
    for damage in ({"tag": "Sum.2"}, {"revision": 2000}, {"revision": "x"}, {"event_id": "other"}, {"state": []}):
        publish(f"{topic}.snapshots", valid | damage, key="a")
        assert store.rebuild_aggregate("a", Sum) == Sum(1150, 1150)
    monkeypatch.setenv("QUIPU_TOKEN", cluster.token("reader", f"subscribe:{topic}"))
    assert store.rebuild_aggregate("a", Sum) == Sum(1150, 1150)


def test_a_replay_selects_by_tenant_type_and_date(topic):
    def replay(*selection, **options):
        seen = []
        asyncio.run(store.replay_events("north", lambda it: seen.append(it.event_id), *selection, **options))
        return seen

    store, tomorrow = EventStore(topic), datetime.now() + timedelta(days=1)
    assert replay() == []
    add(store, "b", 600, tenant_id="south")
    ids = add(store, "a", 600, tenant_id="north")
    last = asyncio.run(store.append_event("Sum", "a", "Closed", {}, "north"))
    assert replay(datetime(2024, 1, 1), tomorrow) == [*ids, last]
    assert replay(event_types="Closed") == [last]
    assert replay(tomorrow) == replay(to_date=datetime(2024, 1, 1)) == []
    add(store, "c", metadata={"ce_time": "0000-01-01T00:00:00Z"})
    assert store.get_events("c")[0].timestamp.year > 2024
    deep = "[" * 20_000 + "]" * 20_000
    assert quipu.Event(store.get_events("a")[0].record | {"value": deep}).payload == deep
