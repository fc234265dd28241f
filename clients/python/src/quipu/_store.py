"""Aggregates: the streams of a store, their snapshots, and replay."""

import asyncio
import inspect
from collections.abc import Iterable, Iterator, Mapping
from datetime import date
from enum import Enum
from typing import Any, TypeVar, Unpack
from uuid import UUID, uuid5

from ._event import Event
from ._http import RETRY_WAIT, QuipuError, log, nodes, position, retry, route
from ._publish import Attributes, new_record, text
from ._worker import Handler

A = TypeVar("A")
SNAPSHOT_INTERVAL = 100
# In seconds. A load can do without snapshots, so it does not retry them for long.
SNAPSHOT_WAIT = 2.0


class Conflict(QuipuError):
    """The aggregate is at another version, and nothing was stored. Rebuild it, and decide again."""

    @property
    def actual(self) -> int:
        """The aggregate's version, which is 0 if it has no events."""
        return int(self.problem["fields"]["actual"])


class EventStore:
    """A store, in which each aggregate is the stream of its id. The first append creates the store."""

    def __init__(self, name: str) -> None:
        if not isinstance(name, str):
            raise TypeError(f'the name is a {type(name).__name__}: pass that of the store, such as "patients"')
        self.name, self._snapshots = name, f"{name}.snapshots"

    async def append_event(
        self,
        aggregate_type: str,
        aggregate_id: object,
        event_type: str | Enum,
        event_data: Any,
        tenant_id: object = None,
        version: int | None = None,
        metadata: Mapping[str, object] | None = None,
        **attributes: Unpack[Attributes],
    ) -> str:
        """Stores an event once, even if a request is retried, and returns its id.

        Args:
            version: The version that the event gets: 1 for a new aggregate, or else `aggregate.version + 1`.
                Raises `Conflict` if it is not the next one. Without it, there is no check.
            metadata: It is stored as text in the event's `headers`.
        """
        events = [(event_type, event_data)]
        ids = await self.append_events(aggregate_type, aggregate_id, events, tenant_id, version, metadata, **attributes)
        return ids[0]

    async def append_events(
        self,
        aggregate_type: str,
        aggregate_id: object,
        events: Iterable[tuple[str | Enum, Any]],
        tenant_id: object = None,
        version: int | None = None,
        metadata: Mapping[str, object] | None = None,
        **attributes: Unpack[Attributes],
    ) -> list[str]:
        """Stores pairs of a type and its data, all or none. `version` and `event_id` are those of the first."""
        if version is not None and version < 1:
            raise ValueError(f"version is {version}: pass the one that the event gets, which counts from 1")
        headers = {name: text(it) for name, it in (metadata or {}).items()} | {"ce_aggregatetype": text(aggregate_type)}
        attributes.setdefault("key", None)
        records: list[dict[str, Any]] = []
        for pair in events:
            if isinstance(pair, Mapping | str):
                raise TypeError("pass each event as a pair: (event_type, event_data)")
            event_type, data = pair
            records.append(record := new_record(event_type, tenant_id, data, attributes))
            record["headers"] = headers | record["headers"]
            if len(records) > 1 and attributes.get("event_id") is not None:
                # A readable suffix could equal another id of the caller, whose event would then be dropped.
                record["headers"]["ce_id"] = str(uuid5(UUID(int=len(records)), record["headers"]["ce_id"]))
        if not records:
            return []
        body = {"expected": "any" if version is None else version - 1, "events": records}
        await asyncio.to_thread(request, "POST", self.name, aggregate_id, params={"create": "true"}, json=body)
        return [it["headers"]["ce_id"] for it in records]

    def get_events(self, aggregate_id: object, from_version: int = 1) -> list[Event]:
        """The events of an aggregate, including every append that has returned."""
        return list(read(self.name, aggregate_id, from_version))

    def rebuild_aggregate(self, aggregate_id: object, aggregate_class: type[A]) -> A:
        """Calls `apply(event)` for each event, and sets `version`, which is 0 if there is none.

        The constructor takes nothing, or the id. `apply` changes the aggregate, or returns a new one. If the
        class has `to_snapshot` and `from_snapshot`, this starts at the last snapshot, and saves one for every
        100 events. Their tag is the class attribute `snapshot_tag`, or else the events' `aggregate_type`.
        """
        kind: Any = aggregate_class
        if inspect.iscoroutinefunction(kind.apply):
            raise TypeError(f"{kind.__name__}.apply is a coroutine: remove `async`")
        aggregate, start = self._restore(aggregate_id, kind) or (construct(kind, aggregate_id), 0)
        object.__setattr__(aggregate, "version", start)
        snapshot = None
        for version, event in enumerate(read(self.name, aggregate_id, start + 1), start + 1):
            aggregate = new if isinstance(new := aggregate.apply(event), kind) else aggregate
            object.__setattr__(aggregate, "version", version)
            if version % SNAPSHOT_INTERVAL == 0 and hasattr(kind, "to_snapshot") and hasattr(kind, "from_snapshot"):
                try:
                    snapshot = new_snapshot(tag_of(kind, event), event, aggregate.to_snapshot(), event.tenant_id)
                except Exception as error:
                    log.warning("cannot take a snapshot of %s: %r", aggregate_id, error)
        if snapshot:
            try:
                request("POST", self._snapshots, aggregate_id, SNAPSHOT_WAIT, **snapshot)
            except QuipuError as error:
                log.warning("cannot save a snapshot of %s: %s", aggregate_id, error)
        rebuilt: A = aggregate
        return rebuilt

    async def save_snapshot(
        self, aggregate_type: str, aggregate_id: object, state: Any, version: int, tenant_id: object = None
    ) -> None:
        """Stores the state at a version for 30 days. `aggregate_type` is its tag.

        Raises `TypeError` if JSON would change the state.
        """
        if not (event := await asyncio.to_thread(self._event, aggregate_id, version)):
            raise ValueError(f"{aggregate_id} has no version {version!r}: pass that of the rebuilt aggregate")
        snapshot = new_snapshot(text(aggregate_type), event, state, tenant_id)
        await asyncio.to_thread(request, "POST", self._snapshots, aggregate_id, **snapshot)

    def get_snapshot(self, aggregate_id: object) -> dict[str, Any] | None:
        """The `state`, `version` and `aggregate_type` of the last snapshot, if it belongs to the stored events."""
        found = self._snapshot(aggregate_id, RETRY_WAIT)
        return found[0] if found else None

    async def delete_aggregate(self, aggregate_id: object, version: int | None = None) -> None:
        """Ends an aggregate that is at `version`. Its id cannot be used again, and a replay still has its events."""
        parameters = {} if version is None else {"expected": version}
        try:
            await asyncio.to_thread(request, "DELETE", self.name, aggregate_id, params=parameters)
        except QuipuError as error:
            if error.code != "STREAM_DELETED":
                raise

    async def replay_events(
        self,
        tenant_id: object,
        event_handler: Handler,
        from_date: date | None = None,
        to_date: date | None = None,
        event_types: Iterable[str | Enum] | None = None,
    ) -> int:
        """Calls the handler for the stored events, in order for each aggregate, and returns their number.

        A `tenant_id` of `None` selects all tenants. `to_date` is exclusive. A time without a zone is local.
        """
        if isinstance(event_types, str | Enum):
            event_types = [event_types]
        types = None if event_types is None else set(map(text, event_types))
        parameters, count = {"limit": "1000"}, 0
        parameters |= {name: position(it) for name, it in (("from", from_date), ("until", to_date)) if it}

        def fetch() -> Any:
            return nodes().send("GET", route(self.name, "records"), params=parameters)

        while True:
            try:
                page = await asyncio.to_thread(retry, f"read {self.name}", fetch)
            except QuipuError as error:
                if error.code == "UNKNOWN_TOPIC" and "after" not in parameters:
                    return 0
                raise
            for event in map(Event, page["records"]):
                if "quipu-deleted" in event.headers:
                    continue
                is_own = tenant_id is None or event.tenant_id == text(tenant_id)
                if is_own and (types is None or event.event_type in types):
                    count += 1
                    if inspect.isawaitable(result := event_handler(event)):
                        await result
            if not page["has_more"]:
                return count
            parameters["after"] = page["after"]

    def _event(self, aggregate_id: object, version: int) -> Event | None:
        event = next(read(self.name, aggregate_id, version, limit=1), None)
        return event if event and event.version == version else None

    def _snapshot(self, aggregate_id: object, seconds: float) -> tuple[dict[str, Any], Event] | None:
        """The last snapshot, and the event at its version."""
        last = next(read(self._snapshots, aggregate_id, "last", seconds=seconds), None)
        match last and last.payload:
            case {"tag": tag, "revision": int(version), "event_id": event_id, "state": state} if version > 0:
                if (event := self._event(aggregate_id, version)) and event.event_id == event_id:
                    return {"aggregate_type": tag, "version": version, "state": state}, event
        return None

    def _restore(self, aggregate_id: object, kind: Any) -> tuple[Any, int] | None:
        try:
            if hasattr(kind, "from_snapshot") and (found := self._snapshot(aggregate_id, SNAPSHOT_WAIT)):
                snapshot, event = found
                if (tag := snapshot["aggregate_type"]) != tag_of(kind, event):
                    log.info("the snapshot of %s is not used, because its tag is %r", aggregate_id, tag)
                elif isinstance(aggregate := kind.from_snapshot(snapshot["state"]), kind):
                    return aggregate, snapshot["version"]
                else:
                    raise TypeError(f"from_snapshot must return a {kind.__name__}")
        except Exception as error:
            log.warning("reading all events of %s, because no snapshot is usable: %s", aggregate_id, error)
        return None


