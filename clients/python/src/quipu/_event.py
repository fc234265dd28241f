"""A received event, and the ways to settle it."""

import json
from collections.abc import Mapping
from contextvars import ContextVar
from datetime import datetime, timedelta
from enum import Enum
from functools import cached_property
from typing import Any, NamedTuple

from ._http import RESPONSE_WAIT, RETRY_WAIT, Nodes, QuipuError, log, retry
from ._ids import DerivedIds


class Cause(NamedTuple):
    event_id: str
    correlation_id: str | None
    request_ids: DerivedIds


# The event or task that is being handled. It is the cause of the events that its handler publishes.
handled: ContextVar[Cause | None] = ContextVar("handled", default=None)


class Reject(Exception):
    """Raise it to fail without a retry. A handler's event becomes a dead letter, and a saga's step fails.

    In a saga, it also states that this attempt had no effect, and needs no compensation.
    """


class Defer(Exception):
    """Raise it in a handler to get the event again after `pause` seconds. This uses no attempt."""

    def __init__(self, pause: float | timedelta = 1.0) -> None:
        super().__init__(pause)
        self.pause = pause if isinstance(pause, timedelta) else float(pause)


class UndecodableError(ValueError):
    """The schema of an event is unavailable, does not fit the event, or access to it is denied."""


class Lock:
    retry_wait = RETRY_WAIT

    def __init__(self, nodes: Nodes, path: str, delivery: dict[str, Any]) -> None:
        self.nodes, self.path, self.receipt, self.is_held = nodes, path, delivery["receipt"], True
        self.seconds: float = delivery["lock_ms"] / 1000
        self.renewal_interval = self.seconds / 3

    def settle(self, verdict: str, **details: Any) -> None:
        """Sends only the first final verdict, so an event whose dead letter was not stored is never acknowledged."""
        # If a node hangs, another one must be tried before the lock expires.
        timeout = RESPONSE_WAIT if "error" in details else min(max(self.renewal_interval, 1), RESPONSE_WAIT)
        if self.is_held:
            if verdict != "renew":
                self.is_held = False
            seconds = self.renewal_interval if self.is_held else self.retry_wait
            retry(f"send {verdict!r} to {self.path}", lambda: self.send(verdict, details, timeout), seconds)

    def send(self, verdict: str, details: dict[str, Any], timeout: float) -> None:
        body = [{"receipt": self.receipt, "verdict": verdict, **details}]
        (result,) = self.nodes.send("POST", f"{self.path}/settle", json=body, timeout=timeout)["results"]
        if "error" not in result:
            return
        error = QuipuError(result["error"])
        limit = error.problem.get("fields", {}).get("limit") if error.code == "INVALID_DELAY" else None
        if limit is None or details.get("pause") in (None, f"{limit}ms"):
            raise error
        log.warning("the pause is shortened: %s", error)
        self.send(verdict, {**details, "pause": f"{limit}ms"}, timeout)


class TypeName(str):
    """The type of an event. It also equals an enum member with this `value`."""

    @property
    def value(self) -> str:
        return str(self)

    def __eq__(self, other: object) -> bool:
        return bool(self.value == (str(other.value) if isinstance(other, Enum) else other))

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__


