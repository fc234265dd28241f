"""Publishes single events."""

import asyncio
import dataclasses
import json
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from time import monotonic, sleep
from typing import Any, Literal, TypedDict, Unpack
from urllib.parse import quote
from uuid import UUID, uuid4

from ._event import handled, text_field
from ._http import RETRY_WAIT, QuipuError, duration, log, nodes, present, retry, route, service
from ._ticket import new_ticket

# In seconds. It is below `RESPONSE_WAIT`, after which a request moves to another node.
POLL_WAIT = 8.0


class Attributes(TypedDict, total=False):
    """The optional attributes of an event. They are stored as text."""

    event_id: object
    key: object
    source_service: object
    source_user_id: object
    correlation_id: object


@dataclasses.dataclass(frozen=True)
class Published:
    """A stored event. It has a `ticket` if it is delayed, and `handling` if `handled_by` was given."""

    event_id: str
    topic: str
    partition: int
    offset: int | None
    ticket: str | None = dataclasses.field(repr=False)
    handling: Literal["handled", "not_handled", "pending", "unknown"] | None


def new_event_id() -> str:
    """Returns a random UUID."""
    return str(uuid4())


def text(value: object) -> str:
    if isinstance(value, bytes | type):
        raise TypeError(f"{value!r} cannot be a type, key or id: pass a string")
    return str(value.value if isinstance(value, Enum) else value)


def to_json(value: object) -> object:
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    raise TypeError(f"a payload cannot contain {type(value).__name__}: convert it to a JSON value")


