"""Consumers with a handler for each event type."""

import re
from enum import Enum

from quipu import Bus

from ._event import Handler, adapt
from ._names import service, text


class EventConsumer:
    """Handles the events of the queue `group_id` on each topic, in order for each tenant.

    Attributes:
        bus: The bus of its handlers, for middleware, `quipu-worker` or `Fake`.
    """

    def __init__(self, group_id: str, topics: list[str]) -> None:
        if isinstance(topics, str) or not topics:
            raise ValueError(f"topics is {topics!r}: pass a list of one or more names")

        has_domains = all(re.fullmatch(r"[^.]+\.[^.]+\.events", it) for it in topics)
        dead_letters = "{1}.dlq.{2}" if has_domains else None
        self.bus = Bus(service())
        self._queue = self.bus.queue(
            group_id, start="earliest", order="key", unknown_types="skip", dead_letters=dead_letters
        )
        self._topics = topics

    def register_handler(self, event_type: str | Enum, handler: Handler) -> None:
        """Sets the handler of a type. Returning acknowledges the event, and an exception retries it."""
        for topic in self._topics:
            self._queue.on(topic=topic, type=text(event_type))(adapt(handler))

    async def start(self) -> None:
        """Handles events until it is cancelled, or until SIGTERM. Raises `QuipuError` if a retry cannot help."""
        await self.bus.aio.run()


def create_consumer_for_service(service_name: str, topics: list[str]) -> EventConsumer:
    """Returns a consumer whose queue is `SERVICE_NAME-consumer`."""
    return EventConsumer(f"{service_name}-consumer", topics)
