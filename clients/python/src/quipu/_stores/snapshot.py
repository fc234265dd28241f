"""Snapshots of a stream's state, in the format of docs/formats/envelope.md."""

import dataclasses
from contextlib import suppress
from typing import Any, NamedTuple, cast

from pydantic import BaseModel, PositiveInt

from .._errors import DecodeError
from .._events.envelope import Message, enveloped
from .._events.event import Meta, adapter, read_meta, read_value, to_json
from .._events.ids import random_id
from .stream import Stream

RETENTION = "30d"
# Several classes can fold one stream, so the snapshot of a class need not be the last one.
SEARCHED_MAX = 8


class Snapshot(NamedTuple):
    """The state of a stream at a revision.

    Attributes:
        state: A JSON value.
        revision: That of the last event that the state includes.
        tag: Names the layout of the state, and the code that computed it.
    """

    state: Any
    revision: int
    tag: str


class Stored(BaseModel):
    tag: str
    revision: PositiveInt
    event_id: str
    state: Any


def snapshots_of(stream: Stream) -> Stream:
    return dataclasses.replace(stream, store=f"{stream.store}.snapshots")


async def append_snapshot(stream: Stream, state: Any, tag: str, last: Meta) -> None:
    value = {"tag": tag, "revision": last.revision, "event_id": last.id, "state": state}
    target = snapshots_of(stream)
    # A derived id would drop the newer snapshot of a redelivery.
    message = Message(value, topic=target.store, key=target.name, type="Snapshot", tenant=last.tenant, id=random_id())
    with enveloped([message], stream.nodes.service) as records:
        await target.append(records, "any", RETENTION)


async def find_snapshot(stream: Stream, tag: str | None) -> Snapshot | None:
    """The last snapshot with this tag, or with any, if it belongs to the stored events."""
    records, _ = await snapshots_of(stream).read("last")
    found = last_with_tag(records, tag)
    if records and not found:
        found = await search_before(snapshots_of(stream), records[0]["revision"], tag)
    if not found:
        return None

    last = await event_at(stream, found.revision)
    if last is None or last.id != found.event_id:
        return None
    return Snapshot(found.state, found.revision, found.tag)


async def search_before(snapshots: Stream, end: int, tag: str | None) -> Stored | None:
    """The last match among the snapshots just before the revision `end`. They can take several pages."""
    found: Stored | None = None
    first = max(1, end - SEARCHED_MAX)
    has_more = True
    while has_more and first < end:
        records, has_more = await snapshots.read(first, end - first)
        found = last_with_tag(records, tag) or found
        first += len(records)
    return found


def last_with_tag(records: list[dict[str, Any]], tag: str | None) -> Stored | None:
    for record in reversed(records):
        with suppress(DecodeError):
            stored: Stored = read_value(record, Stored)
            if tag in (None, stored.tag):
                return stored
    return None


async def event_at(stream: Stream, revision: int) -> Meta | None:
    records, _ = await stream.read(revision, limit=1)
    return read_meta(records[0]) if records else None


def encode_state(state: object, cls: Any) -> Any:
    """The state as a JSON value. Raises `TypeError` unless `decode_state` returns the same state."""
    value = adapter(cls).dump_python(state, mode="json", by_alias=True, round_trip=True)
    check_same(state, decode_state(value, cls), "state", {})
    return value


def decode_state(value: Any, cls: Any) -> Any:
    return adapter(cls).validate_json(to_json(value))


def check_same(before: object, after: object, path: str, seen: dict[int, str]) -> None:
    """Also compares types, because an enum member or a `defaultdict` equals what JSON makes of it."""
    is_mutable = type(before).__hash__ is None
    if is_mutable and (first := seen.setdefault(id(before), path)) != path:
        raise TypeError(f"JSON would change {path} into a copy of {first}: store it once, or copy it")

    old = parts(before)
    new = parts(after)
    is_equal = old.keys() == new.keys() if old else before == after
    if type(before) is not type(after) or not is_equal:
        raise TypeError(f"JSON would change the {type(before).__name__} at {path}: use fields with exact types")

    for name, part in old.items():
        check_same(part, new[name], f"{path}[{name!r}]", seen)


def parts(value: object) -> dict[Any, object]:
    if isinstance(value, dict):
        return cast(dict[Any, object], value)
    if isinstance(value, list | tuple):
        return dict(enumerate(cast(list[object], value)))
    if isinstance(value, BaseModel):
        return vars(value) | (value.model_extra or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(value):
        fields = {it.name: getattr(value, it.name) for it in dataclasses.fields(value)}
        return {**getattr(value, "__dict__", {}), **fields}
    return {}
