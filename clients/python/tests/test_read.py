"""Pages, positions and projections."""

import asyncio
import re
import signal
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from node import ROOT, WAIT, until

import quipu
from quipu import Message, PositionLost, QuipuError
from quipu._calls.io import spawn


@quipu.event(topic="admissions")
@dataclass
class Admitted:
    ward: str


def events(pages):
    return [it for page in pages for it in page.events]


def end(bus, topic):
    return list(bus.read(topic=topic))[-1].position


@contextmanager
def following(bus, topic, **options):
    """Yields a function that returns the events so far, or raises the error of the read."""
    pages = []

    async def follow():
        async for page in bus.aio.read(topic=topic, follow=True, **options):
            pages.append(page)

    reading = spawn(follow())
    try:
        yield lambda: reading.result() if reading.done() else events(pages)
    finally:
        reading.cancel()


def test_a_read_selects_by_class_and_time_and_continues_at_a_position(bus, topic):
    store = bus.store(topic)
    assert list(store.read()) == []
    pytest.raises(QuipuError, events, bus.read(topic=topic)).match("UNKNOWN_TOPIC")

    store.append("a", [Message({}, type="Other")] * 1000, expected=0)
    store.append("a", [Admitted("3")], expected=1000)
    first, *rest = store.read(Admitted)
    assert first.events == []
    assert [(it, meta.revision) for it, meta in rest[-1]] == [(Admitted("3"), 1001)]
    assert events(store.read(Admitted, after=first.position)) == [Admitted("3")]
    assert list(store.read(after=rest[-1].position)) == []

    now = datetime.now(UTC)
    assert events(store.read(start=now + timedelta(days=1))) == []
    assert events(store.read(until=now - timedelta(days=1))) == []


def test_an_invalid_event_is_skipped_only_on_request(bus):
    bus.publish({"ward": None}, topic="admissions", type="Admitted")
    pytest.raises(quipu.DecodeError, events, bus.read(Admitted)).match("admissions")

    bus.publish(Admitted("3"))
    skipped = []
    pages = bus.read(Admitted, on_invalid=lambda meta, _: skipped.append(meta.offset))
    assert [(event, meta.offset) for page in pages for event, meta in page] == [(Admitted("3"), 1)]
    assert skipped == [0]


def test_forged_schema_ids_do_not_keep_a_later_schema_from_being_looked_up(bus, topic):
    forged = [b"\0" + (9000 + it).to_bytes(4) + b"\xff" for it in range(101)]
    bus.publish_many([Message(it, headers={"content-type": "application/avro"}) for it in forged], topic=topic)

    errors = []
    events(bus.read(topic=topic, on_invalid=lambda _, error: errors.append(str(error))))
    assert "no schema has the id 9100" in errors[-1]


@pytest.mark.parametrize("cause", ["trimmed", "added-and-trimmed", "deleted", "created-again", "restored"])
def test_an_overtaken_position_is_an_error(cluster, bus, topic, cause):
    cluster.create_topic(topic, 1)
    bus.publish(1, topic=topic)
    position = end(bus, topic)

    if cause == "trimmed":
        bus.publish(2, topic=topic)
    if cause == "added-and-trimmed":
        cluster.quipu("topic", "add-partitions", topic, "--to=2")
        cluster.quipu("pub", topic, "--partition=1", stdin="2")
    if cause == "restored":
        cluster.quipu("backup", "create", topic)

    if cause.endswith("trimmed"):
        partition = 0 if cause == "trimmed" else 1
        cluster.quipu("topic", "trim", topic, f"--partition={partition}", "--all", "--yes")
    else:
        cluster.quipu("topic", "delete", topic, "--yes")

    if cause == "restored":
        cluster.quipu("backup", "restore", topic, f"--topic={topic}", "--yes")
    if cause == "created-again":
        cluster.create_topic(topic, 1)
        cluster.quipu("pub", topic, stdin="2\n3")

    for reader in (bus.store(topic).aio.read(after=position), bus.aio.read(topic=topic, after=position, follow=True)):
        with pytest.raises(PositionLost):
            asyncio.run(asyncio.wait_for(anext(reader), WAIT))


