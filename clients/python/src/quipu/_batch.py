"""Publishes many events per request."""

import asyncio
import json
import threading
import weakref
from collections import defaultdict, deque
from enum import Enum
from typing import Any, NamedTuple, Self, Unpack

from ._http import QuipuError, log, nodes, retry, route
from ._publish import Attributes, new_record
from ._worker import handle_sigterm, release_sigterm

# The limits of one request.
RECORDS_MAX = 1000
BYTES_MAX = 4 << 20

Failed = tuple[dict[str, Any], Exception]


class Entry(NamedTuple):
    arguments: dict[str, Any]
    line: bytes


class BatchError(Exception):
    """Some events were not confirmed, and the publisher no longer has them.

    Attributes:
        failed: The arguments and the error of each. `add_event(**arguments)` adds it again, with the same id.
    """

    def __init__(self, failed: list[Failed]) -> None:
        super().__init__(failed)
        self.failed = failed

    def __str__(self) -> str:
        return f"{len(self.failed)} event(s) were not confirmed; the first error: {self.failed[0][1]}"


class BatchEventPublisher:
    """Collects events, and sends them when `batch_size` have accumulated. Call `stop`, or use `async with`.

    Each event is either stored, or returned in the `BatchError` of a later call. `async with` also flushes
    after SIGTERM.

    Args:
        bootstrap_servers: The HTTP ports of the nodes. The default is `QUIPU_URL`.
        flush_interval: The seconds between two automatic flushes.
        topic: The topic of the events that name none.
    """

    def __init__(
        self,
        bootstrap_servers: str | None = None,
        batch_size: int = 100,
        flush_interval: float = 5.0,
        *,
        topic: str | None = None,
    ) -> None:
        if batch_size < 1 or flush_interval <= 0:
            raise ValueError("batch_size and flush_interval must be positive")
        self._urls, self._size, self._interval, self._topic = bootstrap_servers, batch_size, flush_interval, topic
        self._pending: deque[Entry] = deque()
        self._failed: deque[Failed] = deque()
        self._sending = threading.Lock()
        self._timer: asyncio.Task[None] | None = None
        weakref.finalize(self, report_unsent, self._pending)

    async def add_event(
        self,
        event_type: str | Enum,
        tenant_id: object,
        payload: Any,
        *,
        topic: str | None = None,
        **attributes: Unpack[Attributes],
    ) -> str:
        """Adds an event and returns its id. After a `BatchError` that does not list it, the event is stored."""
        if not (topic := topic or self._topic):
            raise TypeError("pass `topic` to add_event or to BatchEventPublisher")
        record = new_record(event_type, tenant_id, payload, attributes)
        record["headers"] |= {"ce_specversion": "1.0", "content-type": "application/json"}
        event_id: str = record["headers"]["ce_id"]
        arguments = {**attributes, "event_id": event_id, "event_type": event_type, "tenant_id": tenant_id}
        arguments |= {"payload": json.loads(record["value"]), "topic": topic}
        self._pending.append(Entry(arguments, json.dumps(record, ensure_ascii=False).encode() + b"\n"))
        if len(self._pending) >= self._size or self._failed:
            await self.flush()
        return event_id

    async def flush(self) -> None:
        """Waits until all added events are stored, or raises `BatchError`."""
        await asyncio.to_thread(self._send_pending)
        if self._failed:
            raise BatchError([self._failed.popleft() for _ in range(len(self._failed))])

    async def start_auto_flush(self) -> None:
        """Also sends the events every `flush_interval` seconds."""

        async def repeat() -> None:
            while True:
                await asyncio.sleep(self._interval)
                await asyncio.to_thread(self._send_pending)

        if self._timer is None or self._timer.done():
            self._timer = asyncio.create_task(repeat())

    async def stop(self) -> None:
        """Stops the automatic flushes, and flushes."""
        if self._timer:
            self._timer.cancel()
        await self.flush()

    async def __aenter__(self) -> Self:
        await self.start_auto_flush()
        handle_sigterm(self)
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.stop()
        finally:
            release_sigterm(self)

    def _send_pending(self) -> None:
        with self._sending:
            topics = defaultdict(list)
            for entry in [self._pending.popleft() for _ in range(len(self._pending))]:
                topics[entry.arguments["topic"]].append(entry)
            for topic, entries in topics.items():
                try:
                    while entries:
                        retry(f"publish to {topic}", lambda: self._send_some(topic, entries))
                except Exception as error:
                    self._fail(entries, error)

    def _send_some(self, topic: str, entries: list[Entry]) -> None:
        """Makes one request, and removes the entries that need no further attempt."""
        body, count = bytearray(), 0
        for entry in entries[:RECORDS_MAX]:
            if body and len(body) + len(entry.line) > BYTES_MAX:
                break
            body += entry.line
            count += 1
        try:
            nodes(self._urls).send("POST", route(topic, "records"), params={"create": "true"}, content=bytes(body))
            del entries[:count]
        except QuipuError as error:
            if results := error.problem.get("results"):
                errors = [(entry, QuipuError(it["error"])) for entry, it in zip(entries, results) if "error" in it]
                entries[:count] = [entry for entry, it in errors if it.is_transient]
                for entry, it in errors:
                    if not it.is_transient:
                        self._fail([entry], it)
                if transient := next((it for _, it in errors if it.is_transient), None):
                    raise transient from None
            elif not error.is_transient and (line := error.problem.get("fields", {}).get("line", count == 1)):
                self._fail([entries.pop(int(line) - 1)], error)
            else:
                raise

    def _fail(self, entries: list[Entry], error: Exception) -> None:
        log.error("%d event(s) were not confirmed: %s", len(entries), error)
        self._failed.extend((entry.arguments, error) for entry in entries)


def report_unsent(pending: deque[Entry]) -> None:
    if pending:
        log.error("%d event(s) were never sent: call `await publisher.stop()`", len(pending))
