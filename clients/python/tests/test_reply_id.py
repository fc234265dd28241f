"""Derived ids. The Rust SDK checks the same vectors."""

import asyncio
import json
from pathlib import Path

import pytest

from quipu import Conflict
from quipu._errors import unreachable
from quipu._events.ids import DerivedIds, reply_id

PAGE = Path(__file__).resolve().parents[3] / "docs/formats/envelope.md"


def test_the_vectors_follow_from_the_description():
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    vectors = [json.loads(it) for it in lines if it.startswith('{"position"')]
    assert vectors
    for it in vectors:
        assert reply_id(it["position"], [it["group"], *it["handled"], *it["reply"]]) == it["id"]


@pytest.mark.parametrize(
    ("error", "heir"),
    [
        (unreachable("lost", is_sent=True), "same"),
        (unreachable("refused", is_sent=False), "same"),
        (asyncio.CancelledError(), "same"),
        (Conflict({"title": "STREAM_CONFLICT", "status": 409}), "other"),
    ],
)
def test_only_a_conflict_leaves_the_id_of_a_failed_call_to_other_content(error, heir):
    ids = DerivedIds("event")
    with pytest.raises(type(error)), ids.reserve("a", content="same") as failed:
        raise error

    with (
        ids.reserve("a", content="other") as other,
        ids.reserve("a", content="same") as same,
        ids.reserve("a", content="same") as concurrent,
    ):
        assert failed == {"same": same, "other": other}[heir]
        assert len({other, same, concurrent}) == 3
