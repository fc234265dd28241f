"""The requests to one stream of a store."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal

from .. import _metrics
from .._calls.nodes import Nodes, route
from .._errors import QuipuError
from .._events.envelope import Record
from .._events.read import PAGE_RECORDS_MAX, is_missing
from .._time import Deadline

type Expected = int | Literal["any", "exists"]
NAME_BYTES_MAX = 200


class Conflict(QuipuError):
    """The stream is not at the expected revision, and nothing was stored. Load it, and decide again."""

    @property
    def actual(self) -> int:
        """The revision of the stream, which is 0 if it has no events."""
        return int(self.problem["fields"]["actual"])


@dataclass(frozen=True)
class Stream:
    """A stream during one call. All its requests share the deadline."""

    nodes: Nodes
    store: str
    name: str
    deadline: Deadline

    def __post_init__(self) -> None:
        size = len(self.name.encode())
        if not 1 <= size <= NAME_BYTES_MAX:
            raise ValueError(f"the name of the stream has {size} bytes: use 1 to {NAME_BYTES_MAX}")

    def __str__(self) -> str:
        return f"{self.store}/{self.name}"

    async def read(
        self, first: int | Literal["last"], limit: int = PAGE_RECORDS_MAX
    ) -> tuple[list[dict[str, Any]], bool]:
        """One page of records, and whether more follow."""
        try:
            page = await self._request("GET", {"from": first, "limit": limit, "exact": True})
        except QuipuError as error:
            # The first append creates the store. One that disappears during a load must not end it early.
            if is_missing(error) and first in (1, "last"):
                return [], False
            raise
        return page["events"], page["has_more"]

    async def append(self, records: Sequence[Record], expected: Expected, retention: str | None = None) -> Any:
        body = {"expected": expected, "events": [it.document() for it in records]}
        params = {"create": True, "retention": retention, "encode": all(it.is_json for it in records)}
        started = time.monotonic()

        try:
            stored = await self._request("POST", params, body)
        except Conflict:
            # Writers expect conflicts, so the metric of errors does not count them.
            raise
        except QuipuError:
            _metrics.published(self.nodes.service, self.store, time.monotonic() - started, failed=len(records))
            raise
        _metrics.published(self.nodes.service, self.store, time.monotonic() - started, stored=len(records))
        return stored

    async def delete(self, expected: Expected) -> None:
        try:
            await self._request("DELETE", {"expected": expected})
        except QuipuError as error:
            # An earlier attempt may have deleted it.
            if error.code != "STREAM_DELETED":
                raise

    async def _request(self, method: str, params: dict[str, Any], body: Any = None) -> Any:
        path = route(self.store, "streams", self.name)
        try:
            return await self.nodes.request(method, path, self.deadline, params=params, json=body)
        except QuipuError as error:
            if error.code == "STREAM_CONFLICT":
                raise Conflict(error.problem) from None
            raise
