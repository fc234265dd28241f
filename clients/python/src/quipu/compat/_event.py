"""A received event, and the verdict that its handler gives."""

import inspect
import logging
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager
from enum import Enum
from typing import Any, Literal

from quipu import Meta, Reject

from ._names import text

log = logging.getLogger("quipu")


class TypeName(str):
    """The type of an event. It also equals an enum member with this `value`."""

    @property
    def value(self) -> str:
        return str(self)

    def __eq__(self, other: object) -> bool:
        return self.value == (text(other) if isinstance(other, Enum) else other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.value)


class Event:
    """A received event. `event["name"]` is short for `event.payload["name"]`.

    Attributes:
        payload: The parsed JSON.
        event_type: A string that also has `value`, and equals the enum member with that value.
        meta: Its id, tenant, time, position and headers.
    """

    def __init__(self, payload: Any, meta: Meta) -> None:
        self.payload = payload
        self.event_type = TypeName(meta.type or "")
        self.meta = meta

    def __getitem__(self, name: str) -> Any:
        return self.payload[name]

    def __repr__(self) -> str:
        return f"Event({self.meta.topic}/{self.meta.partition}@{self.meta.offset}, {self.payload!r})"


type Handler = Callable[[Event], object]


class Delivery(Event):
    """An event of a queue. Its verdict is sent when its handler ends, so that the lock lasts as long."""

    verdict: Literal["ack"] | Reject | None = None
    has_ended = False

    @contextmanager
    def handling(self) -> Generator[None]:
        try:
            yield
        except Exception:
            if self.verdict is None:
                raise
            log.exception("the handler of event %s failed after it had settled the event", self.meta.id)
        finally:
            self.has_ended = True

        if isinstance(self.verdict, Reject):
            raise self.verdict


def adapt(handler: Handler) -> Callable[[Any, Meta], object]:
    """Returns a handler for `Queue.on`."""

    async def call_async(payload: Any, meta: Meta) -> None:
        if rest := call(payload, meta):
            await rest

    def call(payload: Any, meta: Meta) -> Awaitable[None] | None:
        event = Delivery(payload, meta)
        with ExitStack() as handling:
            handling.enter_context(event.handling())
            result = handler(event)
            if inspect.isawaitable(result):
                return finish(result, handling.pop_all())
        return None

    async def finish(result: Awaitable[object], handling: ExitStack) -> None:
        with handling:
            await result

    return call_async if inspect.iscoroutinefunction(handler) else call


def running_delivery(event: Event) -> Delivery:
    if not isinstance(event, Delivery) or event.has_ended:
        raise ValueError(f"event {event.meta.id} is not being handled: settle it in the handler that received it")
    return event


def ack(event: Event) -> None:
    """Acknowledges the event when its handler ends, even by an exception. A handler that returns needs no `ack`."""
    delivery = running_delivery(event)
    delivery.verdict = delivery.verdict or "ack"


class DeadLetterHandler:
    """Stores dead letters on request."""

    def send_to_dlq(
        self, event: Event, error: BaseException, retry_count: int = 0, metadata: Mapping[str, object] | None = None
    ) -> None:
        """Makes the event a dead letter when its handler ends. `retry_count` and `metadata` become headers."""
        fields = {"retry_count": retry_count, **(metadata or {})}
        rejection = Reject(metadata={name: str(value) for name, value in fields.items()})
        rejection.__cause__ = error
        running_delivery(event).verdict = rejection


def get_dlq_handler() -> DeadLetterHandler:
    """Returns the object whose `send_to_dlq` stores a dead letter."""
    return DeadLetterHandler()
