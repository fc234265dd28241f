"""Runs the function of a step or a compensation, and decides what is known about its effect."""

import inspect
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from .._errors import DecodeError, Defer, Reject, log
from .._events.event import Meta, to_json
from .._events.ids import Cause, DerivedIds
from .._workers.breaker import CircuitBreakerOpenError
from .._workers.job import Outcome, failure
from .._workers.registry import Invocation, is_async, signature_of
from .task import Task, annotations, decode

# The seconds for which a task is left to the workers of another release.
OTHER_VERSION_PAUSE = 5.0
# No valid output is this large. A proxy may close the connection for one, which would look like an outage.
OUTPUT_BYTES_MAX = 512 << 10


class Action:
    """The handler of one action of a flow."""

    def __init__(self, flow: str, name: str, function: Callable[..., object], input_type: Any) -> None:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"action {name} is a generator, so its code would not run: remove `yield`")

        hints = annotations(function)
        parameters = signature_of(function).parameters.values()
        # A default for the task must not replace the real effect key.
        required = [
            it for it in parameters if it.default is it.empty or it.name == "task" or hints.get(it.name) is Task
        ]
        types = [hints.get(it.name) for it in required]
        is_positional = all(it.kind <= it.POSITIONAL_OR_KEYWORD for it in required)
        if not is_positional or not types or types[0] is Task or types[1:] not in ([], [None], [Task]):
            raise TypeError(f"action {name} has the wrong parameters: use `(input)` or `(input, task: quipu.Task)`")

        self.flow = flow
        self.function = function
        self.is_async = is_async(function)
        self._input_type = types[0] or input_type
        self._takes_task = len(types) == 2

    def prepare(self, data: dict[str, Any]) -> Invocation:
        task = read_task(data)
        input = self._read_input(data)
        arguments = (input, task) if self._takes_task else (input,)
        attempt = Attempt(lambda: self.function(*arguments), task)
        return Invocation(
            function=attempt.call,
            meta=meta_of(self.flow, data),
            group=self.flow,
            cause=Cause(data["id"], data["correlation_id"], task.tenant, DerivedIds(task.effect_key)),
            finish=attempt.finish,
            revise=attempt.revise,
        )

    def _read_input(self, data: dict[str, Any]) -> Any:
        try:
            return decode("the input", data["input"], self._input_type)
        except DecodeError as error:
            if data["is_own_version"]:
                raise Reject(str(error)) from None
            log.warning("%s waits for a worker of version %d: %s", data["instance"], data["version"], error)
            raise Defer(OTHER_VERSION_PAUSE) from None


class Attempt:
    """One call of the function. Once it has started, only the function itself can state that it had no effect."""

    def __init__(self, function: Callable[[], object], task: Task) -> None:
        self._function = function
        self._task = task
        self._may_have_effect = False

    def call(self) -> object:
        with self._watched():
            result = self._function()
        return self._complete(result) if inspect.isawaitable(result) else result

    def finish(self, result: object) -> Outcome:
        try:
            output = to_json(None if self._task.is_undo else result)
            if len(output) > OUTPUT_BYTES_MAX:
                raise ValueError("it exceeds 64 KiB: store it elsewhere and pass a reference")
        except Exception as error:  # noqa: BLE001  # A serializer of the application can raise anything.
            log.error("cannot store the output of step %s of %s: %s", self._task.step, self._task.instance, error)
            return unstorable(error)
        return Outcome("done", output=output.decode())

    def revise(self, outcome: Outcome) -> Outcome:
        """Corrects the verdicts of middleware, which is often written for queues."""
        if outcome.kind == "done" and outcome.output is None:
            return Outcome("failed", "middleware has suppressed an exception")
        if outcome.kind in ("rejected", "deferred") and self._may_have_effect:
            return replace(outcome, kind="failed", error=outcome.error or "middleware has deferred a step that ran")
        return outcome

    async def _complete(self, result: Awaitable[object]) -> object:
        with self._watched():
            return await result

    @contextmanager
    def _watched(self) -> Generator[None]:
        self._may_have_effect = True
        try:
            yield
        except (Reject, Defer) as verdict:
            self._may_have_effect = isinstance(verdict, CircuitBreakerOpenError)
            raise


def unstorable(error: Exception) -> Outcome:
    """The action has had its effect, which another attempt would only repeat."""
    return Outcome("failed", f"cannot store the output: {failure(error).error}", is_final=True)


def read_task(data: dict[str, Any]) -> Task:
    undo: dict[str, Any] = data["undo"] or {}
    item: dict[str, Any] = data["item"] or {}
    return Task(
        effect_key=data["effect_key"],
        step_effect_key=undo.get("effect_key", data["effect_key"]),
        is_undo=bool(undo),
        instance=data["instance"],
        key=data["key"],
        tenant=data["tenant"],
        version=data["version"],
        step=data["step"],
        attempt=data["attempt"],
        index=item.get("index"),
        item_value=item.get("value"),
        outputs=data["outputs"],
        step_output=undo.get("output"),
        signal_steps=data["signal_steps"],
    )


def meta_of(flow: str, data: dict[str, Any]) -> Meta:
    """What middleware sees of a task. The HTTP API gives a task neither a position nor a time."""
    return Meta(
        id=data["id"],
        type=data["action"],
        topic=f"flow.{flow}.events",
        key=data["key"],
        tenant=data["tenant"],
        correlation_id=data["correlation_id"],
        headers={name: data[name] for name in ("traceparent", "tracestate") if data.get(name)},
        deliveries=data["attempt"],
        revision=data["revision"],
    )
