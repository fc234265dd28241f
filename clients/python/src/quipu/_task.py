"""The tasks of a workflow, as the jobs of a `Worker`."""

import inspect
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import CancelledError, Future
from dataclasses import dataclass
from typing import Any

from ._breaker import CircuitBreakerOpenError
from ._event import Cause, Defer, Lock, Reject, failure
from ._http import Nodes, QuipuError, log, route
from ._ids import DerivedIds
from ._publish import encode
from ._worker import CONCURRENCY_MAX, POLL_WAIT, Job, Source, pause_of

Action = Callable[[Any, dict[str, Any]], object]
# No valid result is this large. A proxy may close the connection for one, which would look like an outage.
RESULT_BYTES_MAX = 512 << 10


class WorkflowContext(dict[str, Any]):
    """The input of an instance, with `effect_key`, which is the same in each attempt of a step.

    A compensation has its own `effect_key`, and that of its step as `step_effect_key`.

    Attributes:
        version: That of the definition with which the instance started.
        outputs: Those of the earlier steps, by their ids.
        item: In a step with `for_each`, the item to work on or to undo. `item_index` counts from 0.
    """

    def __init__(self, task: dict[str, Any]) -> None:
        super().__init__(fields("input", task["input"]), effect_key=task["effect_key"])
        self.pop("step_effect_key", None)
        if undo := task.get("undo"):
            self["step_effect_key"] = undo["effect_key"]
        self.instance_id: str = task["instance"]
        self.tenant_id: str | None = task.get("tenant")
        self.version: int = task["version"]
        self.step_id: str = task["step"]
        self.attempt: int = task["attempt"]
        self.outputs: dict[str, Any] = task["outputs"]
        item = task.get("item") or {}
        self.item: Any = item.get("value")
        self.item_index: int | None = item.get("index")


def fields(name: str, value: Any) -> dict[str, Any]:
    """A value that is not an object becomes the field `name`."""
    return dict(value) if isinstance(value, dict) else {} if value is None else {name: value}


def input_data(task: dict[str, Any]) -> dict[str, Any]:
    """A signal sets only the id of its step. Nothing else sets that, since even an action may echo the input."""
    data, signals = fields("input", task["input"]), {}
    for step, output in task["outputs"].items():
        if step in task["signal_steps"]:
            signals[step] = output
        else:
            data |= fields(step, output)
    return {key: value for key, value in data.items() if key not in task["signal_steps"]} | signals


class TaskLock(Lock):
    # A result counts even after its lock has expired.
    retry_wait = 600.0

    def send(self, verdict: str, details: dict[str, Any], timeout: float) -> None:
        body = encode({"receipt": self.receipt, "result": verdict, **details}).encode()
        if len(body) > RESULT_BYTES_MAX:
            raise ValueError("it exceeds 64 KiB: store it elsewhere and pass a reference")
        self.nodes.send("POST", f"{self.path}/results", content=body, timeout=timeout)


class Task(Job):
    def __init__(self, task: dict[str, Any], lock: Lock, action: Action) -> None:
        name = f"{task['action']} of {task['instance']}"
        cause = Cause(task["id"], task["correlation_id"], DerivedIds(task["effect_key"]))
        super().__init__(name, cause, lock, task["timeout_ms"] / 1000)
        self.task, self.action = task, action
        self.output: Future[object] = Future()

    def call(self) -> object:
        task = self.task
        if undo := task.get("undo"):
            # The step of an item is `ID[INDEX]`.
            data = fields(task["step"].partition("[")[0], undo.get("output"))
        else:
            data = input_data(task)

        async def keep(result: Awaitable[object]) -> None:
            self.output.set_result(await result)

        if inspect.isawaitable(result := self.action(WorkflowContext(task), data)):
            return keep(result)
        self.output.set_result(result)
        return result

    def defer(self, deferral: Defer) -> None:
        if not isinstance(deferral, CircuitBreakerOpenError):
            return super().defer(deferral)
        log.warning("attempt %d of %s failed: %s", self.task["attempt"], self.name, deferral)
        self.settle("failed", error=describe(deferral), pause=pause_of(deferral))

    def finish(self, error: BaseException | None) -> None:
        if error is None:
            return self.succeed()
        trace = None if isinstance(error, Reject) else error
        log.warning("attempt %d of %s failed: %s", self.task["attempt"], self.name, error, exc_info=trace)
        self.settle("rejected" if isinstance(error, Reject) else "failed", error=describe(error))
        if isinstance(error, Exception) and not isinstance(error, TimeoutError | CancelledError):
            return
        # The action may still be running. If it succeeds after its compensation, it is compensated again.
        self.output.add_done_callback(lambda _: threading.Thread(target=self.succeed, daemon=True).start())

    def succeed(self) -> None:
        try:
            self.lock.is_held = True
            self.lock.settle("succeeded", output=self.output.result())
        except Exception as error:
            log.error("cannot store the output of %s: %s", self.name, error)
            # The action has had its effect. If the output is at fault, another attempt would only repeat that.
            is_outage = isinstance(error, QuipuError) and (error.is_transient or error.problem["status"] == 401)
            self.lock.is_held = True
            self.settle("failed", error=f"cannot store the output: {describe(error)}", is_final=not is_outage)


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
        """Answers requests, runs the timers, and shows operators that the actions have a worker."""
        self.poll(nodes, "tasks", 0, actions=[], max=CONCURRENCY_MAX)
        self.poll(nodes, "wait", 0, actions=list(self.actions))
