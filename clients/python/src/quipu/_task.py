"""The tasks of a workflow, as the jobs of a `Worker`."""

import inspect
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import CancelledError, Future
from dataclasses import dataclass
from typing import Any

from ._event import Cause, Lock, Reject, failure
from ._http import Nodes, log, route
from ._publish import encode
from ._worker import CONCURRENCY_MAX, POLL_WAIT, Job, Source

Action = Callable[[Any, dict[str, Any]], object]


class WorkflowContext(dict[str, Any]):
    """The input of an instance, with `effect_key`, which is the same in each attempt of a step.

    A compensation has its own `effect_key`, and that of its step as `step_effect_key`.

    Attributes:
        version: That of the definition with which the instance started.
        outputs: Those of the earlier steps, by their ids.
    """

    def __init__(self, task: dict[str, Any]) -> None:
        super().__init__(fields("input", task["input"]), effect_key=task["effect_key"])
        if undo := task.get("undo"):
            self["step_effect_key"] = undo["effect_key"]
        self.instance_id: str = task["instance"]
        self.tenant_id: str | None = task.get("tenant")
        self.version: int = task["version"]
        self.step_id: str = task["step"]
        self.attempt: int = task["attempt"]
        self.outputs: dict[str, Any] = task["outputs"]


def fields(name: str, value: Any) -> dict[str, Any]:
    """A value that is not an object becomes the field `name`."""
    return dict(value) if isinstance(value, dict) else {} if value is None else {name: value}


class TaskLock(Lock):
    # A result counts even after its lock has expired.
    retry_wait = 600.0

    def send(self, verdict: str, details: dict[str, Any], timeout: float) -> None:
        body = encode({"receipt": self.receipt, "result": verdict, **details}).encode()
        self.nodes.send("POST", f"{self.path}/results", content=body, timeout=timeout)


class Task(Job):
    def __init__(self, task: dict[str, Any], lock: Lock, action: Action) -> None:
        name = f"{task['action']} of {task['instance']}"
        super().__init__(name, Cause(task["id"], task["correlation_id"]), lock, task["timeout_ms"] / 1000)
        self.task, self.action = task, action
        self.output: Future[object] = Future()

    def call(self) -> object:
        task = self.task
        if undo := task.get("undo"):
            data = fields(task["step"], undo.get("output"))
        else:
            data = fields("input", task["input"])
            for step, output in task["outputs"].items():
                added = fields(step, output)
                data = added | data if step in task["signal_steps"] else data | added

        async def keep(result: Awaitable[object]) -> None:
            self.output.set_result(await result)

        if inspect.isawaitable(result := self.action(WorkflowContext(task), data)):
            return keep(result)
        self.output.set_result(result)
        return result

    def finish(self, error: BaseException | None) -> None:
        if error is None:
            return self.succeed()
        trace = None if isinstance(error, Reject) else error
        log.warning("attempt %d of %s failed: %s", self.task["attempt"], self.name, error, exc_info=trace)
        if isinstance(error, Exception) and not isinstance(error, TimeoutError | CancelledError):
            return self.settle("failed", error=describe(error), is_final=isinstance(error, Reject))
        self.settle("unknown", error=describe(error))
        # The action may still be running. If it succeeds after its compensation, it is compensated again.
        self.output.add_done_callback(lambda _: threading.Thread(target=self.succeed, daemon=True).start())

    def succeed(self) -> None:
        try:
            self.lock.is_held = True
            self.lock.settle("succeeded", output=self.output.result())
        except Exception as error:
            log.error("cannot store the output of %s: %s", self.name, error)
            # The action has had its effect, so it must be compensated.
            self.lock.is_held = True
            self.settle("unknown", error=f"cannot store the output: {describe(error)}")


def describe(error: BaseException) -> str:
    return ("{error}" if type(error) in (Reject, Exception) else "{error_type}: {error}").format(**failure(error))


@dataclass
class Tasks(Source):
    """The tasks of some actions of a workflow."""

    workflow_id: str
    actions: Mapping[str, Action]

    def __str__(self) -> str:
        return f"workflow {self.workflow_id}"

    @property
    def path(self) -> str:
        return route(self.workflow_id, root="flows")

    def wait(self, nodes: Nodes) -> bool:
        return bool(self.poll(nodes, "wait", POLL_WAIT, actions=list(self.actions))["is_ready"])

    def receive(self, nodes: Nodes, count: int) -> list[Job]:
        tasks = self.poll(nodes, "tasks", 0, actions=list(self.actions), max=count)["tasks"]
        return [Task(it, TaskLock(nodes, self.path, it), self.actions[it["action"]]) for it in tasks]

    def tend(self, nodes: Nodes) -> None:
        """Runs the timers, and shows operators that the actions have a worker."""
        self.poll(nodes, "tasks", 0, actions=[], max=CONCURRENCY_MAX)
        self.poll(nodes, "wait", 0, actions=list(self.actions))
