"""Folds a stream into the state of an aggregate, starting at a snapshot if its class has them."""

import asyncio
import hashlib
import inspect
import json
from concurrent.futures import Future
from dataclasses import replace
from functools import lru_cache
from typing import Any, TypeAliasType, Union, get_args, get_origin, get_type_hints

from pydantic import PydanticUserError

from .._calls.io import on_loop, spawn
from .._errors import DecodeError, log
from .._events.event import Meta, adapter, read_meta, read_value
from .._events.read import Selection
from .._time import TIMEOUT, Deadline
from .snapshot import append_snapshot, decode_state, encode_state, find_snapshot
from .stream import Stream

SNAPSHOT_INTERVAL = 100
# In seconds. A load can do without snapshots, so it does not wait long for them.
SNAPSHOT_WAIT = 2.0


class Aggregate:
    """What a load needs to know about a class."""

    def __init__(self, cls: Any) -> None:
        self.cls = cls
        self.name: str = cls.__qualname__
        self.tag = snapshot_tag(cls)

        apply = getattr(cls, "apply", None)
        if inspect.iscoroutinefunction(apply):
            raise TypeError(f"{self.name}.apply is a coroutine: remove `async`")
        parameters = list(inspect.signature(apply).parameters) if apply else []
        if len(parameters) not in (2, 3):
            raise TypeError(f"{self.name} needs a method `apply(self, event)` or `apply(self, event, meta)`")
        self._takes_meta = len(parameters) == 3

        self._selection = Selection(members(event_annotation(apply, parameters[1])))

    def apply(self, state: Any, record: dict[str, Any]) -> Any:
        meta = read_meta(record)
        cls = self._selection.class_of(meta)
        if cls is None:
            raise DecodeError(
                f"revision {meta.revision} of {meta.topic}/{meta.key} has the type {meta.type}: "
                f"add its class to the annotation of {self.name}.apply"
            )

        event = read_value(record, cls)
        result = state.apply(event, meta) if self._takes_meta else state.apply(event)
        return result if isinstance(result, self.cls) else state


aggregate_of = lru_cache(maxsize=256)(Aggregate)


def event_annotation(apply: Any, parameter: str) -> Any:
    annotation = get_type_hints(apply).get(parameter)
    if annotation is None:
        raise TypeError(
            f"`{parameter}` of {apply.__qualname__} has no annotation: "
            "name its event classes, as in `Opened | Debited`, or `Any` for JSON values"
        )
    return annotation


def members(annotation: Any) -> list[Any]:
    """The types that a union names, also through `type` statements. Any other type is its only member."""
    if isinstance(annotation, TypeAliasType):
        return members(annotation.__value__)
    if get_origin(annotation) is Union:
        return [it for member in get_args(annotation) for it in members(member)]
    return [annotation]


def snapshot_tag(cls: Any) -> str | None:
    """Differs between classes, and changes with their fields. `None` if the class has no snapshots."""
    if "snapshot_version" in getattr(cls, "model_fields", ()):
        raise TypeError(f"{cls.__qualname__}.snapshot_version is a field: annotate it with `ClassVar[int]`")
    version = getattr(cls, "snapshot_version", None)
    if version is None:
        return None
    if type(version) is not int:
        raise TypeError(f"{cls.__qualname__}.snapshot_version is {version!r}: make it a `ClassVar[int]`")

    try:
        schema = json.dumps(adapter(cls).json_schema(), sort_keys=True)
    except PydanticUserError as error:
        raise TypeError(
            f"{cls.__qualname__} has no JSON schema for its snapshots: use a dataclass or a model"
        ) from error
    digest = hashlib.sha256(schema.encode()).hexdigest()
    return f"{cls.__module__}.{cls.__qualname__}.{version}.{digest[:16]}"


async def load(stream: Stream, cls: Any, limit: int | None) -> tuple[Any, int]:
    """The state and its revision, which is at most `limit`."""
    aggregate = aggregate_of(cls)
    empty = cls()
    state, restored = await restore(stream, aggregate, limit) or (empty, 0)

    revision = restored
    last = None
    has_more = True
    while has_more:
        records, has_more = await stream.read(revision + 1)
        for last in records:
            if revision == limit:
                return state, revision
            state = aggregate.apply(state, last)
            revision = last["revision"]

    if aggregate.tag and last and revision - restored >= SNAPSHOT_INTERVAL:
        await take_snapshot(stream, state, cls, aggregate.tag, read_meta(last))
    return state, revision


def snapshot_wait(stream: Stream) -> float:
    return min(SNAPSHOT_WAIT, stream.deadline.left / 2)


async def restore(stream: Stream, aggregate: Aggregate, limit: int | None) -> tuple[Any, int] | None:
    if aggregate.tag is None:
        return None

    try:
        found = await find_snapshot(replace(stream, deadline=Deadline(snapshot_wait(stream))), aggregate.tag)
        if found and (limit is None or found.revision <= limit):
            return decode_state(found.state, aggregate.cls), found.revision
    except Exception as error:  # noqa: BLE001
        log.warning("reading all events of %s, because no snapshot is usable: %s", stream, error)
    return None


async def take_snapshot(stream: Stream, state: object, cls: Any, tag: str, last: Meta) -> None:
    """Waits briefly, so that a short program saves it too. A slow append continues in the background."""
    try:
        value = encode_state(state, cls)
    except Exception as error:  # noqa: BLE001
        log.warning("cannot take a snapshot of %s: %s", stream, error)
        return

    async def save() -> None:
        try:
            await append_snapshot(replace(stream, deadline=Deadline(TIMEOUT)), value, tag, last)
        except Exception as error:  # noqa: BLE001
            log.warning("cannot save a snapshot of %s: %s", stream, error)

    async def wait(saving: Future[None]) -> None:
        await asyncio.wait([asyncio.wrap_future(saving)], timeout=snapshot_wait(stream))

    await on_loop(wait(spawn(save())))
