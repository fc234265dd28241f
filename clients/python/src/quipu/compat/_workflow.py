"""Sagas whose definition is data, and whose actions are registered by name."""

import asyncio
import inspect
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import cache
from typing import Any, cast

from quipu import Flow, FlowState, Task

from ._event import log
from ._names import shared_bus, text

type Action = Callable[[dict[str, Any], dict[str, Any]], Any]


@dataclass(kw_only=True)
class WorkflowStep:
    """An action, and the one that undoes it. `timeout_seconds` limits each attempt."""

    step_id: str
    name: str | None = None
    action: str
    compensation_action: str | None = None
    timeout_seconds: float = 60


@dataclass(kw_only=True)
class WorkflowDefinition:
    """Steps that run in order. If one fails, all that may have had an effect are compensated in reverse order."""

    workflow_id: str
    name: str | None = None
    description: str | None = None
    steps: Sequence[WorkflowStep]
    enable_compensation: bool = True


class WorkflowEngine:
    """Starts workflows, and runs their actions. Their state is in the cluster."""

    def __init__(self) -> None:
        self._actions: dict[str, Action] = {}
        # By workflow: the actions that it names, and its worker in this process.
        self._named: dict[str, set[str]] = {}
        self._workers: dict[str, asyncio.Task[None]] = {}

    def register_workflow(self, workflow: WorkflowDefinition) -> None:
        """Stores a definition if it has changed. Running instances keep their version."""
        flow_of(workflow.workflow_id).apply(document(workflow))

        names = {it for step in workflow.steps for it in (step.action, step.compensation_action) if it}
        known = self._named.setdefault(workflow.workflow_id, set())
        for name in (names - known) & self._actions.keys():
            self._bind(workflow.workflow_id, name, self._actions[name])
        known |= names

    def register_action(self, name: str, handler: Action) -> None:
        """Sets `handler(context, input_data)`. `input_data` is the context, merged with the earlier outputs."""
        inspect.signature(handler, annotation_format=Format.FORWARDREF).bind("context", "data")
        if name in self._actions:
            raise ValueError(f"the action {name} already has a handler: use another name")

        for workflow_id, names in self._named.items():
            if name in names:
                self._bind(workflow_id, name, handler)
        self._actions[name] = handler

    def register_compensation(self, name: str, handler: Action) -> None:
        """Sets `handler(context, output_data)`. `output_data` is empty unless its step has succeeded."""
        self.register_action(name, handler)

    async def start_workflow(self, workflow_id: str, tenant_id: object, context: Mapping[str, Any]) -> str:
        """Starts an instance, and returns its id. From now on, the registered actions run on this event loop."""
        key = await flow_of(workflow_id).aio.start(dict(context), tenant=text(tenant_id))
        if self._actions and not self._is_running(workflow_id):
            self._workers[workflow_id] = asyncio.create_task(self._work(workflow_id), context=Context())
        return f"{workflow_id}/{key}"

    def get_instance_state(self, instance_id: str) -> FlowState:
        """Returns the current state of an instance, such as `COMPLETED`."""
        workflow_id, _, key = instance_id.partition("/")
        if not key:
            raise ValueError(f"the instance id is {instance_id!r}: pass the result of start_workflow")
        return flow_of(workflow_id).state(key)

    def _is_running(self, workflow_id: str) -> bool:
        return workflow_id in self._workers and not self._workers[workflow_id].done()

    def _bind(self, workflow_id: str, name: str, handler: Action) -> None:
        if self._is_running(workflow_id):
            raise RuntimeError(f"{workflow_id} is already running: register {name} before start_workflow")
        flow_of(workflow_id).action(name)(adapt(handler))

    async def _work(self, workflow_id: str) -> None:
        if unused := set(self._actions).difference(*self._named.values()):
            log.warning("the actions %s do not run, because no registered workflow names them", sorted(unused))

        if self._actions.keys() & self._named.get(workflow_id, ()):
            async with shared_bus().running(only={workflow_id}):
                await asyncio.Event().wait()


@cache
def get_workflow_engine() -> WorkflowEngine:
    """Returns the engine that the modules of a process share."""
    return WorkflowEngine()


@cache
def flow_of(workflow_id: str) -> Flow[Any]:
    return shared_bus().flow(workflow_id)


def document(workflow: WorkflowDefinition) -> dict[str, Any]:
    """The definition with the names of its YAML form."""
    steps = [
        {
            "id": step.step_id,
            "name": step.name,
            "action": step.action,
            "compensation": step.compensation_action,
            "timeout": f"{round(step.timeout_seconds * 1000)}ms",
        }
        for step in workflow.steps
    ]
    return {
        "flow": workflow.workflow_id,
        "name": workflow.name,
        "description": workflow.description,
        "compensation": workflow.enable_compensation,
        "steps": steps,
    }


def adapt(handler: Action) -> Callable[[Any, Task], Any]:
    """Returns an action for `Flow.action`."""

    def call(given: Any, task: Task) -> Any:
        context = fields("input", given) | {"effect_key": task.effect_key}
        if task.is_undo:
            context["step_effect_key"] = task.step_effect_key
            return handler(context, fields(task.step, task.step_output))
        return handler(context, input_data(given, task))

    async def call_async(given: Any, task: Task) -> Any:
        return await call(given, task)

    return call_async if inspect.iscoroutinefunction(handler) else call


def input_data(given: Any, task: Task) -> dict[str, Any]:
    """A signal sets only the id of its step. Nothing else sets that, since even an action may echo the input."""
    data = fields("input", given)
    for step, output in task.outputs.items():
        if step not in task.signal_steps:
            data |= fields(step, output)

    for step in task.signal_steps:
        data.pop(step, None)
        if step in task.outputs:
            data[step] = task.outputs[step]
    return data


def fields(name: str, value: object) -> dict[str, Any]:
    """A value that is not an object becomes the field `name`."""
    if isinstance(value, dict):
        return cast("dict[str, Any]", value).copy()
    return {} if value is None else {name: value}