def request(method: str, store: str, stream: object, seconds: float = RETRY_WAIT, **options: Any) -> Any:
    if stream is None or isinstance(stream, bytes):
        raise TypeError(f"aggregate_id is {stream!r}: use a text, a number or a UUID")
    path = route(store, "streams", text(stream))
    # A dead node can use up all the time, so each node gets an attempt.
    attempts = len(nodes().urls)
    try:
        return retry(f"reach {stream} in {store}", lambda: nodes().send(method, path, **options), seconds, attempts)
    except QuipuError as error:
        if error.code == "STREAM_CONFLICT":
            raise Conflict(error.problem) from None
        raise


def read(
    store: str, stream: object, start: int | str, limit: int = 1000, seconds: float = RETRY_WAIT
) -> Iterator[Event]:
    while True:
        try:
            page = request("GET", store, stream, seconds, params={"from": start, "limit": limit})
        except QuipuError as error:
            if error.code == "UNKNOWN_TOPIC" and start in (0, 1, "last"):
                return
            raise
        yield from map(Event, page["events"])
        if not page["has_more"]:
            return
        start = page["events"][-1]["revision"] + 1


def construct(kind: Any, aggregate_id: object) -> Any:
    try:
        inspect.signature(kind).bind()
    except TypeError:
        return kind(aggregate_id)
    return kind()


