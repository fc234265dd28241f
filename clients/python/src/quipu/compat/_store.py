"""Aggregates, their snapshots, and replay."""

import inspect
import os
from annotationlib import Format
from datetime import datetime
from enum import Enum
from typing import Any

from quipu import Message

from ._event import Event, Handler
from ._names import shared_bus, text


class EventStore:
    """The store `QUIPU_STORE`, in which each aggregate is the stream of its id.

    Args:
        db: The name of another store. A database session is ignored: an append is not part of its transaction.
    """

    def __init__(self, db: object = None) -> None:
        name = db if isinstance(db, str) else os.environ.get("QUIPU_STORE") or "stored_events"
        self._store = shared_bus().store(name)

    async def append_event(
        self,
        aggregate_type: str,
        aggregate_id: object,
        event_type: str | Enum,
        event_data: Any,
        tenant_id: object,
        version: int,
    ) -> str:
        """Stores an event as `version`, and returns its id. Raises `quipu.Conflict` unless that version is next."""
        if version < 1:
            raise ValueError(f"version is {version}: pass the one that the event gets, which counts from 1")

        headers = {"aggregate-type": aggregate_type}
        message = Message(event_data, type=text(event_type), tenant=text(tenant_id), headers=headers)
        appended = await self._store.aio.append(text(aggregate_id), [message], expected=version - 1)
        return appended.ids[0]

    def rebuild_aggregate[A](self, aggregate_id: object, aggregate_class: type[A]) -> A:
        """Calls `apply(event)` for every event, and sets `version`, which is 0 if there is none.

        The constructor takes nothing, or the id. `apply` changes the aggregate, or returns a new one.
        """
        aggregate: Any = construct(aggregate_class, aggregate_id)
        if inspect.iscoroutinefunction(aggregate.apply):
            raise TypeError(f"{aggregate_class.__name__}.apply is a coroutine: remove `async`")

        # The class may be frozen.
        object.__setattr__(aggregate, "version", 0)
        for payload, meta in self._store.events(text(aggregate_id)):
            result = aggregate.apply(Event(payload, meta))
            if isinstance(result, type(aggregate)):
                aggregate = result
            object.__setattr__(aggregate, "version", meta.revision)

        rebuilt: A = aggregate
        return rebuilt

    async def save_snapshot(
        self, aggregate_type: str, aggregate_id: object, state: Any, version: int, tenant_id: object = None
    ) -> None:
        """Stores the JSON state at a version for 30 days. The aggregate's events already have the tenant."""
        await self._store.aio.save_snapshot(text(aggregate_id), state, revision=version, tag=aggregate_type)

    def get_snapshot(self, aggregate_id: object) -> dict[str, Any] | None:
        """Returns the `state`, `version` and `aggregate_type` of the last snapshot."""
        snapshot = self._store.snapshot(text(aggregate_id))
        if snapshot is None:
            return None
        return {"state": snapshot.state, "version": snapshot.revision, "aggregate_type": snapshot.tag}

    async def replay_events(
        self,
        tenant_id: object,
        event_handler: Handler,
        from_date: datetime | None = None,
        event_types: list[Any] | None = None,
    ) -> None:
        """Calls the handler for a tenant's events, in order for each aggregate. A time without a zone is local."""
        if isinstance(event_types, str):
            raise TypeError(f"event_types is {event_types!r}: pass a list")

        tenant = text(tenant_id)
        types = None if event_types is None else {text(it) for it in event_types}
        async for page in self._store.aio.read(start=from_date.astimezone() if from_date else "earliest"):
            for payload, meta in page:
                if meta.tenant != tenant or (types is not None and meta.type not in types):
                    continue
                result = event_handler(Event(payload, meta))
                if inspect.isawaitable(result):
                    await result


def construct(aggregate_class: Any, aggregate_id: object) -> Any:
    try:
        inspect.signature(aggregate_class, annotation_format=Format.FORWARDREF).bind()
    except TypeError:
        return aggregate_class(aggregate_id)
    return aggregate_class()
