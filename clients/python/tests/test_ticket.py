from datetime import UTC, datetime, timedelta

import pytest
from node import ROOT, until

from quipu import Message, QuipuError
from quipu._calls.nodes import route
from quipu._ticket import ticket_headers, ticket_text


@pytest.fixture
def wait_for_delayed(cluster, api, topic):
    """Gives the topic a queue, and returns a function that waits for its number of delayed events."""
    path = route(topic, "queues", "mail")
    cluster.quipu("topic", "create", topic, "--partitions", "3")
    api("PUT", path)
    return lambda count: until(f"{count} delayed events", lambda: api("GET", path)["delayed"] == count)


def test_tickets_match_the_documented_vectors():
    page = (ROOT / "docs/formats/tickets.md").read_text(encoding="utf-8")
    for key in (None, "foobar", "zürich"):
        ticket = ticket_text("fees", key, 1_800_000_000_000, bytes(range(16)))
        for value in (ticket, *ticket_headers(ticket).values()):
            assert f"`{value}`" in page


def test_all_copies_of_retried_events_are_cancelled(bus, topic, wait_for_delayed, lose_response):
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    lose_response()
    results = bus.publish_many([Message({}, key=key, at=tomorrow) for key in (None, None, "ana", "zoë")], topic=topic)
    wait_for_delayed(8)

    for published in results:
        assert published.ticket not in repr(published)
        bus.cancel(published.ticket)
    wait_for_delayed(0)


def test_an_event_with_an_unknown_outcome_is_cancelled(bus, topic, wait_for_delayed, lose_response, monkeypatch):
    lose_response()
    with monkeypatch.context() as patch, pytest.raises(QuipuError) as raised:
        # No time is left for a second attempt.
        patch.setattr("quipu._calls.nodes.FIRST_PAUSE", 60)
        bus.publish({}, topic=topic, key="ana", after=3600)
    assert raised.value.effect == "unknown"
    wait_for_delayed(1)

    bus.cancel(raised.value.ticket)
    wait_for_delayed(0)


def test_a_due_event_cannot_be_cancelled_and_no_ticket_is_logged(bus, topic, wait_for_delayed, lose_response, caplog):
    due = bus.publish({}, topic=topic, at=datetime.now(UTC) - timedelta(minutes=1))
    pytest.raises(QuipuError, bus.cancel, due.ticket).match("TOO_LATE")

    ticket = bus.publish({}, topic=topic, after=3600).ticket
    lose_response()
    bus.cancel(ticket)
    assert "retrying" in caplog.text
    assert ticket.split("~")[3] not in caplog.text


def test_only_a_ticket_that_names_a_topic_is_final(cluster, bus, topic, wait_for_delayed, lose_response):
    alias = f"{topic}.alias"
    cluster.quipu("topic", "alias", alias, topic)
    direct = bus.publish({}, topic=alias, after=3600)
    lose_response()
    retried = bus.publish({}, topic=alias, after=3600)
    wait_for_delayed(3)

    bus.cancel(direct.ticket)
    error = pytest.raises(QuipuError, bus.cancel, retried.ticket).value
    assert (error.code, error.status) == ("INVALID_ALIAS", 400)
    wait_for_delayed(0)


def test_a_repeat_in_a_store_has_no_ticket(bus, api, topic):
    api("PUT", route(topic, "queues", "mail"), params={"create": True, "store": True})
    first, repeat = (bus.publish({}, topic=topic, key="ana", id="R-1", after=3600) for _ in range(2))
    assert first.ticket
    pytest.raises(ValueError, lambda: repeat.ticket).match("the first call")


def test_a_delay_needs_a_queue(bus, topic):
    bus.publish({}, topic=topic)
    pytest.raises(QuipuError, bus.publish, {}, topic=topic, after=3600).match("INVALID_DELAY")
