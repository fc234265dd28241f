"""The names of `hms_events`, `hms_bus` and `shared.events`, for programs that were written against them.

It uses only the public API of `quipu`. New programs use `quipu.Bus`. See docs/reference/python-compat.md.
"""

from quipu import CircuitBreakerOpenError

from ._batch import BatchEventPublisher
from ._consumer import EventConsumer, create_consumer_for_service
from ._event import Event, ack, get_dlq_handler
from ._publisher import CircuitBreaker, get_publisher, publish_event
from ._store import EventStore
from ._topics import default_bus, new_event_id, publish, stream, subscribe
from ._workflow import WorkflowDefinition, WorkflowStep, get_workflow_engine

__all__ = [
    "BatchEventPublisher",
    "CircuitBreaker",
    "CircuitBreakerOpenError",
    "Event",
    "EventConsumer",
    "EventStore",
    "WorkflowDefinition",
    "WorkflowStep",
    "ack",
    "create_consumer_for_service",
    "default_bus",
    "get_dlq_handler",
    "get_publisher",
    "get_workflow_engine",
    "new_event_id",
    "publish",
    "publish_event",
    "stream",
    "subscribe",
]
