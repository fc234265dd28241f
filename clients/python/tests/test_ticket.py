from itertools import islice

import pytest
from node import ROOT, until
from quipu import QuipuError, cancel, new_ticket, publish, stream, ticket_headers
from quipu._http import nodes, route
from quipu._ticket import ticket_text


def wait_for_delayed(topic, count):
    path = route(topic, "queues", "mail")
    until(f"{count} delayed events", lambda: nodes().send("GET", path)["delayed"] == count)


@pytest.fixture
def reminders(cluster, topic):
    cluster.quipu("topic", "create", topic, "--partitions", "3")
    nodes().send("PUT", route(topic, "queues", "mail"))
    return topic


def test_tickets_match_the_documented_vectors():
    page = (ROOT / "docs/formats/tickets.md").read_text(encoding="utf-8")
    for key in (None, "foobar", "zürich"):
        ticket = ticket_text("fees", key, 1_800_000_000_000, bytes(range(16)))
        for value in (ticket, *ticket_headers(ticket).values()):
            assert f"`{value}`" in page


def test_all_copies_of_a_retried_event_are_cancelled(reminders, lose_response):
    lose_response()
    published = publish(reminders, {}, after=3600)
    assert published.ticket not in repr(published)
    assert [it.event_id for it in islice(stream(reminders), 2)] == [published.event_id] * 2
    wait_for_delayed(reminders, 2)

    cancel(published)
    wait_for_delayed(reminders, 0)


def test_an_event_with_an_unknown_outcome_is_cancelled(reminders, lose_response):
    lose_response()
    error = pytest.raises(QuipuError, publish, reminders, {}, key="ana", after=3600, retry_for=0).value
    wait_for_delayed(reminders, 1)

    cancel(error.ticket)
    wait_for_delayed(reminders, 0)


def test_a_ticket_for_another_key_is_rejected(reminders):
    ticket = new_ticket(reminders, key="ana", after=3600)
    pytest.raises(QuipuError, publish, reminders, {}, key="ben", ticket=ticket).match("MALFORMED")
