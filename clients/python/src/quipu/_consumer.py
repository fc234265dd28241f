"""Consumers with a handler per event type, and subscriptions with a callback per topic."""

import asyncio
import atexit
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, Literal, TypedDict, TypeVar, Unpack

from ._event import Event, Reject
from ._http import duration, log, service
from ._publish import text
from ._store import EventStore
from ._worker import Handler, Stoppable, Subscription, Worker

H = TypeVar("H", bound=Handler)
# Unrelated programs with one of these names would take each other's events.
COMMON_NAMES = {"-", "-c", "__main__", "app", "consumer", "main", "manage", "python", "run", "service", "worker"}
subscriptions: list[Subscription] = []


class Settings(TypedDict, total=False):
    """The settings of a new queue, with times in seconds. `quipu queue set` changes an existing one."""

    start: Literal["earliest", "latest"] | int | datetime  # The first event. The default is the earliest.
    lock: float | timedelta
    max_deliveries: int | Literal["unlimited"]
    first_pause: float | timedelta
    longest_pause: float | timedelta
    order: Literal["key", "none"]  # Without "key", events of one key can run concurrently and in any order.
    types: list[str]  # Compared with the header `ce_type`, never with a field of the payload.
    dead_letters: str


def declaration(settings: Settings) -> dict[str, Any]:
    given: dict[str, Any] = {**settings}
    times = ("lock", "first_pause", "longest_pause")
    return {name.replace("_", "-"): duration(it) if name in times else it for name, it in given.items()}


def subscription(topic: str | EventStore, queue: str, settings: dict[str, Any], handler: Handler) -> Subscription:
    name = topic.name if isinstance(topic, EventStore) else topic
    return Subscription(name, queue, settings, handler, isinstance(topic, EventStore))


class EventConsumer(Stoppable):
    """Handles the events of the queue `group_id` on each topic. Creates missing queues and topics.

    A handler that returns acknowledges its event. One that raises gets it again after a pause, until
    it becomes a dead letter. A handler that is not asynchronous runs in a thread.

    Events have no order, unless the queue is created with `order="key"`.

    Args:
        topics: Their names. For a store, pass its `EventStore`, so that a missing one is created as a store.
        bootstrap_servers: The HTTP ports of the nodes. The default is `QUIPU_URL`.
        concurrency: The number of events that are locked and handled at a time.
        handler_timeout: The seconds after which a handler has failed.
        stop_timeout: The seconds that running handlers get when the consumer stops.
    """

    def __init__(
        self,
        group_id: str,
        topics: Sequence[str | EventStore],
        *,
        bootstrap_servers: str | None = None,
        concurrency: int = 10,
        handler_timeout: float = 300.0,
        stop_timeout: float = 20.0,
        **settings: Unpack[Settings],
    ) -> None:
        if isinstance(topics, str | EventStore) or not topics:
            raise ValueError(f"topics is {topics!r}: pass a list of one or more names")
        self.group_id, self.topics, self._settings = group_id, topics, declaration(settings)
        self._options = (bootstrap_servers, concurrency, handler_timeout, stop_timeout)
        self._handlers: dict[str, Handler] = {}

    def register_handler(self, event_type: str | Enum, handler: Handler) -> None:
        """Sets the handler of a type, or with `"*"` of all other events. Types without a handler are skipped."""
        if self._handlers.setdefault(text(event_type), handler) is not handler:
            raise ValueError(f"{text(event_type)} already has a handler: use a consumer with another group_id")

    async def start(self) -> None:
        """Handles events until `stop`, cancellation or SIGTERM. Raises `QuipuError` if a retry cannot help."""
        if not self._handlers or self._worker:
            raise RuntimeError("call register_handler first, and start a consumer only once at a time")
        queues = [subscription(it, self.group_id, self._settings, self._route) for it in self.topics]
        await self._run(Worker(*self._options), lambda: queues)

    def _route(self, event: Event) -> object:
        if handler := self._handlers.get(event.event_type or "*", self._handlers.get("*")):
            return handler(event)
        if not event.event_type or event.headers.get("quipu-handled-by") == self.group_id:
            raise Reject(f'the type {event.event_type} has no handler: register one for it, or for "*"')
        log.debug("%s is skipped, because %s has no handler", event, event.event_type)
        return None


def create_consumer_for_service(service_name: str, topics: Sequence[str | EventStore], **options: Any) -> EventConsumer:
    """Returns an `EventConsumer` whose queue is `SERVICE_NAME-consumer`."""
    return EventConsumer(f"{service_name}-consumer", topics, **options)


def subscribe(
    topic: str | EventStore, callback: Handler | None = None, *, queue: str | None = None, **settings: Unpack[Settings]
) -> Callable[[H], H]:
    """Registers the handler of a topic for `run`. Without `callback`, it is a decorator.

    Processes with the same `queue` share the events. Its default is `QUIPU_SERVICE`, or the script's name.
    """
    name = queue or service()
    if name in COMMON_NAMES and not queue and not os.environ.get("QUIPU_SERVICE"):
        raise ValueError(f"other programs may also be called {name!r}: pass `queue`, or set QUIPU_SERVICE")

    def register(handler: H) -> H:
        new = subscription(topic, name, declaration(settings), handler)
        if any((it.topic, it.queue) == (new.topic, name) for it in subscriptions):
            raise ValueError(f"queue {name!r} of {new.topic} already has a handler: pass another `queue`")
        subscriptions.append(new)
        return handler

    if callback is not None:
        register(callback)
    return register


def run(*, concurrency: int = 1, handler_timeout: float = 300.0, stop_timeout: float = 20.0) -> None:
    """Runs the handlers of `subscribe` until Ctrl-C or SIGTERM, as an `EventConsumer` does."""
    if not subscriptions:
        raise RuntimeError("there is no handler: call `subscribe` first")
    taken, subscriptions[:] = subscriptions[:], []

    async def work() -> None:
        await Worker(None, concurrency, handler_timeout, stop_timeout).run(lambda: taken)

    with suppress(KeyboardInterrupt):
        asyncio.run(work())


@atexit.register
def report_unused() -> None:
    if subscriptions:
        log.warning("the handler of %s never ran: call quipu.run() after `subscribe`", subscriptions[0].topic)
