"""The tasks of a flow, as a source of a worker's jobs.

No task is locked ahead of a free slot: if the worker died, its step would count as possibly done.
"""

import json
from collections.abc import Collection
from typing import Any

from .. import _metrics
from .._calls.nodes import present
from .._errors import QuipuError, log
from .._time import TIMEOUT, Deadline, duration
from .._workers.job import PAUSE_MAX, PAUSE_MIN, Job, Lock, Outcome, Source
from .action import unstorable
from .client import FlowClient
from .definition import Definition

# The seconds for which a result is retried. It counts even after its lock has expired.
RESULT_TIMEOUT = 600.0
TASKS_MAX = 64


def handler_key(flow: str, action: str) -> str:
    return f"flow/{flow}/{action}"


class FlowSource(Source):
    def __init__(self, client: FlowClient, definition: Definition, actions: Collection[str]) -> None:
        self._client = client
        self._definition = definition
        self._actions = sorted(actions)
        self._service = client.nodes.service
        self._name = definition.name
        self._own_version: int | None = None  # The version for which this worker's code was written.

    def __str__(self) -> str:
        return f"flow {self._name}"

    async def declare(self) -> None:
        deadline = Deadline(TIMEOUT)
        self._definition.is_being_applied = bool(self._definition.steps)
        try:
            stored = await self._read_or_create(deadline)
            if self._differs(stored) and await self._is_dev(deadline):
                await self._client.apply(self._definition.document(), deadline)
                stored = await self._client.get(deadline)
        finally:
            self._definition.is_being_applied = False

        self._check_actions(set(stored["actions"]))
        if self._differs(stored):
            log.warning(
                "%s: the steps in this program differ from version %d, which new instances get: "
                "unless this program is outdated, run `quipu-worker --apply`",
                self,
                stored["version"],
            )
        else:
            self._own_version = stored["version"]
        _metrics.subscribed(self._service, self._name, self._name)

    async def wait(self, seconds: float) -> bool:
        response = await self._poll("wait", {"actions": self._actions}, seconds)
        return bool(response["is_ready"])

    async def receive(self, count: int, seconds: float) -> list[Lock]:
        response = await self._poll("tasks", {"actions": self._actions, "max": min(count, TASKS_MAX)}, seconds)
        return [self._lock(it) for it in response["tasks"]]

    async def tend(self) -> None:
        """Answers requests, runs the timers, and shows operators that the actions have a worker."""
        await self._poll("tasks", {"actions": [], "max": TASKS_MAX}, 0)
        await self.wait(0)

    async def renew(self, lock: Lock) -> None:
        # If a node hangs, another one must be tried before the lock expires.
        await self._report(lock, {"result": "renew"}, lock.seconds * 2 / 3)

    async def settle(self, lock: Lock, outcome: Outcome) -> None:
        if lock.run_seconds is not None and outcome.kind != "deferred":
            _metrics.handled(self._service, self._name, self._name, lock.run_seconds, has_failed=outcome.kind != "done")

        if outcome.kind == "interrupted" and outcome.pause:
            # Its thread runs until the process exits. A report could start the compensation before the effect.
            log.warning("%s still runs, so its lock is left to expire", lock.job.name)
            return

        try:
            await self._report(lock, report_of(outcome), RESULT_TIMEOUT)
        except QuipuError as error:
            if outcome.kind != "done" or error.status not in (400, 413):
                raise
            log.error("cannot store the output of %s: %s", lock.job.name, error)
            await self._report(lock, report_of(unstorable(error)), RESULT_TIMEOUT)

    async def _read_or_create(self, deadline: Deadline) -> Any:
        """Reads first, because a worker needs no permission to apply a flow that exists."""
        try:
            return await self._client.get(deadline)
        except QuipuError as error:
            if error.code != "UNKNOWN_FLOW" or not self._definition.steps:
                raise
        try:
            await self._client.apply(self._definition.document(), deadline, if_missing=True)
        except QuipuError as error:
            if error.code != "DENIED":
                raise
            advice = f"{self} does not exist yet, so a deployer must run `quipu-worker --apply` first"
            raise QuipuError(error.problem | {"detail": f"{advice}: {error.problem['detail']}"}) from None
        return await self._client.get(deadline)

    async def _is_dev(self, deadline: Deadline) -> bool:
        node = await self._client.nodes.request("GET", "/v1/node", deadline)
        return bool(node["is_dev"])

    def _differs(self, stored: dict[str, Any]) -> bool:
        return bool(self._definition.steps) and not self._definition.equals(stored["definition"])

    def _check_actions(self, known: set[str]) -> None:
        if unknown := sorted(set(self._actions) - known):
            command = "quipu-worker --apply" if self._definition.steps else "quipu flow apply"
            raise ValueError(f"no version of {self} has the actions {unknown}: check the names, or run `{command}`")
        if missing := sorted(known.difference(self._actions)):
            log.warning("%s needs another worker for any tasks of %s", self, missing)

    async def _poll(self, verb: str, body: dict[str, Any], seconds: float) -> Any:
        body = body | {"wait": duration(seconds)}
        deadline = Deadline(seconds + TIMEOUT)
        path = self._client.path(verb)
        response = await self._client.nodes.request("POST", path, deadline, json=body, wait=seconds, retry=False)
        if "error" in response:
            log.error("%s: %s", self, QuipuError(response["error"]))
        _metrics.polled(self._service, self._name)
        return response

    def _lock(self, task: dict[str, Any]) -> Lock:
        task["is_own_version"] = task["version"] == self._own_version
        name = f"action {task['action']} of {task['instance']} (step {task['step']})"
        job = Job(handler_key(self._name, task["action"]), name, task, task["timeout_ms"] / 1000)
        return Lock(job, task["receipt"], task["lock_ms"] / 1000)

    async def _report(self, lock: Lock, report: dict[str, Any], timeout: float) -> None:
        body = {"receipt": lock.receipt, **report}
        await self._client.nodes.request("POST", self._client.path("results"), Deadline(timeout), json=body)


def report_of(outcome: Outcome) -> dict[str, Any]:
    """Whatever is not a success, a rejection or a deferral is `failed`, which means that its effect is unknown."""
    pause = None if outcome.pause is None else duration(min(max(outcome.pause, PAUSE_MIN), PAUSE_MAX))
    if outcome.kind == "done" and outcome.output is not None:
        return {"result": "succeeded", "output": json.loads(outcome.output)}
    if outcome.kind == "rejected":
        return {"result": "rejected", "error": describe(outcome)}
    if outcome.kind == "deferred":
        return {"result": "defer", "pause": pause or duration(PAUSE_MIN)}
    return present(result="failed", error=describe(outcome), is_final=outcome.is_final, pause=pause)


def describe(outcome: Outcome) -> str:
    if outcome.error_type in ("", "Reject", "Exception"):
        return outcome.error or outcome.kind
    return f"{outcome.error_type}: {outcome.error}"
