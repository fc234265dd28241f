"""The queue of one topic, as the source of a worker."""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from .. import _metrics
from .._calls.nodes import Nodes, route
from .._errors import QuipuError, log, unreachable
from .._time import TIMEOUT, Deadline, duration
from .._workers.job import PAUSE_MAX, PAUSE_MIN, Job, Kind, Lock, Outcome, Source

VERDICTS: Mapping[Kind, str] = {
    "done": "ack",
    "failed": "nack",
    "rejected": "reject",
    "deferred": "defer",
    "suspended": "defer",
    "interrupted": "defer",
}

RECORDS_MAX = 1000
# A failure has a long text, and may need a dead letter, so a request has fewer of them.
FAILURES_MAX = 50
METADATA_PAIRS_MAX = 32
METADATA_BYTES_MAX = 4096
RESEND_PAUSE = 0.1


@dataclass(frozen=True)
class Declaration:
    queue: str
    start: str | None
    settings: dict[str, Any]


def describe(queue: str, record: dict[str, Any]) -> str:
    return f"event {record['topic']}/{record['partition']}@{record['offset']} in queue {queue}"


class Deliveries(Source):
    ahead_max = 500

    def __init__(
        self,
        nodes: Nodes,
        topic: str,
        declaration: Declaration,
        choose: Callable[[dict[str, Any]], Job | Outcome],
        *,
        is_store: bool,
    ) -> None:
        self._nodes = nodes
        self._topic = topic
        self._queue = declaration.queue
        self._declaration = declaration
        self._choose = choose
        self._is_store = is_store
        self._path = route(topic, "queues", self._queue)
        self._batchers: dict[tuple[int, bool], Batcher] = {}

    def __str__(self) -> str:
        return f"queue {self._queue} of {self._topic}"

    async def declare(self) -> None:
        start = self._declaration.start
        if start is None and await self._may_handle_old_events():
            raise ValueError(
                f"{self} does not exist, and may get events that are older than a day: "
                'pass start="latest" to skip the stored events, or start="earliest" to handle them all'
            )

        params = {"create": True, "store": self._is_store, "from": start}
        settings = self._declaration.settings
        response = await self._nodes.request("PUT", self._path, Deadline(TIMEOUT), params=params, json=settings)
        for warning in response["warnings"]:
            log.warning("%s: %s", self, warning)
        _metrics.subscribed(self._nodes.service, self._topic, self._queue)

    async def _may_handle_old_events(self) -> bool:
        if await self._find(self._path):
            return False
        try:
            page = await self._find(route(self._topic, "records"), until="@-1d", limit=1)
        except QuipuError as error:
            if error.code != "INVALID_ALIAS" and error.status != 400:
                raise
            return True  # An alias, or a topic with very many partitions, cannot be read in one request.
        return bool(page and page["records"])

    async def _find(self, path: str, **params: object) -> Any:
        try:
            return await self._nodes.request("GET", path, Deadline(TIMEOUT), params=params)
        except QuipuError as error:
            if error.status != 404:
                raise
            return None

    async def wait(self, seconds: float) -> bool:
        response = await self._poll("wait", seconds, {})
        return bool(response["is_ready"])

    async def receive(self, count: int, seconds: float) -> list[Lock]:
        response = await self._poll("receive", seconds, {"max": min(count, RECORDS_MAX)}, exact=True)
        return [self._lock(it) for it in response["records"]]

    async def _poll(self, verb: str, seconds: float, body: dict[str, object], **params: object) -> Any:
        body["wait"] = duration(seconds)
        path = f"{self._path}/{verb}"
        deadline = Deadline(seconds + TIMEOUT)
        response = await self._nodes.request(
            "POST", path, deadline, params=params, json=body, wait=seconds, retry=False
        )

        if "error" in response:
            log.error("%s: %s", self, QuipuError(response["error"]))
        _metrics.polled(self._nodes.service, self._queue)
        return response

    def _lock(self, record: dict[str, Any]) -> Lock:
        chosen = self._choose(record)
        return Lock(
            chosen if isinstance(chosen, Job) else Job("", describe(self._queue, record), record, 0),
            record["receipt"],
            record["lock_ms"] / 1000,
            is_alone=record["alone"],
            is_repeated=record["deliveries"] > 1,
            is_last=record["last"],
            outcome=chosen if isinstance(chosen, Outcome) else None,
        )

    async def renew(self, lock: Lock) -> None:
        if await self._send(lock, {"verdict": "renew"}) == "already_settled":
            raise QuipuError({"title": "LOCK_LOST", "status": 409, "detail": "the event is already settled"})

    async def settle(self, lock: Lock, outcome: Outcome) -> None:
        service = self._nodes.service
        if lock.run_seconds is not None:
            has_failed = outcome.kind in ("failed", "rejected")
            _metrics.handled(service, self._topic, self._queue, lock.run_seconds, has_failed=has_failed)

        is_dead_letter = await self._store(lock, _verdict(lock, outcome)) == "dead_letter"
        if is_dead_letter:
            log.error("%s is a dead letter: %s: %s", lock.job.name, outcome.error_type, outcome.error)
            _metrics.dead_lettered(service, self._topic)

        is_redriven = "quipu-redrive-count" in dict(lock.job.data["headers"])
        if is_redriven and (is_dead_letter or outcome.kind == "done"):
            _metrics.redriven(service, "failed" if is_dead_letter else "ok")

    async def _store(self, lock: Lock, verdict: dict[str, Any]) -> str:
        deadline = Deadline(max(lock.seconds, TIMEOUT))
        while True:
            try:
                return await self._send(lock, verdict)
            except QuipuError as error:
                longest = _longest_pause(error)
                if longest and verdict.get("pause") not in (None, longest):
                    log.warning("the pause of %s is shortened: %s", lock.job.name, error)
                    verdict["pause"] = longest
                elif error.is_transient and deadline.left:
                    await asyncio.sleep(RESEND_PAUSE)
                else:
                    raise

    def _send(self, lock: Lock, verdict: dict[str, Any]) -> asyncio.Future[str]:
        # A partition without a leader delays only its own verdicts, and a dead letter delays no renewal.
        is_failure = "error" in verdict
        key = (lock.job.data["partition"], is_failure)
        if key not in self._batchers:
            self._batchers[key] = Batcher(
                self._nodes, f"{self._path}/settle", FAILURES_MAX if is_failure else RECORDS_MAX
            )

        # An attempt gets half of this time. If its node hangs, another one is tried before the lock expires.
        timeout = TIMEOUT if is_failure else min(max(lock.seconds * 2 / 3, 2), TIMEOUT)
        return self._batchers[key].send({"receipt": lock.receipt, **verdict}, timeout)


