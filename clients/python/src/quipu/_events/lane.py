"""Combines concurrent publishes into few requests. It runs on the private loop.

A lane makes single attempts, and never waits for more events. Each caller retries by itself, so it
keeps its own deadline and can be cancelled alone.
"""

import asyncio
from collections import deque
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .._calls.http import Wire
from .._calls.io import per_process
from .._calls.nodes import Nodes, route
from .._errors import QuipuError, unreachable
from .._time import Deadline

# The limits of one request.
RECORDS_MAX = 1000
BYTES_MAX = 4 << 20
# The requests in flight per lane. Further callers share the next one.
REQUESTS_MAX = 8

# A position, `{"error": problem}`, or `None` for a line that had no effect and can be sent again at once.
type Result = dict[str, Any] | None


class Destination(NamedTuple):
    """All for which a node can reject a whole request. Only records that agree in it share one."""

    nodes: Nodes
    topic: str
    is_store: bool
    is_json: bool
    is_delayed: bool
    handled_by: str | None
    handled_type: str | None

    async def post(self, lines: list[bytes], deadline: Deadline, wire: Wire) -> list[Result]:
        params: dict[str, object] = {"encode": self.is_json}
        if self.handled_by:
            # The wait is a separate request, so that its retries do not store the event again.
            params |= {"handled_by": self.handled_by, "wait": "0s"}
        elif not self.is_delayed:
            params |= {"create": True, "store": self.is_store or None}

        try:
            response = await self.nodes.request(
                "POST",
                route(self.topic, "records"),
                deadline,
                params=params,
                content=b"".join(lines),
                headers={"delay-ticket-is-new": "true"} if self.is_delayed else None,
                retry=False,
                wire=wire,
            )
        except QuipuError as error:
            return results_of(error, len(lines))
        return list(response["results"])


def results_of(error: QuipuError, count: int) -> list[Result]:
    if "results" in error.problem:
        return list(error.problem["results"])

    failure: Result = {"error": error.problem}
    invalid_line = error.problem.get("fields", {}).get("line")
    if invalid_line is None or error.is_transient:
        return [failure] * count
    return [failure if line == int(invalid_line) else None for line in range(1, count + 1)]


@dataclass
class Share:
    """One caller's part of a request."""

    lines: list[bytes]
    deadline: Deadline
    results: asyncio.Future[list[Result]] = field(default_factory=asyncio.Future[list[Result]])
    batch: Batch | None = None


class Batch:
    """One request."""

    def __init__(self, destination: Destination, shares: list[Share]) -> None:
        self._shares = shares
        self._callers = len(shares)
        for share in shares:
            share.batch = self

        lines = [line for share in shares for line in share.lines]
        deadline = max((it.deadline for it in shares), key=lambda it: it.end)
        self.wire = Wire()
        self.task = asyncio.create_task(destination.post(lines, deadline, self.wire))
        self.task.add_done_callback(self._distribute)

    def withdraw(self) -> None:
        """A caller has left. The request goes on only if it is already sent, and another caller needs the response."""
        self._callers -= 1
        if self._callers == 0 or not self.wire.is_sent:
            self.task.cancel()

    def _distribute(self, task: asyncio.Task[list[Result]]) -> None:
        end = 0
        for share in self._shares:
            start = end
            end += len(share.lines)
            if share.results.done():
                continue
            if task.cancelled():
                share.results.set_result([None] * len(share.lines))
            elif error := task.exception():
                share.results.set_exception(error)
            else:
                share.results.set_result(task.result()[start:end])
        self._shares.clear()


class Lane:
    """The requests to one destination. It exists only while it has some."""

    def __init__(self, destination: Destination) -> None:
        self._destination = destination
        self._waiting: deque[Share] = deque()
        self._requests: set[asyncio.Task[list[Result]]] = set()

    def add(self, share: Share) -> None:
        self._waiting.append(share)
        self._start_requests()

    def _start_requests(self) -> None:
        while len(self._requests) < REQUESTS_MAX and (shares := self._take()):
            request = Batch(self._destination, shares).task
            request.add_done_callback(self._finish)
            self._requests.add(request)

    def _finish(self, request: asyncio.Task[list[Result]]) -> None:
        self._requests.remove(request)
        self._start_requests()
        if not self._requests:
            del lanes()[self._destination]

    def _take(self) -> list[Share]:
        shares: list[Share] = []
        count = size = 0
        while self._waiting:
            share = self._waiting[0]
            if not share.results.cancelled():
                count += len(share.lines)
                size += sum(map(len, share.lines))
                if shares and (count > RECORDS_MAX or size > BYTES_MAX):
                    break
                shares.append(share)
            self._waiting.popleft()
        return shares


@per_process
def lanes() -> dict[Destination, Lane]:
    return {}


async def attempt(destination: Destination, lines: list[bytes], deadline: Deadline) -> list[Result]:
    """Sends lines that fit into one request."""
    share = Share(lines, deadline)
    if destination not in lanes():
        lanes()[destination] = Lane(destination)
    lanes()[destination].add(share)

    try:
        async with asyncio.timeout(deadline.left):
            return await share.results
    except TimeoutError:
        is_sent = share.batch is not None and share.batch.wire.is_sent
        return results_of(unreachable("no node has responded before the timeout", is_sent=is_sent), len(lines))
    finally:
        if share.batch:
            share.batch.withdraw()
