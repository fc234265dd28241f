"""The steps of a flow, and the `Task` by which a function reads their outputs."""

import functools
import inspect
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import GenericAlias
from typing import Any, Concatenate, get_args, get_origin, get_type_hints, overload

from pydantic import ValidationError

from .._errors import DecodeError
from .._events.event import adapter, explain
from .._time import Duration
from .definition import Fields, limits

# Makes a function an action of the flow, and returns the action's name.
type Register = Callable[[Callable[..., object], str | None], str]


class Step[Input, **P, Output]:
    """A function that `Flow.step` has decorated. Calling it calls only the function, as a unit test does.

    Attributes:
        id: The id of the step in the definition.
    """

    def __init__(self, function: Callable[Concatenate[Input, P], Output], fields: Fields, register: Register) -> None:
        functools.update_wrapper(self, function, updated=())
        self.id: str = fields["id"]
        self._function = function
        self._fields = fields
        self._register = register

    def __call__(self, input: Input, /, *args: P.args, **kwargs: P.kwargs) -> Output:
        return self._function(input, *args, **kwargs)

    @overload
    def undo[**Q, T](self, function: Callable[Concatenate[Input, Q], T], /) -> Callable[Concatenate[Input, Q], T]: ...

    @overload
    def undo[**Q, T](
        self,
        /,
        *,
        action: str | None = None,
        attempts: int | None = None,
        timeout: Duration | None = None,
        pauses: tuple[Duration, Duration] | None = None,
    ) -> Callable[[Callable[Concatenate[Input, Q], T]], Callable[Concatenate[Input, Q], T]]: ...

    def undo(
        self,
        function: Any = None,
        /,
        *,
        action: str | None = None,
        attempts: int | None = None,
        timeout: Duration | None = None,
        pauses: tuple[Duration, Duration] | None = None,
    ) -> Any:
        """Decorates the compensation of this step, `(input)` or `(input, task)`. Its result is ignored.

        It runs if the step **may** have had its effect. So it must accept that the step never happened, or is
        already undone. Find the effect by `task.step_effect_key`, because the step may have no output.

        Args:
            action: Its name in the definition. The default is the function's name.
            attempts: 1 to 100, by default 20. Without attempts left, the instance waits for an operator.
            timeout: The seconds for one attempt. The default is that of the step.
            pauses: The first and the longest pause between attempts, by default 1 and 60 seconds.

        Raises:
            ValueError: The step already has a compensation, or `needs_undo=False`.
        """

        def decorate(function: Callable[..., object]) -> object:
            if self._fields["compensation"] is not None:
                raise ValueError(f"step {self.id} already has a compensation, or `needs_undo=False`: remove one")
            settings = limits(attempts, timeout, pauses)
            name = self._register(function, action)
            has_settings = any(it is not None for it in settings.values())
            self._fields["compensation"] = {"action": name, **settings} if has_settings else name
            return function

        return decorate if function is None else decorate(function)

    @functools.cached_property
    def _output_type(self) -> Any:
        annotation = annotations(self._function).get("return", Any)
        origin = get_origin(annotation)
        is_awaitable = isinstance(origin, type) and issubclass(origin, Awaitable)
        return get_args(annotation)[-1] if is_awaitable else annotation


@dataclass(frozen=True)
class Signal[T]:
    """A step that waits for a signal, as `Flow.expect` returns it. Pass it to `Flow.signal` and `Task.output`.

    Attributes:
        id: The id of the step.
        name: The name of the signal.
        data_type: The type of its data.
    """

    id: str
    name: str
    data_type: type[T]


