"""A trace follows an event from its publisher through handlers and sagas."""

import json
from itertools import pairwise
from pathlib import Path

import pytest

import quipu
from quipu import _trace
from quipu.testing import Fake

TRACE = {"traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "tracestate": "shop=1"}


@pytest.mark.quick
@pytest.mark.parametrize("received, sent", [(TRACE, TRACE), ({"traceparent": "damaged"}, {}), ({}, {})])
def test_a_service_without_an_sdk_passes_on_a_valid_trace(received, sent):
    bus = quipu.Bus("test")

    @bus.queue("bank").on(topic="fees")
    def pay(cents: int):
        assert _trace.headers() == sent

    assert Fake(bus).deliver(quipu.Message(120, topic="fees", headers=received)) == "ack"
    assert _trace.headers() == {}


def test_each_handler_and_step_is_a_child_of_the_span_that_caused_it(cluster):
    (output,) = cluster.python(Path(__file__).with_name("traced.py")).finish()
    spans = json.loads(output)
    chain = [spans.pop(it) for it in ("request", "process traced.first", "process traced.second")]
    chain += spans.values()

    for parent, child in pairwise(chain):
        assert child["parent_id"] == parent["context"]["span_id"], child["name"]
        assert child["kind"] == "SpanKind.CONSUMER"
        assert child["attributes"]["messaging.consumer.group.name"] == "traced"
    assert [it["status"]["status_code"] for it in chain] == ["UNSET", "UNSET", "UNSET", "ERROR"]
