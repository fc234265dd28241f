"""Derived ids. The Rust SDK checks the same vectors."""

import json
from pathlib import Path

import pytest

from quipu._events.ids import DerivedIds, reply_id

PAGE = Path(__file__).resolve().parents[3] / "docs/formats/envelope.md"


def test_the_vectors_follow_from_the_description():
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    vectors = [json.loads(it) for it in lines if it.startswith('{"position"')]
    assert vectors
    for it in vectors:
        assert reply_id(it["position"], [it["group"], *it["handled"], *it["reply"]]) == it["id"]


def test_concurrent_calls_get_their_own_ids_and_a_failed_call_uses_none():
    ids = DerivedIds("event")
    with pytest.raises(OSError), ids.reserve("a") as failed:
        raise OSError
    with ids.reserve("a") as first, ids.reserve("a") as second:
        assert failed == first != second
