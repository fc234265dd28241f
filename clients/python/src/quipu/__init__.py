"""Publishes and consumes the events of a Quipu cluster, through its HTTP API.

The settings are environment variables: `QUIPU_URL` (one or more nodes, separated by commas),
`QUIPU_TOKEN` or `QUIPU_TOKEN_FILE`, `QUIPU_TLS_CA` and `QUIPU_SERVICE`.
"""

from ._batch import BatchError, BatchEventPublisher
from ._breaker import CircuitBreaker, CircuitBreakerOpenError
from ._consumer import EventConsumer, create_consumer_for_service, run, subscribe
from ._definition import WorkflowDefinition, WorkflowStep
from ._event import DeadLetterHandler, Defer, Event, Reject, UndecodableError, ack, get_dlq_handler
from ._http import QuipuError
from ._publish import EventPublisher, Published, cancel, get_publisher, new_event_id, publish, publish_event
from ._store import Conflict, EventStore
from ._stream import stream
from ._task import WorkflowContext
from ._ticket import new_ticket, ticket_headers
from ._workflow import WorkflowEngine, WorkflowState, get_workflow_engine

__all__ = [
    "BatchError",
    "BatchEventPublisher",
    "CircuitBreaker",
    "CircuitBreakerOpenError",
    "Conflict",
    "DeadLetterHandler",
    "Defer",
    "Event",
    "EventConsumer",
    "EventPublisher",
    "EventStore",
    "Published",
    "QuipuError",
    "Reject",
    "UndecodableError",
    "WorkflowContext",
    "WorkflowDefinition",
    "WorkflowEngine",
    "WorkflowState",
    "WorkflowStep",
    "ack",
    "cancel",
    "create_consumer_for_service",
    "get_dlq_handler",
    "get_publisher",
    "get_workflow_engine",
    "new_event_id",
    "new_ticket",
    "publish",
    "publish_event",
    "run",
    "stream",
    "subscribe",
    "ticket_headers",
]
