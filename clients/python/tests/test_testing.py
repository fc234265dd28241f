"""`quipu.testing`, which applications use in their own tests."""

import asyncio
import os
import subprocess
import sys
import threading
from dataclasses import dataclass

import pytest

import quipu
from quipu import Message, Meta, compat
from quipu._calls.nodes import Nodes
from quipu.testing import Fake, dev_node


@quipu.event(topic="fees", key="permit")
@dataclass
class Due:
    permit: str


@quipu.event(topic="receipts", key="permit")
@dataclass
class Paid:
    permit: str


@pytest.fixture
def bus():
    return quipu.Bus("fees", url="127.0.0.1:1")


@pytest.mark.quick
@pytest.mark.parametrize("is_async_test", [False, True])
@pytest.mark.parametrize("is_async_handler", [False, True])
def test_a_delivery_runs_decoding_middleware_and_the_handler_in_this_thread(bus, is_async_handler, is_async_test):
    seen = []

    @bus.middleware
    def note(meta):
        seen.append((meta.deliveries, meta.headers["language"], threading.current_thread()))
        yield

    def pay(fee: Due):
        return Paid(fee.permit)

    async def pay_async(fee: Due):
        await asyncio.sleep(0)
        return Paid(fee.permit)

    bus.queue("bank").on(pay_async if is_async_handler else pay)
    fake = Fake(bus)
    fee = Message({"permit": "P-1"}, topic="fees", type="Due", tenant="north", headers={"language": "fr"})
    verdict = asyncio.run(fake.deliver_async(fee, deliveries=2)) if is_async_test else fake.deliver(fee, deliveries=2)

    assert (verdict, fake.error) == ("ack", None)
    assert seen == [(2, "fr", threading.current_thread())]
    assert fake.published == [Paid("P-1")]
    assert [(it.topic, it.key, it.tenant) for it in fake.messages] == [("receipts", "P-1", "north")]


@pytest.mark.quick
@pytest.mark.parametrize(
    "error, verdict",
    [
        (KeyError("x"), "nack"),
        (quipu.Reject("x"), "reject"),
        (quipu.Defer(1), "defer"),
        (quipu.QuipuError({"title": "ARCHIVE_UNAVAILABLE", "status": 503, "detail": "x"}), "defer"),
    ],
)
def test_the_success_of_one_queue_does_not_hide_the_verdict_of_another(bus, error, verdict):
    @bus.queue("first").on
    def succeed(fee: Due):
        pass

    @bus.queue("second").on
    def fail(fee: Due):
        raise error

    assert Fake(bus).deliver(Due("P-1")) == verdict


@pytest.mark.quick
def test_annotations_may_name_what_exists_only_for_type_checkers(bus):
    @bus.middleware
    def note(meta: Meta) -> Missing:  # noqa: F821
        yield

    @bus.queue("bank").on
    def pay(fee: Due, meta: Meta, session: Missing = None) -> Missing:  # noqa: F821
        return Paid(fee.permit)

    fake = Fake(bus)
    assert fake.deliver(Due("P-1")) == "ack"
    assert fake.published == [Paid("P-1")]


def test_an_event_that_no_handler_gets_is_not_taken_for_handled(bus):
    @bus.queue("bank").on
    def pay(fee: Due):
        pass

    fake = Fake(bus)
    assert fake.deliver(Message({}, topic="fees", type="Due")) == "reject"
    assert "permit" in fake.error
    for event in [Paid("P-1"), Message(Paid("P-1"), topic="fees")]:
        with pytest.raises(LookupError, match="no handler for Paid"):
            fake.deliver(event)


def test_no_bus_contacts_a_node_inside_the_block(bus):
    with Fake(quipu.Bus("another")) as fake:
        ticket = bus.publish(Due("P-1"), after=60, outbox=object()).ticket
        asyncio.run(bus.aio.publish_many([Due("P-2")]))
        bus.cancel(ticket)
        with pytest.raises(quipu.QuipuError, match="quipu_dev"):
            bus.store("permits").append("P-1", [Due("P-1")], expected=0)

    assert fake.published == [Due("P-1"), Due("P-2")]
    assert fake.cancelled == [ticket]


def test_overlapping_fakes_leave_nothing_replaced(bus):
    @bus.queue("bank").on(topic="fees")
    async def pay(meta: Meta):
        await asyncio.sleep(0)

    async def deliver_twice():
        return await asyncio.gather(*(Fake(bus).deliver_async(Due(it)) for it in "ab"))

    request = Nodes.request
    assert asyncio.run(deliver_twice()) == ["ack", "ack"]
    assert Nodes.request is request


def test_a_fake_runs_the_handlers_of_compat():
    consumer = compat.EventConsumer("bank", ["fees"])
    consumer.register_handler("Due", lambda event: compat.publish("receipts", event.payload))

    fake = Fake(consumer.bus)
    assert fake.deliver(Due("P-1")) == "ack"
    assert fake.published == [{"permit": "P-1"}]


def test_the_module_needs_no_pytest():
    subprocess.run([sys.executable, "-c", "import sys, quipu.testing; assert 'pytest' not in sys.modules"], check=True)


def test_one_bus_gets_an_empty_node_in_each_block(monkeypatch):
    monkeypatch.setenv("QUIPU_TOKEN", "of another cluster")
    before = dict(os.environ)
    bus = quipu.Bus("fees")

    for _ in range(2):
        with dev_node():
            assert bus.publish(Due("P-1")).offset == 0
            assert bus.store("permits").append("P-1", [Due("P-1")], expected=0).revision == 1
        assert os.environ == before


@pytest.mark.parametrize("program, message", [("/missing", "QUIPU_BIN"), ("false", "did not start")])
def test_a_node_that_cannot_start_is_reported(monkeypatch, program, message):
    monkeypatch.setenv("QUIPU_BIN", program)
    with pytest.raises((FileNotFoundError, RuntimeError), match=message), dev_node():
        pass
