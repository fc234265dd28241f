"""The functions of `hms_events` and `hms_bus`."""

import atexit
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, Literal
from uuid import uuid4

from quipu import Bus, Queue

from ._event import Event, Handler, adapt, log
from ._names import optional_text, queue_name, shared_bus


def new_event_id() -> str:
    """Returns a random UUID."""
    return str(uuid4())


def publish(topic: str, payload: Any = None, *, event: Mapping[str, Any] | None = None) -> None:
    """Publishes JSON, and waits as `Bus.publish` does.

    Args:
        payload: Is handled after the topic's earlier payloads, because all have the same key.
        event: Instead of `payload`: an object whose fields `id` and `type` are the event's. It has no key.
    """
    if (event is None) == (payload is None):
        raise TypeError("pass either `payload` or `event`")

    if event is None:
        shared_bus().publish(payload, topic=topic, key=topic)
    else:
        event_id = optional_text(event.get("id"))
        shared_bus().publish(dict(event), topic=topic, id=event_id, type=optional_text(event.get("type")))


def subscribe[H: Handler](topic: str, callback: Handler | None = None) -> Callable[[H], H]:
    """Registers the handler of a topic for `quipu-worker FILE`. Without `callback`, it is a decorator."""

    def register(handler: H) -> H:
        shared_queue().on(topic=topic)(adapt(handler))
        return handler

    if callback is not None:
        subscribe(topic)(callback)
    return register


def stream(topic: str, offset: Literal["earliest", "latest"] | int = "earliest") -> Iterator[Event]:
    """Yields the events from `offset` in each partition, and then waits for new ones. It stores no position."""
    for page in shared_bus().read(topic=topic, start=offset, follow=True):
        for payload, meta in page:
            yield Event(payload, meta)


def default_bus() -> Bus:
    """Returns the bus behind the functions, stores and workflows of this module, to run it or to fake it."""
    atexit.unregister(report_unused)
    return shared_bus()


@cache
def shared_queue() -> Queue:
    return shared_bus().queue(queue_name(), start="earliest", order="key")


@atexit.register
def report_unused() -> None:
    if shared_queue.cache_info().currsize:
        log.warning("the handlers of `subscribe` never ran: start the program with `quipu-worker %s`", sys.argv[0])