def _verdict(lock: Lock, outcome: Outcome) -> dict[str, Any]:
    verdict: dict[str, Any] = {"verdict": VERDICTS[outcome.kind]}
    if outcome.kind in ("failed", "rejected"):
        verdict |= {"error": outcome.error, "error_type": outcome.error_type}
    if outcome.metadata:
        verdict["metadata"] = _storable(outcome.metadata)

    if outcome.pause is not None or verdict["verdict"] == "defer":
        shortest = 0 if lock.run_seconds is None else PAUSE_MIN
        verdict["pause"] = duration(min(max(outcome.pause or 0, shortest), PAUSE_MAX))
    return verdict


def _storable(metadata: Mapping[str, str]) -> Mapping[str, str]:
    """A dead letter must not be lost because the node rejects its metadata."""
    pairs = {_valid(name): _valid(value) for name, value in metadata.items()}
    size = sum(len((name + value).encode()) for name, value in pairs.items())
    if len(pairs) <= METADATA_PAIRS_MAX and size <= METADATA_BYTES_MAX and "" not in pairs:
        return pairs
    return {"metadata_error": f"use at most {METADATA_PAIRS_MAX} named values and {METADATA_BYTES_MAX} bytes"}


def _valid(text: object) -> str:
    return str(text).encode(errors="replace").decode()


def _longest_pause(error: QuipuError) -> str | None:
    """The topic's limit, if the error is that a pause exceeds it."""
    limit = error.problem.get("fields", {}).get("limit")
    return f"{limit}ms" if error.code == "INVALID_DELAY" and limit is not None else None


class Batcher:
    """Sends verdicts with one request in flight. The next request has those that have accumulated meanwhile."""

    def __init__(self, nodes: Nodes, path: str, batch_max: int) -> None:
        self._nodes = nodes
        self._path = path
        self._batch_max = batch_max
        self._timeout = TIMEOUT
        self._pending: deque[tuple[dict[str, Any], asyncio.Future[str]]] = deque()
        self._sender: asyncio.Task[None] | None = None

    def send(self, verdict: dict[str, Any], timeout: float) -> asyncio.Future[str]:
        """Cancelling the future withdraws a verdict that is not yet in flight."""
        result: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._pending.append((verdict, result))
        self._timeout = timeout
        if self._sender is None or self._sender.done():
            self._sender = asyncio.create_task(self._send_pending())
        return result

    async def _send_pending(self) -> None:
        while batch := self._take():
            responses = await self._request(list(batch.values()))
            for result, response in zip(batch, responses, strict=True):
                if result.cancelled():
                    continue
                if "error" in response:
                    result.set_exception(QuipuError(response["error"]))
                else:
                    result.set_result(response["outcome"])

    def _take(self) -> dict[asyncio.Future[str], dict[str, Any]]:
        batch: dict[asyncio.Future[str], dict[str, Any]] = {}
        while self._pending and len(batch) < self._batch_max:
            verdict, result = self._pending.popleft()
            if not result.cancelled():
                batch[result] = verdict
        return batch

    async def _request(self, verdicts: list[dict[str, Any]]) -> Any:
        try:
            response = await self._nodes.request("POST", self._path, Deadline(self._timeout), json=verdicts)
        except QuipuError as error:
            return [{"error": error.problem}] * len(verdicts)
        except ValueError as error:  # The token has been replaced by an invalid one.
            return [{"error": unreachable(str(error), is_sent=False).problem}] * len(verdicts)
        return response["results"]
