"""Starts and steers workflows, and runs their actions. Their state is in the cluster."""

import asyncio
import inspect
import math
from collections.abc import Mapping
from datetime import date, timedelta
from enum import StrEnum
from functools import cache
from typing import Any
from urllib.parse import quote

from ._definition import WorkflowDefinition, document
from ._event import handled
from ._http import RETRY_WAIT, in_seconds, log, nodes, position, present, retry, route
from ._publish import encode, new_event_id, text
from ._task import Action, Tasks
from ._worker import Source, Stoppable, Worker


class WorkflowState(StrEnum):
    """The state of an instance. `COMPENSATION_FAILED` waits for an operator."""

    RUNNING = "RUNNING"
    COMPLETED = "COMPLETED"
    COMPENSATING = "COMPENSATING"
    COMPENSATED = "COMPENSATED"
    COMPENSATION_FAILED = "COMPENSATION_FAILED"
    FAILED = "FAILED"
    TERMINATED = "TERMINATED"


class WorkflowEngine(Stoppable):
    """A client of workflows. With `run`, it is also their worker.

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

        `context` is a `WorkflowContext`. `input_data` is the input, merged with the outputs of earlier steps.
        The output of an action replaces earlier keys, but a signal only adds new ones.
        """
        self._check_idle()
        inspect.signature(handler).bind("context", "data")
        if self._actions.setdefault(name, handler) != handler:
            raise ValueError(f"{name} already has a handler: use another name, or another WorkflowEngine")

    def register_compensation(self, name: str, handler: Action) -> None:
        """Sets `handler(context, output_data)`. `output_data` is empty unless its step has succeeded."""
        self.register_action(name, handler)

    async def run(self, *workflow_ids: str, concurrency: int = 10, stop_timeout: float = 20.0) -> None:
        """Runs the actions and timers of these workflows, or else of the registered ones.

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
        tenant, cause = None if tenant_id is None else text(tenant_id), handled.get()
        body = encode(present(key=new_event_id() if key is None else text(key), tenant=tenant, input=context))
        trace = present(correlationid=cause.correlation_id, causationid=cause.event_id) if cause else {}
        headers = {f"ce-{name}": quote(it) for name, it in trace.items()}
        started = await asyncio.to_thread(request, "POST", workflow_id, "instances", content=body, headers=headers)
        return str(started["id"])

    def get_instance(self, instance_id: str) -> dict[str, Any]:
        """The `state`, `error`, `steps`, `waits` and `history` of an instance, as in `quipu flow get -o json`."""
        return dict(request("GET", *instance(instance_id)))

    def get_instance_state(self, instance_id: str) -> WorkflowState:
        """The current state of an instance."""
        return WorkflowState(self.get_instance(instance_id)["state"])

    def list_instances(
        self,
        workflow_id: str,
        *,
        state: str | None = None,
        unfinished: bool = False,
        since: date | None = None,
        limit: int = 100,
    ) -> list[dict[str, Any]]:
        """The most recently changed instances, as in `quipu flow list -o json`. The largest `limit` is 1,000."""
        parameters = present(state=state, unfinished=unfinished, since=since and position(since), limit=limit)
        return list(request("GET", workflow_id, "instances", params=parameters, timeout=RETRY_WAIT)["instances"])

    async def wait_for_workflow(self, instance_id: str, timeout: float | timedelta | None = None) -> WorkflowState:
        """Waits until an instance has ended or needs an operator. `TimeoutError` says what it still waits for."""
        pause, is_logged, reasons = 0.02, False, "no node has responded"
        try:
            async with asyncio.timeout(None if timeout is None else in_seconds(timeout)):
                while True:
                    found = await asyncio.to_thread(self.get_instance, instance_id)
                    if found["state"] not in (WorkflowState.RUNNING, WorkflowState.COMPENSATING):
                        return WorkflowState(found["state"])
                    reasons = "; ".join(it["message"] for it in found["waits"])
                    if pause == 2 and not is_logged and any(it["reason"] == "no_worker" for it in found["waits"]):
                        is_logged = True
                        log.warning("%s waits: %s", instance_id, reasons)
                    await asyncio.sleep(pause := min(1.3 * pause, 2))
        except TimeoutError:
            raise TimeoutError(f"{instance_id} has not ended: {reasons}") from None

    async def signal_workflow(self, instance_id: str, name: str, data: Any = None) -> WorkflowState:
        """Sends a signal, which is kept until a step waits for it. `data` becomes that step's output."""
        return await send(instance_id, "signal", name=name, data=data)

    async def cancel_workflow(self, instance_id: str, reason: str | None = None) -> WorkflowState:
        """Stops an instance, and compensates its steps."""
        return await send(instance_id, "cancel", reason=reason)

    async def terminate_workflow(self, instance_id: str, reason: str | None = None) -> WorkflowState:
        """Ends an instance without compensation."""
        return await send(instance_id, "terminate", reason=reason)

    async def retry_compensation(self, instance_id: str) -> WorkflowState:
        """Gives the compensation that has failed new attempts."""
        return await send(instance_id, "retry")

    async def skip_compensation(self, instance_id: str) -> WorkflowState:
        """Continues without the compensation that has failed."""
        return await send(instance_id, "skip")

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


async def send(instance_id: str, verb: str, **arguments: Any) -> WorkflowState:
    body, headers = encode(arguments), {"idempotency-key": new_event_id()}
    sent = await asyncio.to_thread(request, "POST", *instance(instance_id), verb, content=body, headers=headers)
    return WorkflowState(sent["state"])
