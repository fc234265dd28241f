"""The ids of events. In a handler, they are the same each time its event or task is handled."""

import hashlib
import heapq
import os
import threading
import time
from collections.abc import Generator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import NamedTuple
from uuid import UUID

from .._errors import QuipuError
from .event import Meta

type Text = str | bytes | None


def as_uuid(data: bytes, version: int) -> str:
    octets = bytearray(data[:16])
    octets[6] = octets[6] & 0x0F | version << 4
    octets[8] = octets[8] & 0x3F | 0x80
    return str(UUID(bytes=bytes(octets)))


def random_id() -> str:
    milliseconds = time.time_ns() // 1_000_000
    return as_uuid(milliseconds.to_bytes(6, "big") + os.urandom(10), version=7)


def reply_id(position: int, texts: Sequence[Text]) -> str:
    """The id that docs/formats/envelope.md describes."""
    data = position.to_bytes(8, "little")
    for text in texts:
        encoded = text.encode(errors="surrogateescape") if isinstance(text, str) else text or b""
        data += len(encoded).to_bytes(8, "little") + encoded
    return as_uuid(hashlib.sha256(data).digest(), version=8)


class DerivedIds:
    """The ids of the requests of one delivery. `origin` is the same in every delivery."""

    def __init__(self, *origin: Text) -> None:
        self._origin = origin
        self._lock = threading.Lock()
        # For each target, a heap of unused positions. All positions above its largest are unused too.
        self._unused: dict[Sequence[Text], list[int]] = {}
        # For the hash of each request that has failed, a heap of its positions.
        self._failed: dict[bytes, list[int]] = {}

    @contextmanager
    def reserve(self, *target: Text, content: object) -> Generator[str]:
        """Yields the first unused id for a target. A call that fails leaves its id to one with the same content.

        The request may have been stored, by this delivery or by another. A store would then drop any other
        content with that id. But after a conflict, the caller's new decision replaces the request.
        """
        request = hashlib.sha256(repr((target, content)).encode()).digest()
        with self._lock:
            unused = self._unused.setdefault(target, [0])
            position = heapq.heappop(self._failed.get(request) or unused)
            if not unused:
                unused.append(position + 1)
        try:
            yield reply_id(position, [*self._origin, *target])
        except BaseException as error:
            is_conflict = isinstance(error, QuipuError) and error.code == "STREAM_CONFLICT"
            with self._lock:
                heapq.heappush(unused if is_conflict else self._failed.setdefault(request, []), position)
            raise


class Cause(NamedTuple):
    """What the events that a handler publishes inherit."""

    id: str
    correlation_id: str | None
    tenant: str | None
    ids: DerivedIds

    @staticmethod
    def of(queue: str, meta: Meta) -> Cause:
        ids = DerivedIds(queue, meta.topic, meta.key, meta.type, meta.source, meta.id)
        return Cause(meta.id, meta.correlation_id, meta.tenant, ids)


# The event or task that is being handled.
handled: ContextVar[Cause | None] = ContextVar("handled", default=None)


def new_id(given: str | None, *target: Text, content: object) -> AbstractContextManager[str]:
    """The id of a request, which is to be sent inside the block."""
    if given is not None:
        return nullcontext(given)
    if cause := handled.get():
        return cause.ids.reserve(*target, content=content)
    return nullcontext(random_id())
