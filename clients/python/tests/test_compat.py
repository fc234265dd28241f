"""`quipu.compat`. The scenarios run its programs in examples/ under `quipu-worker`."""

import ast
import asyncio
import sys
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from itertools import islice
from pathlib import Path
from uuid import uuid4

import pytest
from node import ROOT, until

import quipu
from quipu import compat
from quipu.compat import _names, _topics, _workflow
from quipu.testing import Fake


class Visit(Enum):
    BOOKED = "VisitBooked"
    MOVED = "VisitMoved"


@pytest.fixture(autouse=True)
def new_process(monkeypatch):
    monkeypatch.setenv("QUIPU_SERVICE", "prm-service")
    yield
    for cached in (_names.shared_bus, _topics.shared_queue, _workflow.flow_of, compat.get_workflow_engine):
        cached.cache_clear()


@pytest.fixture
def visits(topic, monkeypatch):
    """The topic of the events of `Visit`."""
    monkeypatch.setenv("QUIPU_TOPIC", topic + ".{domain}.events")
    return f"{topic}.visit.events"


@asynccontextmanager
async def started(consumer):
    task = asyncio.create_task(consumer.start())
    yield
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.mark.quick
def test_it_uses_only_the_public_api():
    for file in Path(compat.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom) and (node.level > 1 or node.module.startswith("quipu")):
                assert node.module == "quipu" and {it.name for it in node.names} <= set(quipu.__all__), file
            if isinstance(node, ast.Attribute) and node.attr.startswith("_") and not node.attr.endswith("__"):
                assert ast.unparse(node.value) == "self", file


@pytest.mark.quick
def test_its_page_has_every_name():
    page = (ROOT / "docs/reference/python-compat.md").read_text(encoding="utf-8")
    assert [it for it in compat.__all__ if f"`{it}" not in page] == []


@pytest.mark.quick
@pytest.mark.parametrize("name", ["LabOrdered", "lab.ordered", "Lab.Ordered", "LAB_ORDERED", "LABOrdered"])
def test_the_first_word_of_a_type_selects_its_topic(name):
    assert _names.topic_of(name) == "healthtech.lab.events"


@pytest.mark.quick
@pytest.mark.parametrize("program", ["/app/worker.py", "/main.py", "-c", "/venv/bin/quipu-worker"])
def test_a_queue_that_unrelated_programs_would_share_is_rejected(monkeypatch, program):
    monkeypatch.delenv("QUIPU_SERVICE")
    monkeypatch.setattr(sys, "argv", [program])
    with pytest.raises(ValueError, match="set QUIPU_SERVICE"):
        compat.subscribe("fees", print)


@pytest.mark.quick
@pytest.mark.parametrize("form", ["def", "async def", "lambda"])
def test_a_verdict_outlasts_a_later_exception_and_ends_with_its_handler(form):
    events = []
    calls = {
        "ack": compat.ack,
        "dlq": lambda event: compat.get_dlq_handler().send_to_dlq(event, ValueError()),
        "fail": lambda event: 1 / 0,
    }
    verdicts = {"": "ack", "fail": "nack", "ack fail": "ack", "dlq": "reject", "dlq ack fail": "reject"}

    def handle(event):
        events.append(event)
        for name in event["calls"].split():
            calls[name](event)

    async def handle_async(event):
        handle(event)

    compat.subscribe("fees", {"def": handle, "async def": handle_async, "lambda": lambda it: handle_async(it)}[form])
    fake = Fake(compat.default_bus())
    assert {it: fake.deliver(quipu.Message({"calls": it}, topic="fees")) for it in verdicts} == verdicts
    with pytest.raises(ValueError, match="not being handled"):
        compat.ack(events[0])


@pytest.mark.quick
def test_only_a_signal_sets_the_field_of_its_step():
    outputs = {"paid": {"cents": 0}, "echo": {"paid": "forged"}}
    task = quipu.Task(outputs=outputs, signal_steps=("paid", "approved"))
    assert _workflow.input_data({"cents": 5, "approved": "forged"}, task) == {"cents": 5, "paid": {"cents": 0}}