def test_a_follower_gets_a_new_topic_and_an_added_partition_from_their_start(cluster, bus, topic, caplog, monkeypatch):
    monkeypatch.setattr("quipu._events.read.FOLLOW_WAIT", 0.5)
    with following(bus, topic, start="latest") as seen:
        until("the warning", lambda: "UNKNOWN_TOPIC" in caplog.text)
        cluster.create_topic(topic, 1)
        bus.publish(1, topic=topic)
        until("the first event", lambda: seen() == [1])

        cluster.quipu("topic", "add-partitions", topic, "--to=2")
        cluster.quipu("pub", topic, "--partition=1", stdin="2")
        until("the second event", lambda: seen() == [1, 2])


def test_a_follower_outlasts_an_outage_and_continues_without_its_node(cluster, bus, topic, caplog, monkeypatch):
    monkeypatch.setattr("quipu._events.read.FOLLOW_WAIT", 0.5)
    store = bus.store(topic)
    store.append("a", [Message(1, type="Counted")], expected=0)

    with following(bus, topic, timeout=2) as seen:
        until("the first event", seen)
        caplog.clear()
        try:
            for node in cluster.nodes.values():
                node.child.send_signal(signal.SIGSTOP)
            until("the timeout", lambda: f"cannot read {topic}" in caplog.text)
            cluster.kill(1)
        finally:
            for node in cluster.nodes.values():
                node.child.send_signal(signal.SIGCONT)

        try:
            store.append("a", [Message(2, type="Counted")], expected=1, timeout=WAIT)
            until("the second event", lambda: seen() == [1, 2])
        finally:
            cluster.start_node(1)
            cluster.wait_healthy()


@pytest.fixture
def guide(cluster, topic):
    """Writes the programs of the guide, with the test's own store."""
    page = (ROOT / "docs/how-to/event-store.md").read_text(encoding="utf-8")
    programs = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    for name, program in zip(["stays", "test_stays", "projection"], programs, strict=True):
        (cluster.home / f"{name}.py").write_text(program.replace('"stays"', repr(topic)))


def test_the_aggregate_of_the_guide_and_its_unit_test(cluster, guide):
    assert cluster.python("stays.py").finish() == ["3 1"]
    cluster.python("-m", "pytest", "test_stays.py", QUIPU_TOKEN="").finish()


def test_a_projection_has_exact_totals_after_ten_kills_and_a_redrive(cluster, bus, topic, postgres, guide):
    store = bus.store(topic)
    expected = Counter()

    def admit(stream, *wards):
        store.append(stream, [Admitted(it) for it in wards], expected="any")
        expected.update(wards)

    def start():
        return cluster.python("projection.py", DATABASE_URL=postgres)

    def wait_exact():
        until("the totals", lambda: dict(db.execute("SELECT * FROM admissions").fetchall()) == expected)

    @bus.queue("beds").on(topic=topic)
    def assign(event: Admitted):
        raise quipu.Reject("no bed")

    admit(0, "last")
    with bus.running():
        cluster.wait_settled(topic)

    with psycopg.connect(postgres, autocommit=True) as db:
        projection = start()
        until("the table", lambda: db.execute("SELECT FROM pg_tables WHERE tablename = 'admissions'").rowcount)
        wait_exact()

        for kill in range(10):
            # The lock stops the projection in the middle of a page.
            with db.transaction():
                db.execute("SELECT FROM admissions WHERE ward = 'last' FOR UPDATE")
                admit(kill, "1", "2", "last")
                until("the page", lambda: db.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
                if kill % 2:
                    projection.kill()
            # Every other kill races with the commit.
            projection.kill()
            projection = start()
            wait_exact()

        second_copy = start()
        cluster.quipu("dlq", "redrive", f"{topic}.dlq", "--for-all")
        assert cluster.figure(topic, "state") != ["empty"]
        for _ in range(20):
            admit(0, "after")
        wait_exact()
        projection.assert_running()
        second_copy.assert_running()


def test_skipped_records_are_logged_and_shown_in_their_page(monkeypatch, caplog):
    async def respond(*_, **__):
        return {"records": [], "after": "next", "has_more": False, "skipped": ["invalid codec"]}

    monkeypatch.setattr("quipu._calls.nodes.Nodes.request", respond)
    [page] = quipu.Bus("test").read(topic="damaged")
    assert page.skipped == ["invalid codec"]
    assert "invalid codec" in caplog.text
