"""Publishes the events of a tenant, one at a time."""

from enum import Enum
from typing import Any

import quipu

from ._names import optional_text, service, shared_bus, text, topic_of


def new_message(
    event_type: str | Enum, tenant_id: object, payload: Any, source: str | None = None, user: object = None
) -> quipu.Message:
    name = text(event_type)
    tenant = text(tenant_id)
    return quipu.Message(
        payload, topic=topic_of(name), type=name, key=tenant, tenant=tenant, source=source, user=optional_text(user)
    )


async def publish_event(
    event_type: str | Enum,
    tenant_id: object,
    payload: Any,
    source_service: str | None = None,
    source_user_id: object = None,
) -> str:
    """Publishes to `QUIPU_TOPIC` with the tenant as the key, and returns the event's id. Raises `QuipuError`."""
    message = new_message(event_type, tenant_id, payload, source_service, source_user_id)
    (published,) = await shared_bus().aio.publish_many([message])
    return published.id


class EventPublisher:
    """Publishes from code that is not asynchronous."""

    def publish(
        self,
        event_type: str | Enum,
        tenant_id: object,
        payload: Any,
        source_service: str | None = None,
        source_user_id: object = None,
    ) -> str:
        """The blocking form of `publish_event`."""
        message = new_message(event_type, tenant_id, payload, source_service, source_user_id)
        (published,) = shared_bus().publish_many([message])
        return published.id


def get_publisher() -> EventPublisher:
    """Returns the object whose `publish` is the blocking form of `publish_event`."""
    return EventPublisher()


class CircuitBreaker(quipu.CircuitBreaker):
    """A `quipu.CircuitBreaker` whose metrics have the name of this service."""

    def __init__(
        self,
        failure_threshold: int = 5,
        success_threshold: int = 2,
        timeout: float = 60.0,
        half_open_max_requests: int = 3,
    ) -> None:
        super().__init__(
            failure_threshold=failure_threshold,
            success_threshold=success_threshold,
            timeout=timeout,
            half_open_max_requests=half_open_max_requests,
            service=service(),
        )
