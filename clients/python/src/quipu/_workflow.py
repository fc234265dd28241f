"""Starts and steers workflows, and runs their actions. Their state is in the cluster."""

import asyncio
import inspect
import math
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from enum import StrEnum
from functools import cache
from typing import Any, TypedDict, Unpack
from urllib.parse import quote

from ._definition import WorkflowDefinition, document
from ._event import handled
from ._http import RETRY_WAIT, QuipuError, duration, in_seconds, log, nodes, present, retry, route
from ._publish import encode, new_event_id, text
from ._task import Action, Tasks
from ._worker import Source, Stoppable, Worker

LIST_PAGE = 1000
# A node sends to this many instances concurrently, so a page is as quick as one verb.
BULK_PAGE = 16
# In seconds: the pauses between the polls for the end of an instance, and the time to find out why it waits.
POLL_PAUSE_MIN, POLL_PAUSE_MAX = 0.02, 2.0
REASONS_WAIT = 5.0


class WorkflowState(StrEnum):
    """The state of an instance. `PAUSED` and `COMPENSATION_FAILED` wait for an operator."""

    PENDING = "PENDING"
    RUNNING = "RUNNING"
    STOPPING = "STOPPING"
    PAUSED = "PAUSED"
    COMPLETED = "COMPLETED"
    COMPENSATING = "COMPENSATING"
    COMPENSATED = "COMPENSATED"
    COMPENSATION_FAILED = "COMPENSATION_FAILED"
    FAILED = "FAILED"
    TERMINATED = "TERMINATED"
    REJECTED = "REJECTED"


class Filter(TypedDict, total=False):
    """Selects instances. `prefix` is that of the key, and `older` is the time since the start."""

    state: str
    step: str
    prefix: str
    tenant: object
    older: float | timedelta
    unfinished: bool
    overdue: bool


