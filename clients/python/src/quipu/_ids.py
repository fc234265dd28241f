"""Ids that are the same each time an event or a task is handled."""

import hashlib
import itertools
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from uuid import UUID

Text = str | bytes | None


def reply_id(position: int, texts: Sequence[Text]) -> str:
    """The id that docs/formats/envelope.md describes."""
    data = position.to_bytes(8, "little")
    for text in texts:
        encoded = text.encode() if isinstance(text, str) else text or b""
        data += len(encoded).to_bytes(8, "little") + encoded

    digest = bytearray(hashlib.sha256(data).digest()[:16])
    digest[6] = digest[6] & 0x0F | 0x80
    digest[8] = digest[8] & 0x3F | 0x80
    return str(UUID(bytes=bytes(digest)))


class DerivedIds:
    """The ids of the requests of one delivery. `origin` is the same in every delivery."""

    def __init__(self, *origin: Text) -> None:
        self._origin = origin
        self._owners: dict[tuple[int, Sequence[Text]], object] = {}

    @contextmanager
    def reserve(self, *target: Text) -> Iterator[str]:
        """Yields the first unused id for a target. A call that fails leaves its id to its repetition."""
        owner = object()
        # `setdefault` is atomic, so concurrent calls get different ids.
        position = next(it for it in itertools.count() if self._owners.setdefault((it, target), owner) is owner)
        try:
            yield reply_id(position, [*self._origin, *target])
        except BaseException:
            del self._owners[position, target]
            raise
