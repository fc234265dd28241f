"""Publishes and handles the events of a Quipu cluster, through its HTTP API. Start with `Bus`."""

from ._bus import AsyncBus, Bus
from ._envelope import Message
from ._errors import DecodeError, Defer, QuipuError, Reject, Retry
from ._event import Meta, event
from ._publish import Published, PublishError
from ._read import Page, PositionLost, StreamDeleted
from ._snapshot import Snapshot
from ._store import Appended, AsyncStore, Store
from ._stream import Conflict
from ._ticket import Ticket

__all__ = [
    "Appended",
    "AsyncBus",
    "AsyncStore",
    "Bus",
    "Conflict",
    "DecodeError",
    "Defer",
    "Message",
    "Meta",
    "Page",
    "PositionLost",
    "PublishError",
    "Published",
    "QuipuError",
    "Reject",
    "Retry",
    "Snapshot",
    "Store",
    "StreamDeleted",
    "Ticket",
    "event",
]