class Event:
    """An event of a topic. `event["name"]` is short for `event.payload["name"]`.

    Attributes:
        event_id: The same for each delivery, and for the copies that a retried publish has stored.
        deliveries: Counts from 1.
        version: In a store, the revision of the event in the stream `aggregate_id`.
        author: In a store, the login that stored the event. `source_user_id` is only what a publisher claims.
        record: The record as the HTTP API returns it.
    """

    def __init__(self, record: dict[str, Any], lock: Lock | None = None) -> None:
        self.record, self._lock = record, lock
        self.topic: str = record["topic"]
        self.partition: int = record["partition"]
        self.offset: int = record["offset"]
        self.deliveries: int = record.get("deliveries", 1)
        self.key: str | bytes | None = content(record["key"])
        self.headers: dict[str, str | bytes | None] = {name: content(it) for name, it in record["headers"]}

        def attribute(name: str, header: str) -> str | None:
            value = record.get("envelope", {}).get(name) or self.headers.get(header)
            return value if isinstance(value, str) else None

        position = attribute("id", "quipu-redrive-origin") or f"{self.topic}/{self.partition}@{self.offset}"
        self.event_id = attribute("id", "ce_id") or position
        name = attribute("type", "ce_type") or text_field(record.get("decoded", record["value"]), "type")
        if "quipu-deleted" in self.headers:
            name = "StreamDeleted"
        self.event_type = None if name is None else TypeName(name)
        self.version: int | None = record.get("revision")
        self.author: str | None = record.get("author")
        self.aggregate_id, self.aggregate_type = self.key, attribute("aggregatetype", "ce_aggregatetype")
        self.tenant_id = attribute("tenant", "ce_tenant")
        self.source_service = attribute("source", "ce_source")
        self.source_user_id = attribute("user", "ce_authid")
        self.correlation_id = attribute("correlation_id", "ce_correlationid")
        self.causation_id = attribute("causation_id", "ce_causationid")

    @property
    def timestamp(self) -> datetime:
        """When the event was published."""
        try:
            return datetime.fromisoformat(self.record.get("envelope", {}).get("time") or self.record["timestamp"])
        except ValueError:  # A publisher can state a year that `datetime` lacks.
            return datetime.fromisoformat(self.record["timestamp"])

    @cached_property
    def payload(self) -> Any:
        """The parsed JSON, or else text, or else bytes. Raises `UndecodableError`."""
        if "decoded" in self.record:
            return self.record["decoded"]
        if "schema_error" in self.record:
            raise UndecodableError(f"cannot decode {self}: {self.record['schema_error']}")
        value = content(self.record["value"])
        if text_field(value, "specversion") and "ce_type" not in self.headers:
            return value.get("data", value)
        try:
            return json.loads(value) if isinstance(value, str) else value
        except (ValueError, RecursionError):
            return value

    def __getitem__(self, name: str) -> Any:
        return self.payload[name]

    def __repr__(self) -> str:
        return f"<Event {self.topic}/{self.partition}@{self.offset}>"


def content(value: Any) -> Any:
    return bytes.fromhex(value["hex"]) if isinstance(value, dict) and value.keys() == {"hex"} else value


def text_field(value: Any, name: str) -> str | None:
    return value[name] if isinstance(value, Mapping) and isinstance(value.get(name), str) else None


def failure(error: BaseException | str) -> dict[str, str]:
    return {"error": str(error)[:2000].encode(errors="replace").decode(), "error_type": type(error).__name__}


def lock_of(event: Event) -> Lock:
    if event._lock is None:
        raise ValueError(f"{event} was not received from a queue, so it cannot be settled")
    return event._lock


def ack(event: Event) -> None:
    """Acknowledges an event now. Without this call, that happens when its handler returns."""
    lock_of(event).settle("ack")


class DeadLetterHandler:
    """Stores dead letters on request."""

    def send_to_dlq(
        self,
        event: Event,
        error: BaseException | str,
        retry_count: int | None = None,
        metadata: Mapping[str, object] | None = None,
    ) -> None:
        """Moves the event that is being handled to its queue's dead-letter topic, and blocks until it is stored.

        `metadata` and `retry_count` become headers. After a `QuipuError`, the event stays in the queue.
        Metadata that is invalid or too large is replaced by `metadata_error`.
        """
        pairs = {
            name: str(it) for name, it in {"retry_count": retry_count, **(metadata or {})}.items() if it is not None
        }
        if not lock_of(event).is_held:
            raise ValueError(f"{event} is already settled: call this once in its handler, and without `ack`")
        try:
            lock_of(event).settle("reject", metadata=pairs, **failure(error))
        except QuipuError as failed:
            if not pairs or failed.problem["status"] not in (400, 413):
                raise
            lock_of(event).is_held = True
            lock_of(event).settle("reject", metadata={"metadata_error": str(failed)[:500]}, **failure(error))


def get_dlq_handler() -> DeadLetterHandler:
    """Returns the object whose `send_to_dlq` stores a dead letter."""
    return DeadLetterHandler()
