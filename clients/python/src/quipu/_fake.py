"""Replaces the cluster in unit tests."""

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Literal, Self, cast
from unittest.mock import patch
from urllib.parse import unquote

from ._bus import Bus
from ._calls.nodes import Nodes
from ._errors import QuipuError
from ._events import outbox as _outbox
from ._events.envelope import Message, Record, enveloped
from ._events.publish import Published, Publisher
from ._queues.deliveries import VERDICTS
from ._workers.job import Job, Outcome
from ._workers.runner import run_async, run_blocking

type Verdict = Literal["ack", "nack", "reject", "defer"]


class Fake:
    """Runs the handlers of a bus without a node, and records what is published.

    During a delivery, and inside `with Fake(bus) as fake:`, no bus of the process contacts a node. Events
    are validated and encoded, and then only recorded, also those with `outbox=`. Stores, flows and `read`
    raise `QuipuError`. Use it from one thread at a time.

    Args:
        bus: The bus whose handlers get the deliveries.

    Attributes:
        messages: The published events in order, each with its topic, key, id and other options.
        cancelled: The tickets that were passed to `Bus.cancel`.
        error: The type and the message of the last delivery's error, or `None`. The log has its traceback.
    """

    def __init__(self, bus: Bus) -> None:
        self.messages: list[Message] = []
        self.cancelled: list[str] = []
        self.error: str | None = None
        self._bus = bus

    @property
    def published(self) -> list[Any]:
        """The values of the published events, in order. They are not delivered."""
        return [it.value for it in self.messages]

    def __enter__(self) -> Self:
        cluster.attach(self)
        return self

    def __exit__(self, *_: object) -> None:
        cluster.detach(self)

    def deliver(self, event: object, *, deliveries: int = 1) -> Verdict:
        """Encodes an event, and runs decoding, middleware and its handler in each queue, without a time limit.

        A plain handler runs in this thread, so it sees the test's database transaction. A coroutine runs
        on a new event loop.

        Args:
            event: A declared event, or a `Message` with a topic, a tenant, headers or other options.
            deliveries: The value of `Meta.deliveries`.

        Returns:
            `ack`, `nack` (it would be retried), `reject` or `defer`. Of several queues, the first that is not `ack`.

        Raises:
            LookupError: No handler accepts the event.
        """
        jobs = self._jobs(event, deliveries)
        with self:
            return self._verdict([self._run(it) for it in jobs])

    async def deliver_async(self, event: object, *, deliveries: int = 1) -> Verdict:
        """Like `deliver`, for an async test. The handlers run on its event loop."""
        jobs = self._jobs(event, deliveries)
        with self:
            return self._verdict([await run_async(self._bus._registry, it) for it in jobs])

    def _run(self, job: Job) -> Outcome:
        registry = self._bus._registry
        if registry.handlers[job.handler].is_async:
            return asyncio.run(run_async(registry, job))
        return run_blocking(registry, job)

    def _jobs(self, event: object, deliveries: int) -> list[Job]:
        message = event if isinstance(event, Message) else Message(event)
        with enveloped([message], "test") as (record,):
            delivery = as_delivery(record, deliveries)

        routes = [queue._route(delivery) for queue in self._bus._queues.values()]
        jobs = [it for it in routes if isinstance(it, Job)]
        if not jobs:
            kind = record.headers.get("ce_type", "an event without a type")
            raise LookupError(f"bus {self._bus.name} has no handler for {kind} in {record.topic}: import its module")
        return jobs

    def _verdict(self, outcomes: list[Outcome]) -> Verdict:
        outcome = next((it for it in outcomes if it.kind != "done"), outcomes[0])
        self.error = f"{outcome.error_type}: {outcome.error}" if outcome.error_type else None
        return cast(Verdict, VERDICTS[outcome.kind])


def as_delivery(record: Record, deliveries: int) -> dict[str, Any]:
    """The record as a queue would return it."""
    document = record.document()
    return document | {
        "topic": record.topic,
        "partition": 0,
        "offset": 0,
        "timestamp": datetime.now(UTC).isoformat(),
        "headers": list(document["headers"].items()),
        "envelope": {"version": int(record.headers.get("ce_eventversion", 1))},
        "deliveries": deliveries,
    }


def as_message(record: Record) -> Message:
    """The message of a record, with the options that were derived for it."""
    return replace(
        record.message,
        topic=record.topic,
        key=record.key,
        id=record.id,
        type=record.headers.get("ce_type"),
        tenant=record.headers.get("ce_tenant"),
        correlation_id=record.headers.get("ce_correlationid"),
    )


class FakeCluster:
    """Responds for all buses, because a handler may publish through another bus than its own."""

    def __init__(self) -> None:
        self._fakes: list[Fake] = []
        self._patches = ExitStack()

    def attach(self, fake: Fake) -> None:
        if not self._fakes:
            self._patches.enter_context(patch.object(Publisher, "send", self._send))
            self._patches.enter_context(patch.object(_outbox, "insert", self._insert))
            self._patches.enter_context(patch.object(Nodes, "request", self._request))
        self._fakes.append(fake)

    def detach(self, fake: Fake) -> None:
        self._fakes.remove(fake)
        if not self._fakes:
            self._patches.close()

    async def _send(self, records: Sequence[Record], *_: object, **__: object) -> list[Published]:
        for fake in set(self._fakes):
            fake.messages.extend(as_message(it) for it in records)
        return [Published.of(it) for it in records]

    async def _insert(self, connection: object, records: Sequence[Record]) -> None:
        await self._send(records)

    async def _request(self, method: str, path: str, *_: object, **__: object) -> None:
        folder, ticket = path.rsplit("/", 1)
        if folder != "/v1/delayed":
            detail = f"a Fake cannot serve {method} {path}: use the fixture quipu_dev, or dev_node()"
            raise QuipuError({"title": "UNSUPPORTED", "status": 400, "detail": detail, "effect": "none"})
        for fake in set(self._fakes):
            fake.cancelled.append(unquote(ticket))


cluster = FakeCluster()