class WorkflowEngine(Stoppable):
    """A client of workflows. With `run`, it is also their worker.

    A signal or another verb returns the new state, or `None` if it is stored for a worker to answer. A repetition
    with the same `request_id` has no second effect. In a handler or an action, each attempt has the same default ids.

    Args:
        time_scale: For tests: `register_workflow` multiplies sleeps, deadlines and the timeouts of signals by it.
    """

    def __init__(self, *, time_scale: float = 1.0) -> None:
        self._time_scale = time_scale
        self._workflows: set[str] = set()
        self._actions: dict[str, Action] = {}

    def register_workflow(self, workflow: WorkflowDefinition) -> int:
        """Stores a definition if it has changed, and returns its version. Running instances keep theirs."""
        if workflow.workflow_id not in self._workflows:
            self._check_idle()
        body = encode(document(workflow, self._time_scale))
        applied = request("PUT", workflow.workflow_id, content=body)
        for warning in applied["warnings"]:
            log.warning("workflow %s: %s", workflow.workflow_id, warning)
        self._workflows.add(workflow.workflow_id)
        return int(applied["version"])

    def register_action(self, name: str, handler: Action) -> None:
        """Sets `handler(context, input_data)`, which returns its output.

        `context` is a `WorkflowContext`. `input_data` is the input, merged with the outputs of earlier actions.
        The data of a signal is under the id of its step, which neither the input nor an action can set.
        """
        self._check_idle()
        inspect.signature(handler).bind("context", "data")
        if self._actions.setdefault(name, handler) != handler:
            raise ValueError(f"{name} already has a handler: use another name, or another WorkflowEngine")

    def register_compensation(self, name: str, handler: Action) -> None:
        """Sets `handler(context, output_data)`. `output_data` is empty unless its step has succeeded."""
        self.register_action(name, handler)

    async def run(self, *workflow_ids: str, concurrency: int = 10, stop_timeout: float = 20.0) -> None:
        """Runs the actions, requests and timers of these workflows, or else of the registered ones.

        It stops as an `EventConsumer` does. Raises `ValueError` for an action that none of their versions names.
        """
        try:
            self._check_idle()
            if not (names := set(workflow_ids) or self._workflows):
                raise RuntimeError("there is no workflow: call register_workflow first, or pass its id")
            await self._run(Worker(None, concurrency, stop_timeout=stop_timeout), lambda: self._sources(names))
        except Exception as error:
            # A task that is never awaited would hide it.
            log.error("the workflow engine has stopped: %s", error)
            raise

    async def start_workflow(
        self,
        workflow_id: str,
        tenant_id: object = None,
        context: Mapping[str, Any] | None = None,
        *,
        key: object = None,
    ) -> str:
        """Starts an instance, and returns its id, `WORKFLOW_ID/KEY`.

        The default `key` is a new UUID. A repeated key starts nothing, and fails if the context differs.
        """
        tenant = None if tenant_id is None else text(tenant_id)
        body = encode(present(key=new_event_id() if key is None else text(key), tenant=tenant, input=context))
        headers = trace_headers()
        started = await asyncio.to_thread(request, "POST", workflow_id, "instances", content=body, headers=headers)
        return str(started["id"])

    def get_instance(self, instance_id: str) -> dict[str, Any]:
        """The `state`, `error`, `steps`, `waits` and `history` of an instance, as in `quipu flow get -o json`."""
        return dict(request("GET", *instance(instance_id)))

    def get_instance_state(self, instance_id: str) -> WorkflowState:
        """The current state of an instance. Its starter needs no further permission."""
        return WorkflowState(request("GET", *instance(instance_id), "status")["state"])

    def list_instances(
        self, workflow_id: str, *, limit: int | None = 100, **where: Unpack[Filter]
    ) -> list[dict[str, Any]]:
        """The most recently started instances, as in `quipu flow list -o json`. `limit=None` returns all."""
        query = filter_query(where)
        found: list[dict[str, Any]] = []
        while True:
            query["limit"] = LIST_PAGE if limit is None else min(limit - len(found), LIST_PAGE)
            page = request("GET", workflow_id, "instances", params=query, timeout=RETRY_WAIT)
            found += page["instances"]
            if page["cursor"] is None or len(found) == limit:
                return found
            query["cursor"] = page["cursor"]

    def count_instances(self, workflow_id: str, **where: Unpack[Filter]) -> dict[str, Any]:
        """The numbers `total` and `overdue`, and `groups` by state, step and version."""
        return dict(request("GET", workflow_id, "counts", params=filter_query(where), timeout=RETRY_WAIT))

    async def wait_for_workflow(self, instance_id: str, timeout: float | timedelta | None = None) -> WorkflowState:
        """Waits until an instance has ended or needs an operator. `TimeoutError` says what it still waits for."""
        pause = POLL_PAUSE_MIN
        status = None
        may_warn = True
        try:
            async with asyncio.timeout(None if timeout is None else in_seconds(timeout)):
                while True:
                    status = await asyncio.to_thread(request, "GET", *instance(instance_id), "status")
                    if not status["is_active"]:
                        return WorkflowState(status["state"])
                    if pause == POLL_PAUSE_MAX and may_warn:
                        may_warn = await warn_of_missing_worker(status)
                    await asyncio.sleep(pause := min(1.3 * pause, POLL_PAUSE_MAX))
        except TimeoutError:
            why = reasons(status, await read_waits(instance_id)) if status else "no node has responded"
            raise TimeoutError(f"{instance_id} has not ended: {why}") from None

    async def signal_workflow(
        self, instance_id: str, name: str, data: Any = None, *, request_id: str | None = None
    ) -> WorkflowState | None:
        """Sends a signal, which is kept until a step waits for it. `data` becomes that step's output."""
        return await send(instance_id, "signal", request_id, name=name, data=data)

    async def cancel_workflow(
        self, instance_id: str, reason: str | None = None, *, request_id: str | None = None
    ) -> WorkflowState | None:
        """Stops an instance, and compensates its steps, unless its pivot succeeds."""
        return await send(instance_id, "cancel", request_id, reason=reason)

    async def terminate_workflow(
        self, instance_id: str, reason: str | None = None, *, request_id: str | None = None
    ) -> WorkflowState | None:
        """Ends an instance without compensation."""
        return await send(instance_id, "terminate", request_id, reason=reason)

    async def retry_workflow(self, instance_id: str, *, request_id: str | None = None) -> WorkflowState | None:
        """Gives new attempts to a paused step, a failed compensation, or the tasks of an overdue instance."""
        return await send(instance_id, "retry", request_id)

    async def skip_step(
        self, instance_id: str, output: Any = None, *, request_id: str | None = None
    ) -> WorkflowState | None:
        """Counts a paused step as done with this output, or continues without a failed compensation.

        Without an output, a step with `on_failure="continue"` counts as having had no effect.
        """
        return await send(instance_id, "skip", request_id, output=output)

    async def undo_workflow(self, instance_id: str, *, request_id: str | None = None) -> WorkflowState | None:
        """Compensates a paused or stopping instance, even past its pivot."""
        return await send(instance_id, "undo", request_id)

    async def send_to_all(
        self,
        workflow_id: str,
        verb: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        request_id: str | None = None,
        **where: Unpack[Filter],
    ) -> dict[str, Any]:
        """Sends a verb, such as "retry", to the unfinished instances that match. It needs at least one filter.

        `arguments` has the verb's `name`, `data`, `reason` or `output`. Returns the lists `sent` and `failed`, and
        the number `skipped` of instances that no longer matched. They may lack a page whose response was lost.
        """
        arguments = dict(arguments or {})
        query = filter_query(where) | {"limit": BULK_PAGE}
        total: dict[str, Any] = {"sent": [], "skipped": 0, "failed": []}
        with choose_id(request_id, workflow_id, None, verb, arguments.get("name")) as chosen:
            while True:
                page = await post_verb(chosen, arguments, workflow_id, "bulk", verb, params=query, timeout=RETRY_WAIT)
                for failed in page["failed"]:
                    log.warning("%s did not get %r: %s", failed["id"], verb, failed["error"])
                for name in total:
                    total[name] += page[name]
                if page["cursor"] is None:
                    return total
                query["cursor"] = page["cursor"]

    def _check_idle(self) -> None:
        if self._worker:
            raise RuntimeError("the engine is running: register everything first, and call `run` once")

    def _sources(self, workflow_ids: set[str]) -> list[Source]:
        sources: list[Source] = []
        unused = set(self._actions)
        for workflow_id in workflow_ids:
            named = set(request("GET", workflow_id, seconds=math.inf)["actions"])
            if missing := named - self._actions.keys():
                log.warning("workflow %s needs another worker for any tasks of %s", workflow_id, sorted(missing))
            actions = {name: it for name, it in self._actions.items() if name in named}
            sources.append(Tasks(workflow_id, actions))
            unused -= named
        if unused:
            raise ValueError(f"no version of {sorted(workflow_ids)} has the actions {sorted(unused)}: check the names")
        return sources