def test_a_file_that_only_subscribes_needs_the_worker_and_names_its_queue(cluster, topic):
    file = cluster.home / "sms/worker.py"
    file.parent.mkdir()
    file.write_text(f"from quipu.compat import subscribe\nsubscribe({topic!r}, lambda it: print(it['amount']))")
    for amount in (120, 125, 135):
        compat.publish(topic, {"amount": amount})

    script = cluster.python(file)
    script.finish()
    assert f"`quipu-worker {file}`" in script.read("err")

    worker = cluster.python("-m", "quipu", file)
    cluster.wait_settled(topic)
    assert worker.stop() == ["120", "125", "135"]
    assert "never ran" not in worker.read("err")
    assert cluster.figure(topic, "queue") == ["sms.worker"]
    assert [it["amount"] for it in islice(compat.stream(topic, offset=1), 2)] == [125, 135]


def test_a_consumer_gets_its_types_and_stores_dead_letters_by_domain(cluster, topic, visits):
    tenant = uuid4()

    async def handle(event):
        assert event.event_type == Visit.BOOKED
        compat.get_dlq_handler().send_to_dlq(event, ValueError("no date"), retry_count=2, metadata={"ward": 7})

    async def main():
        await compat.publish_event(Visit.MOVED, tenant, {})
        event_id = await compat.publish_event(Visit.BOOKED, tenant, {}, source_service="desk", source_user_id=5)
        consumer = compat.create_consumer_for_service("prm", [visits])
        consumer.register_handler(Visit.BOOKED, handle)
        async with started(consumer):
            await asyncio.to_thread(cluster.wait_settled, visits)
        return event_id

    event_id = asyncio.run(main())
    (letter,) = cluster.events(f"{topic}.dlq.visit")
    assert letter["key"] == str(tenant)
    assert letter["envelope"].items() >= {"id": event_id, "tenant": str(tenant), "source": "desk", "user": "5"}.items()
    fields = {name.removeprefix("quipu-dlq-"): value for name, value in letter["headers"]}
    expected = {"error": "no date", "error-type": "ValueError", "meta-retry_count": "2", "meta-ward": "7"}
    assert fields.items() >= expected.items()


def test_each_event_of_a_batch_is_stored_or_reported(cluster, visits, caplog):
    async def main():
        publisher = compat.BatchEventPublisher("kafka-1:9093", batch_size=5000, flush_interval=0.01)
        payloads = ["x" * (5 << 20), "x" * (2 << 20), *range(1100)]
        ids = [await publisher.add_event(Visit.BOOKED, "north", it) for it in payloads]
        await publisher.start_auto_flush()
        await asyncio.to_thread(until, "the flush", lambda: "not confirmed" in caplog.text)
        with pytest.raises(quipu.PublishError) as raised:
            await publisher.stop()
        assert [it.id for it in raised.value.failed] == ids[:2]
        assert [it["envelope"]["id"] for it in cluster.events(visits)] == ids[2:]

        await compat.BatchEventPublisher().add_event(Visit.BOOKED, "north", 0)
        assert "1 event(s) were never sent" in caplog.text

    asyncio.run(main())


