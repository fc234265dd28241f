"""Publishes and handles the events of a Quipu cluster, through its HTTP API. Start with `Bus`."""

from ._bus import AsyncBus, Bus
from ._errors import DecodeError, Defer, QuipuError, Reject, Retry
from ._events.envelope import Message
from ._events.event import Meta, event
from ._events.publish import Published, PublishError
from ._events.read import Page, PositionLost, StreamDeleted
from ._flows.calls import AsyncFlow
from ._flows.flow import Flow
from ._flows.instance import BulkResult, FlowState, Instance, InstanceSummary, StepStatus, Wait
from ._flows.selection import AsyncInstances, Instances
from ._flows.task import Signal, Step, Task
from ._queues.queue import Queue
from ._stores.snapshot import Snapshot
from ._stores.store import Appended, AsyncStore, Store
from ._stores.stream import Conflict
from ._ticket import Ticket
from ._workers.breaker import CircuitBreaker, CircuitBreakerOpenError
from ._workers.running import Running

__all__ = [
    "Appended",
    "AsyncBus",
    "AsyncFlow",
    "AsyncInstances",
    "AsyncStore",
    "BulkResult",
    "Bus",
    "CircuitBreaker",
    "CircuitBreakerOpenError",
    "Conflict",
    "DecodeError",
    "Defer",
    "Flow",
    "FlowState",
    "Instance",
    "InstanceSummary",
    "Instances",
    "Message",
    "Meta",
    "Page",
    "PositionLost",
    "PublishError",
    "Published",
    "Queue",
    "QuipuError",
    "Reject",
    "Retry",
    "Running",
    "Signal",
    "Snapshot",
    "Step",
    "StepStatus",
    "Store",
    "StreamDeleted",
    "Task",
    "Ticket",
    "Wait",
    "event",
]