@cache
def get_workflow_engine() -> WorkflowEngine:
    """Returns the engine that the modules of a process share."""
    return WorkflowEngine()


def request(method: str, workflow_id: str, *rest: str, seconds: float = RETRY_WAIT, **options: Any) -> Any:
    path = route(workflow_id, *rest, root="flows")
    return retry(f"reach workflow {workflow_id}", lambda: nodes().send(method, path, **options), seconds)


def instance(instance_id: str) -> tuple[str, str, str]:
    workflow_id, _, key = str(instance_id).partition("/")
    if not key:
        raise ValueError(f"the instance id is {instance_id!r}: pass WORKFLOW_ID/KEY, as start_workflow returns it")
    return workflow_id, "instances", key


def filter_query(where: Filter) -> dict[str, Any]:
    if unknown := where.keys() - Filter.__optional_keys__:
        raise TypeError(f"unknown arguments {sorted(unknown)}: use {sorted(Filter.__optional_keys__)}")
    # Ignoring it would send a verb to more instances than the caller meant.
    if unset := [name for name, it in where.items() if it is None]:
        raise TypeError(f"the filters {unset} are None: give them a value, or omit them")

    query: dict[str, Any] = dict(where)
    if "tenant" in where:
        query["tenant"] = text(where["tenant"])
    if "older" in where:
        query["older"] = duration(where["older"])
    return query


async def read_waits(instance_id: str) -> list[dict[str, Any]]:
    """What an instance waits for. It is empty if the history cannot be read, as by a starter."""
    try:
        found = await asyncio.to_thread(request, "GET", *instance(instance_id), seconds=0, timeout=REASONS_WAIT)
    except QuipuError:
        return []
    return list(found["waits"])


def reasons(status: dict[str, Any], waits: list[dict[str, Any]]) -> str:
    if waits:
        return "; ".join(it["message"] for it in waits)
    return "no worker has started it" if status["state"] == WorkflowState.PENDING else f"it is {status['state']}"


async def warn_of_missing_worker(status: dict[str, Any]) -> bool:
    """Returns whether to check again."""
    waits = await read_waits(status["id"])
    if status["state"] == WorkflowState.PENDING or any(it["reason"] == "no_worker" for it in waits):
        log.warning("%s waits: %s", status["id"], reasons(status, waits))
        return False
    return bool(waits)


def trace_headers() -> dict[str, str]:
    cause = handled.get()
    trace = present(correlationid=cause.correlation_id, causationid=cause.event_id) if cause else {}
    return {f"ce-{name}": quote(it) for name, it in trace.items()}


def choose_id(given: str | None, *target: str | None) -> AbstractContextManager[str]:
    if given is not None:
        return nullcontext(quote(text(given)))
    cause = handled.get()
    return cause.request_ids.reserve(*target) if cause else nullcontext(new_event_id())


async def post_verb(request_id: str, arguments: Mapping[str, Any], *path: str, **options: Any) -> Any:
    headers = trace_headers() | {"idempotency-key": request_id}
    return await asyncio.to_thread(request, "POST", *path, content=encode(arguments), headers=headers, **options)


async def send(instance_id: str, verb: str, request_id: str | None, **arguments: Any) -> WorkflowState | None:
    workflow_id, _, key = path = instance(instance_id)
    with choose_id(request_id, workflow_id, key, verb, arguments.get("name")) as chosen:
        try:
            state = (await post_verb(chosen, arguments, *path, verb))["state"]
        except QuipuError as error:
            if request_id is not None or error.code != "EVENT_ID_IN_USE":
                raise
            # An earlier attempt has sent it with other data, such as the time.
            return None
    return None if state is None else WorkflowState(state)
