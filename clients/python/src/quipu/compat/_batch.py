"""Collects events, and publishes them together."""

import asyncio
import os
import weakref
from dataclasses import replace
from enum import Enum
from typing import Any

from pydantic_core import to_jsonable_python

from quipu import Bus, Message, PublishError, QuipuError

from ._event import log
from ._names import service, shared_bus
from ._publisher import new_message
from ._topics import new_event_id

type Failure = tuple[Message, QuipuError]


class BatchEventPublisher:
    """Sends events when `batch_size` have accumulated. Each is stored, or is in the `PublishError` of a later call.

    Args:
        bootstrap_servers: The HTTP ports of the nodes, unless `QUIPU_URL` is set.
        flush_interval: The seconds between two automatic flushes.
    """

    def __init__(
        self, bootstrap_servers: str | None = None, batch_size: int = 100, flush_interval: float = 5.0
    ) -> None:
        if batch_size < 1 or flush_interval <= 0:
            raise ValueError("batch_size and flush_interval must be positive")

        has_own_nodes = bootstrap_servers and not os.environ.get("QUIPU_URL")
        self._bus = Bus(service(), url=bootstrap_servers) if has_own_nodes else shared_bus()
        self._size = batch_size
        self._interval = flush_interval
        self._pending: list[Message] = []
        self._failed: list[Failure] = []
        self._sending = asyncio.Lock()
        self._timer: asyncio.Task[None] | None = None
        weakref.finalize(self, report_unsent, self._pending)

    async def add_event(self, event_type: str | Enum, tenant_id: object, payload: Any) -> str:
        """Adds a copy of the payload, and returns the event's id. It flushes a full batch."""
        event_id = new_event_id()
        message = new_message(event_type, tenant_id, to_jsonable_python(payload))
        self._pending.append(replace(message, id=event_id))

        if len(self._pending) >= self._size or self._failed:
            await self.flush()
        return event_id

    async def flush(self) -> None:
        """Waits until all added events are stored, or raises `PublishError`. If cancelled, it keeps the events."""
        await self._send_pending()
        if failed := self._failed:
            self._failed = []
            raise PublishError([error for _, error in failed], [message for message, _ in failed])

    async def start_auto_flush(self) -> None:
        """Also sends the events every `flush_interval` seconds."""

        async def repeat() -> None:
            while True:
                await asyncio.sleep(self._interval)
                await self._send_pending()

        if self._timer is None or self._timer.done():
            self._timer = asyncio.create_task(repeat())

    async def stop(self) -> None:
        """Stops the automatic flushes, and flushes."""
        async with self._sending:
            if self._timer:
                self._timer.cancel()
                self._timer = None
        await self.flush()

    async def _send_pending(self) -> None:
        async with self._sending:
            batch = self._pending.copy()
            if batch and (failed := await self._send(batch)):
                log.error("%d event(s) were not confirmed; the first: %s", len(failed), failed[0][1])
                self._failed += failed
            del self._pending[: len(batch)]

    async def _send(self, batch: list[Message]) -> list[Failure]:
        try:
            await self._bus.aio.publish_many(batch)
        except PublishError as error:
            return [(message, it) for message, it in zip(batch, error.results) if isinstance(it, QuipuError)]
        except (TypeError, ValueError) as error:
            refusal = QuipuError({"title": "INVALID_RECORD", "status": 400, "detail": str(error), "effect": "none"})
            return [(message, refusal) for message in batch]
        return []


def report_unsent(pending: list[Message]) -> None:
    if pending:
        log.error("%d event(s) were never sent: call `await publisher.stop()`", len(pending))
