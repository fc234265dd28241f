"""Publishes and handles the events of a Quipu cluster, through its HTTP API. Start with `Bus`."""

from ._bus import AsyncBus, Bus
from ._envelope import Message
from ._errors import DecodeError, Defer, QuipuError, Reject, Retry
from ._event import Meta, event
from ._publish import Published, PublishError
from ._ticket import Ticket

__all__ = [
    "AsyncBus",
    "Bus",
    "DecodeError",
    "Defer",
    "Message",
    "Meta",
    "PublishError",
    "Published",
    "QuipuError",
    "Reject",
    "Retry",
    "Ticket",
    "event",
]