def encode(value: object) -> str:
    return json.dumps(value, default=to_json, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def new_record(event_type: object, tenant_id: object, payload: Any, given: Attributes) -> dict[str, Any]:
    """A record as the HTTP API accepts it. It gets its id here, so that every attempt sends the same."""
    if unknown := given.keys() - Attributes.__optional_keys__:
        raise TypeError(f"unknown arguments {sorted(unknown)}: use {sorted(Attributes.__optional_keys__)}")
    cause, user = handled.get(), given.get("source_user_id")
    event_id = new_event_id() if given.get("event_id") is None else given["event_id"]
    attributes = {
        "id": event_id,
        "type": event_type,
        "source": given.get("source_service") or service(),
        "tenant": tenant_id,
        "authid": user,
        "authtype": None if user is None else "app_user",
        "correlationid": given.get("correlation_id") or (cause and cause.correlation_id) or event_id,
        "causationid": cause and cause.event_id,
    }
    headers = {f"ce_{name}": text(it) for name, it in attributes.items() if it is not None}
    for name, value in headers.items():
        if not 0 < len(value.encode()) <= (limit := 256 if name == "ce_correlationid" else 512):
            raise ValueError(f"the attribute {name} has {len(value.encode())} bytes: use 1 to {limit}")
    key = given.get("key", tenant_id)
    return {"key": None if key is None else text(key), "value": encode(payload), "headers": headers}


def publish(
    topic: str,
    payload: Any = None,
    *,
    event: Mapping[str, Any] | None = None,
    event_type: str | Enum | None = None,
    tenant_id: object = None,
    after: float | timedelta | None = None,
    at: datetime | None = None,
    ticket: str | None = None,
    handled_by: str | None = None,
    wait: float | timedelta = 10.0,
    retry_for: float = RETRY_WAIT,
    **attributes: Unpack[Attributes],
) -> Published:
    """Publishes JSON, and blocks until a quorum has it on disk. Creates a missing topic.

    Args:
        event: Instead of `payload`: an object whose fields `id` and `type` are those of the event.
        tenant_id: Also the default `key`. A queue with `order="key"` keeps the order of each key.
        after: Queues deliver the event after this many seconds.
        at: Queues deliver the event at this time.
        ticket: Instead of `after` or `at`: the result of `new_ticket`.
        handled_by: Waits up to `wait` seconds until this queue has settled the event. If the wait fails,
            `handling` is `pending` or `unknown`.
        retry_for: How many seconds transient errors are retried before `QuipuError` is raised.
    """
    if (event is None) == (payload is None):
        raise TypeError("pass either `payload` or `event`")
    needs_ticket = after is not None or at is not None
    if needs_ticket and ticket is not None:
        raise TypeError("a ticket has its due time: omit `after` and `at`")
    if event is not None:
        payload, event_type = dict(event), event_type or text_field(event, "type")
        attributes.setdefault("event_id", event.get("id"))
    seconds = wait.total_seconds() if isinstance(wait, timedelta) else float(wait)
    record = new_record(event_type, tenant_id, payload, attributes)
    if needs_ticket:
        # Every attempt sends the same ticket, so that it cancels all copies.
        ticket = new_ticket(topic, key=record["key"], after=after, at=at)
    parameters = {
        "create": "true",
        "key": record["key"],
        "handled_by": handled_by,
        # The wait is a separate request, so that its retries do not store the event again.
        "wait": handled_by and "0s",
    }
    headers = {name.replace("_", "-"): quote(it) for name, it in record["headers"].items()}
    if ticket is not None:
        headers["delay-ticket"] = quote(ticket)
    if needs_ticket:
        headers["delay-ticket-is-new"] = "true"
    request = {"params": present(**parameters), "headers": headers, "content": record["value"]}
    path = route(topic, "events")
    try:
        stored = retry(f"publish to {topic}", lambda: nodes().send("POST", path, **request), retry_for)
    except QuipuError as error:
        error.ticket = ticket
        raise
    if needs_ticket and stored.get("is_duplicate") and attributes.get("event_id") is not None:
        log.warning("%s already had the event: if an earlier call stored it, only that ticket cancels it", topic)
        stored["ticket"] = None
    if handled_by:
        stored["handling"] = wait_settled(stored, handled_by, seconds)
    return Published(
        record["headers"]["ce_id"], *map(stored.get, ("topic", "partition", "offset", "ticket", "handling"))
    )


def wait_settled(stored: Mapping[str, Any], queue: str, seconds: float) -> str:
    """The event is stored, so a failure is logged and not raised."""
    if stored["offset"] is None:
        return "unknown"
    path, deadline = route(stored["topic"], "queues", queue, "handling"), monotonic() + seconds

    def poll() -> str:
        wait = duration(min(POLL_WAIT, max(0, deadline - monotonic())))
        parameters = {"partition": stored["partition"], "offset": stored["offset"], "wait": wait}
        return str(nodes().send("GET", path, params=parameters)["handling"])

    try:
        while (left := deadline - monotonic()) > 0:
            if (handling := retry(f"wait for queue {queue}", poll, left)) != "pending":
                return handling
            sleep(0.05)  # A node that is stopping responds immediately.
    except Exception as error:
        log.warning("cannot check whether queue %s has handled the event: %s", queue, error)
        if not (isinstance(error, QuipuError) and error.is_transient):
            return "unknown"
    return "pending"


def cancel(published: Published | str) -> None:
    """Withdraws all copies of a delayed event. Raises `QuipuError` with the code `TOO_LATE` if it is due."""
    ticket = published if isinstance(published, str) else published.ticket
    if not ticket:
        raise ValueError("the event is not delayed: publish it with `after` or `at`")
    retry("cancel an event", lambda: nodes().send("DELETE", f"/v1/delayed/{quote(ticket, safe='')}"))


class EventPublisher:
    """Publishes typed events from code that is not asynchronous."""

    def publish(
        self, event_type: str | Enum, tenant_id: object, payload: Any, *, topic: str, **attributes: Unpack[Attributes]
    ) -> str:
        """The blocking form of `publish_event`."""
        return publish(topic, payload, event_type=event_type, tenant_id=tenant_id, **attributes).event_id


def get_publisher() -> EventPublisher:
    """Returns a publisher. All publishers of a process share their connections."""
    return EventPublisher()


async def publish_event(
    event_type: str | Enum, tenant_id: object, payload: Any, *, topic: str, **attributes: Unpack[Attributes]
) -> str:
    """Publishes a typed event as `publish` does, and returns its id. If cancelled, it may still be stored."""
    return await asyncio.to_thread(get_publisher().publish, event_type, tenant_id, payload, topic=topic, **attributes)