def test_an_aggregate_is_rebuilt_saved_and_replayed(topic, monkeypatch):
    @dataclass(frozen=True)
    class Booking:
        id: object
        day: int = 0

        def apply(self, event):
            return Booking(self.id, event["day"])

    monkeypatch.setenv("QUIPU_STORE", topic)
    store = compat.EventStore(db=object())
    visit = uuid4()

    def append(stream, event_type, day, tenant, version):
        return asyncio.run(store.append_event("Booking", stream, event_type, {"day": day}, tenant, version))

    def replay(**filters):
        events = []
        asyncio.run(store.replay_events("north", events.append, **filters))
        return [it.meta.id for it in events]

    assert replay() == []
    booked = append(visit, Visit.BOOKED, 3, "north", 1)
    moved = append(visit, Visit.MOVED, 4, "north", 2)
    append(uuid4(), Visit.BOOKED, 5, "south", 1)
    pytest.raises(quipu.Conflict, append, visit, Visit.MOVED, 6, "north", 2)

    booking = store.rebuild_aggregate(visit, Booking)
    assert (booking, booking.version) == (Booking(visit, 4), 2)

    assert store.get_snapshot(visit) is None
    asyncio.run(store.save_snapshot("Booking", visit, {"day": 4}, 2, "north"))
    assert store.get_snapshot(visit) == {"aggregate_type": "Booking", "state": {"day": 4}, "version": 2}

    assert replay(from_date=datetime(2024, 1, 1)) == [booked, moved]
    assert replay(from_date=datetime(2124, 1, 1)) == []
    assert replay(event_types=[Visit.MOVED]) == [moved]


def test_a_start_runs_the_registered_actions_and_their_compensations(cluster):
    calls = []

    async def hold(context, input_data):
        return {"bed": f"{context['ward']}-1"}

    def assign(context, input_data):
        calls.append(input_data)
        raise quipu.Reject("the ward is closed")

    steps = [
        compat.WorkflowStep(step_id="hold-bed", action="hold", compensation_action="release", timeout_seconds=30),
        compat.WorkflowStep(step_id="assign-bed", name="Assign the bed", action="assign"),
    ]
    engine = compat.get_workflow_engine()
    engine.register_action("hold", hold)
    engine.register_workflow(compat.WorkflowDefinition(workflow_id="compat-stay", steps=steps))
    engine.register_action("assign", assign)
    engine.register_compensation("release", lambda context, output_data: calls.append(output_data))

    async def main():
        instance = await engine.start_workflow("compat-stay", "north", {"ward": "east"})
        await asyncio.to_thread(until, "the end", lambda: engine.get_instance_state(instance) == "COMPENSATED")

    asyncio.run(main())
    assert calls == [{"ward": "east", "bed": "east-1"}, {"bed": "east-1"}]


QUERIES = [
    "rate(event_published_total[5m])",
    "rate(event_publish_errors_total[5m]) / rate(event_published_total[5m])",
    'circuit_breaker_state{service="prm-service"}',
    "event_publish_duration_seconds_count",
    "event_consumed_total",
    "event_processing_duration_seconds_count",
    "circuit_breaker_failures_total",
    "circuit_breaker_successes_total",
    "dlq_messages_total",
    "dlq_retries_total",
]


def test_prometheus_has_every_metric_by_service(cluster, topic, visits, prometheus):
    def publish(payload):
        compat.get_publisher().publish(Visit.BOOKED, "north", payload)

    consumer = compat.create_consumer_for_service("prm-service", [visits])
    consumer.register_handler(Visit.BOOKED, lambda it: compat.get_dlq_handler().send_to_dlq(it, ValueError()))
    breaker = compat.CircuitBreaker(failure_threshold=1, timeout=600)
    breaker.call(publish, 1)
    with consumer.bus.running():
        cluster.wait_settled(visits)
        cluster.quipu("dlq", "redrive", f"{topic}.dlq.visit", f"--source={visits}")
        cluster.wait_settled(visits)

    # A rate counts only what follows the first scrape.
    until("a scrape", lambda: prometheus(f'event_published_total{{topic="{visits}"}}', "prm-service"))
    publish(2)
    publish(3)
    pytest.raises(quipu.QuipuError, breaker.call, publish, "x" * (2 << 20))
    pytest.raises(compat.CircuitBreakerOpenError, breaker.call, publish, 4)

    until("the lag", lambda: prometheus("sum(consumer_lag_messages) by (service)", "prm-service-consumer") == [2])
    for query in QUERIES:
        until(query, lambda: any(it > 0 for it in prometheus(query, "prm-service")))
