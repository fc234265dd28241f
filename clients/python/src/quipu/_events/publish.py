"""Publishes records, and reports the result of each."""

import asyncio
import itertools
import time
from collections import defaultdict, deque
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal

import pydantic_core

from .. import _metrics
from .._calls.io import on_loop, sleep
from .._calls.nodes import FIRST_PAUSE, Nodes, retrying, route
from .._errors import QuipuError, log
from .._ticket import Ticket, with_topic
from .._time import Deadline, duration
from . import lane
from .envelope import Message, Record
from .lane import BYTES_MAX, RECORDS_MAX, Destination

# How many seconds one request waits for the handling of an event.
POLL_WAIT = 8.0

type Handling = Literal["handled", "not_handled", "pending", "unknown"]


@dataclass(frozen=True)
class Published:
    """An event that is on the disks of a quorum, or in the outbox.

    Attributes:
        id: The id of the event.
        topic: The topic that has it.
        partition: Its partition, or `None` in the outbox.
        offset: Its position in the partition, if that is known.
        is_duplicate: Whether the topic is a store that already had an event with this id.
        handling: With `handled_by`: `handled`, `not_handled` (a dead letter, or cancelled), `pending` at the
            timeout, or `unknown` if the queue cannot be asked.
    """

    id: str
    topic: str
    partition: int | None = None
    offset: int | None = None
    is_duplicate: bool = False
    handling: Handling | None = None
    _ticket: Ticket | None = field(default=None, repr=False)

    @property
    def ticket(self) -> Ticket:
        """The ticket for `Bus.cancel`.

        Raises:
            ValueError: The event is not delayed, or an earlier call may have stored it with another ticket.
        """
        if self._ticket is not None:
            return self._ticket
        if self.is_duplicate:
            raise ValueError(f"{self.topic} already had the event: only the ticket of the first call cancels it")
        raise ValueError("the event is not delayed: publish it with `after` or `at`")

    @staticmethod
    def of(record: Record, stored: Mapping[str, Any] | None = None) -> Published:
        """The result for a record, from the position that a node has returned."""
        stored = stored or {}
        is_duplicate = stored.get("is_duplicate", False)
        return Published(
            id=record.id,
            topic=stored.get("topic", record.topic),
            partition=stored.get("partition"),
            offset=stored.get("offset"),
            is_duplicate=is_duplicate,
            _ticket=record.ticket if record.is_id_random or not is_duplicate else None,
        )


class PublishError(QuipuError):
    """Some events of `publish_many` were not confirmed. Its code is that of the first.

    Attributes:
        results: For each event in order, its `Published` or its `QuipuError`.
        failed: The events with an error. Pass them to `publish_many` to send them again with the same ids.
    """

    def __init__(self, results: list[Published | QuipuError], failed: list[Message]) -> None:
        first = next(it for it in results if isinstance(it, QuipuError))
        detail = f"{len(failed)} of {len(results)} events were not confirmed; the first: {first.problem['detail']}"
        has_no_effect = all(isinstance(it, QuipuError) and it.effect == "none" for it in results)
        super().__init__(first.problem | {"detail": detail, "effect": "none" if has_no_effect else "unknown"})
        self.args = (results, failed)
        self.results = results
        self.failed = failed


def all_confirmed(records: Sequence[Record], results: list[Published | QuipuError]) -> list[Published]:
    failed = [replace(it.message, id=it.id) for it, result in zip(records, results) if isinstance(result, QuipuError)]
    if failed:
        raise PublishError(results, failed)
    return [it for it in results if isinstance(it, Published)]


class Entry:
    """A record, and what its attempts have achieved."""

    result: Published | QuipuError

    def __init__(self, record: Record) -> None:
        self.record = record
        self.line = pydantic_core.to_json(record.document()) + b"\n"
        self._may_be_stored = False

    def confirm(self, stored: Mapping[str, Any]) -> None:
        record = self.record
        # An alias can change, so the ticket names the topic, unless an earlier attempt may have reached another.
        if record.ticket is not None and not self._may_be_stored:
            record = replace(record, ticket=with_topic(record.ticket, stored.get("topic", record.topic)))
        self.result = Published.of(record, stored)

    def fail(self, problem: dict[str, Any]) -> QuipuError:
        error = QuipuError(problem)
        error.ticket = self.record.ticket
        self._may_be_stored = self._may_be_stored or error.effect == "unknown"
        if self._may_be_stored:
            error.effect = "unknown"
        self.result = error
        return error