def tag_of(kind: Any, event: Event) -> str:
    return text(getattr(kind, "snapshot_tag", None) or event.aggregate_type or kind.__name__)


def check_round_trip(value: Any, path: str, seen: dict[int, str]) -> None:
    """Compares types, because an enum member or a `defaultdict` equals what JSON makes of it."""
    if type(value) in (dict, list) and (first := seen.setdefault(id(value), path)) != path:
        raise TypeError(f"JSON would change {path} into a copy of {first}: store it once, or copy it")
    if type(value) is dict:
        for key, it in value.items():
            if type(key) is not str:
                raise TypeError(f"JSON would change the key {key!r} of {path}: use a str")
            check_round_trip(it, f"{path}[{key!r}]", seen)
    elif type(value) is list:
        for index, it in enumerate(value):
            check_round_trip(it, f"{path}[{index}]", seen)
    elif value is not None and type(value) not in (str, int, float, bool):
        raise TypeError(f"JSON would change the {type(value).__name__} at {path}: use a dict, list, str or number")


def new_snapshot(tag: str, event: Event, state: Any, tenant_id: object) -> dict[str, Any]:
    """The request that stores a snapshot, in the format of the Rust library."""
    check_round_trip(state, "state", {})
    value = {"tag": tag, "revision": event.version, "event_id": event.event_id, "state": state}
    body = {"expected": "any", "events": [new_record("Snapshot", tenant_id, value, {"key": None})]}
    return {"params": {"create": "true", "retention": "30d", "encode": "false"}, "json": body}
