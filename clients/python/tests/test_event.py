"""Encoding, decoding and bad input, without a node."""

import json
import math
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pytest
from pydantic import BaseModel, Field

import quipu
from quipu._calls.http import Node
from quipu._events.event import read_meta, read_value, to_json

pytestmark = pytest.mark.quick


@quipu.event(topic="fees")
class Fee(BaseModel):
    amount: float = Field(alias="Amount")


@quipu.event(topic="fees", key="permit")
@dataclass
class Waived:
    permit: str


class Undeclared(Fee):
    pass


FEE = Fee(Amount=1)
bus = quipu.Bus("test")

BAD_INPUT = [
    ("no time zone", lambda: bus.publish(FEE, at=datetime(2030, 1, 1))),
    ("pass a datetime", lambda: bus.publish(FEE, at=60)),
    ("either `after` or `at`", lambda: bus.publish(FEE, after=1, at=datetime.now(UTC))),
    ("after is -1", lambda: bus.publish(FEE, after=-1)),
    ("after is '1h'", lambda: bus.publish(FEE, after="1h")),
    ("after is infinite", lambda: bus.publish(FEE, after=math.inf)),
    ("timeout is nan", lambda: bus.publish(FEE, timeout=math.nan)),
    ("timeout is None", lambda: bus.publish(FEE, timeout=None)),
    ("'ce_id' is reserved", lambda: bus.publish(FEE, headers={"ce_id": "1"})),
    ("'quipu-due' is reserved", lambda: bus.publish(FEE, headers={"quipu-due": "1"})),
    ("'content-type' is reserved", lambda: bus.publish(FEE, headers={"content-type": "text/plain"})),
    ("use strings", lambda: bus.publish(FEE, headers={"pages": 1})),
    ("id has 0 bytes", lambda: bus.publish(FEE, id="")),
    ("tenant has 514 bytes", lambda: bus.publish(FEE, tenant="ü" * 257)),
    ("use 1 to 256", lambda: bus.publish(FEE, correlation_id="x" * 257)),
    ("handled_by has 0 bytes", lambda: bus.publish(FEE, handled_by="")),
    ("key is a list", lambda: bus.publish(FEE, key=[])),
    ("dict has no topic", lambda: bus.publish({})),
    ("Undeclared has no topic", lambda: bus.publish(Undeclared(Amount=1))),
    ("is a class", lambda: bus.publish(Fee, topic="fees")),
    ("cannot encode this dict", lambda: bus.publish({"a": object()}, topic="fees")),
    ("cannot encode this Waived", lambda: bus.publish(Waived(7))),
    ("Waived.permit is None", lambda: bus.publish(Waived(None), key="a")),
    ("not JSON compliant", lambda: bus.publish([math.nan], topic="fees")),
    ("not JSON compliant", lambda: bus.publish(Fee(Amount=math.inf))),
    ("has no topic", lambda: bus.publish_many([FEE] * 1001 + [{}])),
    ("a single value", lambda: bus.publish_many(FEE, topic="fees")),
    ("ticket is damaged", lambda: bus.cancel("fees~3")),
    ("no field 'permit'", lambda: quipu.event(key="permit")(Undeclared)),
    ("not a Pydantic model", lambda: quipu.event()(dict)),
    ("version is 0", lambda: quipu.event(version=0)),
    ("name has 0 bytes", lambda: quipu.Bus("")),
    ("use its HTTP port", lambda: quipu.Bus("test", url="amqp://localhost").publish(FEE)),
    ("one line", lambda: quipu.Bus("test", token="a\nb").publish(FEE)),
]


@pytest.mark.parametrize(("message", "call"), BAD_INPUT)
def test_bad_input_is_rejected_before_any_request(message, call, monkeypatch):
    monkeypatch.delattr(Node, "send")
    pytest.raises((TypeError, ValueError), call).match(message)


def record(value, **fields):
    position = {"topic": "fees", "partition": 0, "offset": 7, "timestamp": "2026-01-01T00:00:00Z"}
    return position | {"key": None, "value": json.dumps(value), "headers": []} | fields


def test_each_form_of_an_envelope_is_read():
    data = json.loads(to_json(FEE))
    structured = {"specversion": "1.0", "id": "E-1", "type": "Fee"}
    binary = [["ce_type", "Fee"], ["ce_id", "E-1"]]
    for stored, event_id in [
        (record(data, headers=binary), "E-1"),
        (record(structured | data | {"data": 0}, headers=binary), "E-1"),
        (record("encoded", headers=binary, decoded=data), "E-1"),
        (record(structured | {"data": data}), "E-1"),
        (record(structured | {"data_base64": "eyJBbW91bnQiOjF9"}), "E-1"),
        (record({"type": "Fee", "data": data}), "fees/0@7"),
        (record({"type": "Fee"} | data, headers=[["quipu-redrive-origin", "fees/0@1"]]), "fees/0@1"),
    ]:
        meta = read_meta(stored)
        assert (meta.type, meta.id, read_value(stored, Fee)) == ("Fee", event_id, FEE)


def test_an_event_that_cannot_be_decoded_still_has_its_meta():
    for stored, annotation in [
        (record({}, timestamp="-000001-01-01T00:00:00Z"), Fee),
        (record(None) | {"value": "[" * 100_000}, Fee),
        (record({"Amount": 1}, envelope={"version": 2}), Fee),
        (record({"Amount": 1}, envelope={"error": "type is null"}, headers=[["ce_type", None]]), Fee),
        (record("encoded", schema_error="denied", key={"hex": "ff"}), Any),
    ]:
        assert read_meta(stored).offset == 7
        pytest.raises(quipu.DecodeError, read_value, stored, annotation).match("fees/0@7")


def test_many_invalid_fields_give_a_short_error():
    error = pytest.raises(quipu.DecodeError, read_value, record([{}] * 5000), list[Fee]).value
    assert str(error) == "cannot decode fees/0@7: 5000 validation errors for list[Fee]"
