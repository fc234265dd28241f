"""Publishes and handles the events of a Quipu cluster, through its HTTP API. Start with `Bus`."""

from ._breaker import CircuitBreaker, CircuitBreakerOpenError
from ._bus import AsyncBus, Bus
from ._envelope import Message
from ._errors import DecodeError, Defer, QuipuError, Reject, Retry
from ._event import Meta, event
from ._flow import Flow
from ._flow_calls import AsyncFlow
from ._instance import BulkResult, FlowState, Instance, InstanceSummary, StepStatus, Wait
from ._publish import Published, PublishError
from ._queue import Queue
from ._read import Page, PositionLost, StreamDeleted
from ._running import Running
from ._selection import AsyncInstances, Instances
from ._snapshot import Snapshot
from ._store import Appended, AsyncStore, Store
from ._stream import Conflict
from ._task import Signal, Step, Task
from ._ticket import Ticket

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
