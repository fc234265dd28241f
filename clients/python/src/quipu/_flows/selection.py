"""Lists, counts and steers the instances of a flow that match a filter."""

import builtins
from typing import Any

from .._calls.io import blocking
from .._errors import QuipuError, log
from .._events.ids import new_id
from .._time import TIMEOUT, Deadline, Duration
from .client import FlowClient, encode, signal_arguments
from .instance import BulkResult, FlowState, InstanceSummary
from .task import Signal, decode

LIST_PAGE = 1000
# A node sends to this many instances concurrently, so a page is as quick as one verb.
BULK_PAGE = 16


class AsyncInstances:
    """The calls of `Instances` as coroutines. Cancelling a verb leaves it sent to some of the instances."""

    def __init__(self, client: FlowClient, filters: dict[str, Any]) -> None:
        self._client = client
        self._filters = filters

    async def list(self, *, limit: int | None = 100, timeout: Duration = TIMEOUT) -> builtins.list[InstanceSummary]:
        """Returns up to `limit` instances, the most recently started first. `limit=None` returns all."""
        if limit is not None and limit < 1:
            raise ValueError(f"limit is {limit}: use at least 1, or None for all instances")

        deadline = Deadline(timeout)
        params = dict(self._filters)
        found: list[InstanceSummary] = []
        while True:
            params["limit"] = LIST_PAGE if limit is None else min(limit - len(found), LIST_PAGE)
            page = await self._client.get(deadline, "instances", params=params)
            found += decode("the list", page["instances"], list[InstanceSummary])
            if page["cursor"] is None or len(found) == limit:
                return found
            params["cursor"] = page["cursor"]

    async def count(self, *, version: int | None = None, timeout: Duration = TIMEOUT) -> int:
        """Returns the number of instances, or of those that started with this version of the definition."""
        counts = await self._client.get(Deadline(timeout), "counts", params=self._filters)
        return sum(it["count"] for it in counts["groups"] if version in (None, it["version"]))

    async def signal[T](
        self, signal: Signal[T] | str, data: T | None = None, *, id: str | None = None, timeout: Duration = TIMEOUT
    ) -> BulkResult:
        """Sends `Flow.signal` to each unfinished instance."""
        return await self._send("signal", signal_arguments(signal, data), id, timeout)

    async def cancel(
        self, reason: str | None = None, *, id: str | None = None, timeout: Duration = TIMEOUT
    ) -> BulkResult:
        """Sends `Flow.cancel` to each unfinished instance."""
        return await self._send("cancel", {"reason": reason}, id, timeout)

    async def terminate(
        self, reason: str | None = None, *, id: str | None = None, timeout: Duration = TIMEOUT
    ) -> BulkResult:
        """Sends `Flow.terminate` to each unfinished instance."""
        return await self._send("terminate", {"reason": reason}, id, timeout)

    async def retry(self, *, id: str | None = None, timeout: Duration = TIMEOUT) -> BulkResult:
        """Sends `Flow.retry` to each unfinished instance."""
        return await self._send("retry", {}, id, timeout)

    async def skip(self, output: object = None, *, id: str | None = None, timeout: Duration = TIMEOUT) -> BulkResult:
        """Sends `Flow.skip` to each unfinished instance."""
        return await self._send("skip", {"output": encode("the output", output)}, id, timeout)

    async def undo(self, *, id: str | None = None, timeout: Duration = TIMEOUT) -> BulkResult:
        """Sends `Flow.undo` to each unfinished instance."""
        return await self._send("undo", {}, id, timeout)

    async def _send(self, verb: str, body: dict[str, Any], id: str | None, timeout: Duration) -> BulkResult:
        if not self._filters:
            raise ValueError(f"`{verb}` needs a filter: for all instances, use `where(unfinished=True)`")

        with new_id(id, self._client.name, None, verb, body.get("name"), content=(self._filters, body)) as request_id:
            try:
                return await self._send_pages(verb, body, request_id, Deadline(timeout))
            except QuipuError as error:
                error.add_note(f"it is safe to repeat the call with id={request_id!r}")
                raise

    async def _send_pages(self, verb: str, body: dict[str, Any], request_id: str, deadline: Deadline) -> BulkResult:
        params = self._filters | {"limit": BULK_PAGE}
        result = BulkResult(sent={}, failed={}, skipped=0)
        while True:
            try:
                page = await self._client.post(deadline, "bulk", verb, body=body, request_id=request_id, params=params)
            except QuipuError as error:
                if result.sent or result.failed:
                    raise QuipuError(error.problem | {"effect": "unknown"}) from None
                raise

            add_page(result, page, verb)
            if page["cursor"] is None:
                return result
            params["cursor"] = page["cursor"]


def add_page(result: BulkResult, page: dict[str, Any], verb: str) -> None:
    for sent in page["sent"]:
        result.sent[sent["id"].partition("/")[2]] = FlowState(sent["state"]) if sent["state"] else None
    for failed in page["failed"]:
        log.warning("`%s` has failed for %s: %s", verb, failed["id"], failed["error"])
        result.failed[failed["id"].partition("/")[2]] = failed["error"]
    result.skipped += page["skipped"]


class Instances:
    """The instances that match the filters of `Flow.where` at the time of each call.

    `timeout` is the seconds for all pages. A verb needs at least one filter. If it raises `QuipuError`, some
    instances may have received it, and it is safe to repeat with the same `id`.

    Attributes:
        aio: The same calls as coroutines.
    """

    def __init__(self, aio: AsyncInstances) -> None:
        self.aio = aio

    list = blocking(AsyncInstances.list)
    count = blocking(AsyncInstances.count)
    signal = blocking(AsyncInstances.signal)
    cancel = blocking(AsyncInstances.cancel)
    terminate = blocking(AsyncInstances.terminate)
    retry = blocking(AsyncInstances.retry)
    skip = blocking(AsyncInstances.skip)
    undo = blocking(AsyncInstances.undo)