class Publisher:
    def __init__(self, nodes: Nodes, stores: Container[str]) -> None:
        self._nodes = nodes
        self._stores = stores

    async def send(
        self, records: Sequence[Record], deadline: Deadline, handled_by: str | None = None
    ) -> list[Published | QuipuError]:
        """Returns a result for each record. It can be awaited on either side."""
        entries = [Entry(it) for it in records]
        topics: dict[str, list[Entry]] = defaultdict(list)
        for entry in entries:
            topics[entry.record.topic].append(entry)

        await on_loop(self._send_topics(list(topics.values()), deadline, handled_by))
        return [it.result for it in entries]

    async def _send_topics(self, topics: list[list[Entry]], deadline: Deadline, handled_by: str | None) -> None:
        await asyncio.gather(*(self._send_topic(it, deadline, handled_by) for it in topics))

    async def _send_topic(self, entries: list[Entry], deadline: Deadline, handled_by: str | None) -> None:
        """Makes one request at a time, which keeps the order."""
        topic = entries[0].record.topic
        is_store = topic in self._stores

        def destination_of(entry: Entry) -> Destination:
            record = entry.record
            handled_type = record.headers.get("ce_type") if handled_by else None
            is_delayed = record.ticket is not None
            return Destination(self._nodes, topic, is_store, record.is_json, is_delayed, handled_by, handled_type)

        started = time.monotonic()
        # Delayed events are delivered by their due times, so they need not interrupt the others.
        ordered = sorted(entries, key=lambda it: it.record.ticket is not None)
        for destination, run in itertools.groupby(ordered, destination_of):
            await send_all(destination, deque(run), deadline)

        seconds = time.monotonic() - started
        stored = sum(isinstance(it.result, Published) for it in entries)
        _metrics.published(self._nodes.service, topic, seconds, stored=stored, failed=len(entries) - stored)

    async def wait_handled(self, event: Published, queue: str, deadline: Deadline) -> Handling:
        """The event is stored, so a failure is logged and not raised."""
        if event.offset is None:
            return "unknown"

        async def poll() -> Handling:
            wait = min(POLL_WAIT, deadline.left / 2)
            path = route(event.topic, "queues", queue, "handling")
            params = {"partition": event.partition, "offset": event.offset, "wait": duration(wait)}
            response = await self._nodes.request("GET", path, deadline, params=params, wait=wait, retry=False)
            handling: Handling = response["handling"]
            return handling

        try:
            while (handling := await retrying(f"wait for queue {queue}", deadline, poll)) == "pending":
                if deadline.left < 3 * FIRST_PAUSE:
                    break
                # A node that is stopping responds immediately.
                await sleep(FIRST_PAUSE)
        except QuipuError as error:
            log.warning("cannot check whether queue %s has handled the event: %s", queue, error)
            return "pending" if error.is_transient else "unknown"
        return handling


async def send_all(destination: Destination, pending: deque[Entry], deadline: Deadline) -> None:
    """Gives each entry its result."""
    try:
        while pending:
            await retrying(
                f"publish to {destination.topic}", deadline, lambda: send_some(destination, pending, deadline)
            )
    except QuipuError as error:
        # Each entry knows whether its own attempts may have stored it.
        problem = error.problem | {"effect": "none"}
        for entry in pending:
            entry.fail(problem)


async def send_some(destination: Destination, pending: deque[Entry], deadline: Deadline) -> None:
    """Makes one attempt, and removes the entries that need no further one. Raises a transient error."""
    if (size := len(pending[0].line)) > BYTES_MAX:
        detail = f"the event has {size} bytes in a request, and the limit is {BYTES_MAX}: publish a reference to it"
        pending.popleft().fail({"title": "REQUEST_TOO_LARGE", "status": 413, "detail": detail, "effect": "none"})
        return

    entries = take_request(pending)
    results = await lane.attempt(destination, [it.line for it in entries], deadline)

    again: list[Entry] = []
    transient = None
    for entry, result in zip(entries, results, strict=True):
        if result is None:
            again.append(entry)
        elif "error" not in result:
            entry.confirm(result)
        elif (error := entry.fail(result["error"])).is_transient:
            again.append(entry)
            transient = error

    pending.extendleft(reversed(again))
    if transient:
        raise transient


def take_request(pending: deque[Entry]) -> list[Entry]:
    entries: list[Entry] = []
    size = 0
    while pending and len(entries) < RECORDS_MAX and size + len(pending[0].line) <= BYTES_MAX:
        size += len(pending[0].line)
        entries.append(pending.popleft())
    return entries