@dataclass(frozen=True, kw_only=True)
class Task:
    """One attempt at a step or at its compensation. A unit test can create one with the fields that it needs.

    Attributes:
        effect_key: The same in every attempt, and different for every instance, step, item and round of undoing.
            Pass it as the idempotency key to the system that the function calls.
        step_effect_key: The `effect_key` that the step's action got. A compensation finds the effect by it.
        is_undo: Whether this is an attempt at a compensation.
        instance: The id of the instance, `FLOW/KEY`.
        key: The key of the instance.
        tenant: The tenant of the instance.
        version: That of the definition with which the instance started.
        step: The id of the step. That of an item is `STEP[INDEX]`.
        attempt: Counts from 1.
        index: In a step with `for_each`, the position of the item, from 0.
        item_value: That item as JSON. `item` gives it a type.
        outputs: The JSON outputs of the steps that have succeeded, in their order. `output` gives one a type.
        step_output: In a compensation, the JSON output of its step or item, or None if its result is unknown.
        signal_steps: The ids of the steps whose output the sender of a signal chooses.
    """

    effect_key: str = ""
    step_effect_key: str = ""
    is_undo: bool = False
    instance: str = ""
    key: str = ""
    tenant: str | None = None
    version: int = 1
    step: str = ""
    attempt: int = 1
    index: int | None = None
    item_value: Any = None
    outputs: Mapping[str, Any] = field(default_factory=dict[str, Any])
    step_output: Any = None
    signal_steps: Sequence[str] = ()

    def has_output(self, step: Step[Any, ..., object] | Signal[Any] | str) -> bool:
        """Whether a step has an output. **A step without one may still have had its effect.**"""
        return id_of(step) in self._known_outputs()

    @overload
    def output[T](self, step: Step[Any, ..., Awaitable[T]]) -> T: ...

    @overload
    def output[T](self, step: Step[Any, ..., T] | Signal[T]) -> T: ...

    @overload
    def output[T](self, step: str, type: type[T]) -> T: ...

    def output(self, step: Step[Any, ..., object] | Signal[Any] | str, type: Any = Any) -> Any:
        """The result of a step, with the type that its function returns, or the data of a signal.

        In the compensation of an item, the output of its step is the result for that item.

        Args:
            step: The step, or its id.
            type: With an id, any type that Pydantic validates.

        Raises:
            LookupError: The step has not succeeded, was skipped, or is not in the instance's version.
            DecodeError: The output does not have the type.
            TypeError: The step has `for_each`, so it needs `item_outputs`.
        """
        if isinstance(step, Signal):
            type = step.data_type
        elif isinstance(step, Step):
            if step._fields["for_each"] and step.id != self._undone_step():
                raise TypeError(f"step {step.id} has an output for each item: use `item_outputs`")
            type = step._output_type
        return self._read(self._known_outputs(), id_of(step), type)

    @overload
    def item_outputs[T](self, step: Step[Any, ..., Awaitable[T]]) -> list[T]: ...

    @overload
    def item_outputs[T](self, step: Step[Any, ..., T]) -> list[T]: ...

    def item_outputs(self, step: Step[Any, ..., object]) -> Any:
        """The results of a step with `for_each`, in the order of its items. It fails as `output` does."""
        return self._read(self.outputs, step.id, GenericAlias(list, (step._output_type,)))

    def item[T](self, type: type[T]) -> T:
        """The item to work on or to undo.

        Raises:
            LookupError: The step has no `for_each`.
            DecodeError: The item does not have the type.
        """
        if self.index is None:
            raise LookupError(f"step {self.step} has no item, because it has no `for_each`")
        return decode(f"the item of step {self.step}", self.item_value, type)

    def _undone_step(self) -> str | None:
        return self.step.partition("[")[0] if self.is_undo else None

    def _known_outputs(self) -> Mapping[str, Any]:
        outputs = dict(self.outputs)
        if undone := self._undone_step():
            if self.step_output is not None:
                outputs[undone] = self.step_output
            elif self.index is not None:
                outputs.pop(undone, None)
        return outputs

    def _read[T](self, outputs: Mapping[str, Any], step_id: str, annotation: type[T] | Any) -> T | Any:
        if step_id not in outputs:
            raise LookupError(
                f"step {step_id} has no output in {self.instance} (version {self.version}): check `has_output`, "
                "and in a compensation find the effect by `step_effect_key`"
            )
        return decode(f"the output of step {step_id}", outputs[step_id], annotation)


def id_of(step: Step[Any, ..., object] | Signal[Any] | str) -> str:
    return step if isinstance(step, str) else step.id


def annotations(function: Callable[..., object]) -> dict[str, Any]:
    """Those of a function, a `functools.partial` or a callable object."""
    inner = inspect.unwrap(getattr(function, "func", function))
    return get_type_hints(inner if inspect.isroutine(inner) else inner.__call__, include_extras=True)


def decode[T](what: str, value: object, annotation: type[T]) -> T:
    """Validates parsed JSON by the rules for JSON, under which a strict model accepts a time as text."""
    try:
        decoded: T = adapter(annotation).validate_json(json.dumps(value))
    except ValidationError as error:
        raise DecodeError(f"{what} is invalid: {explain(error)}") from None
    return decoded
