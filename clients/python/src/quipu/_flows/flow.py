"""Declares the steps of a saga, and the actions that a worker serves."""

from collections.abc import Callable
from types import EllipsisType
from typing import Any, Concatenate, Literal, cast, overload

from .._calls.io import blocking, drive
from .._calls.nodes import Nodes
from .._time import TIMEOUT, Duration, duration
from .._workers.registry import Registry
from .action import Action
from .calls import AsyncFlow, Key
from .client import FlowClient, as_text
from .definition import Definition, Fields, checked_name, limits, shift, span
from .instance import FlowState
from .selection import AsyncInstances, Instances
from .source import FlowSource, handler_key
from .task import Signal, Step

type OnFailure = Literal["undo", "pause", "continue"]


class Flow[Input]:
    """A saga, as `Bus.flow` returns it. Its steps run in the order in which they are declared.

    A worker applies these steps if the flow does not exist, or on `quipu dev`. Any later version needs
    `quipu-worker --apply` or `apply`. A flow without steps or actions is only a client.

    Attributes:
        name: Its name.
        aio: Its calls as coroutines.
    """

    def __init__(self, nodes: Nodes, registry: Registry, definition: Definition, input_type: Any) -> None:
        self.name = definition.name
        self._client = FlowClient(nodes, self.name)
        self.aio: AsyncFlow[Input] = AsyncFlow(self._client, definition, input_type)
        self._registry = registry
        self._definition = definition
        self._input_type = input_type
        self._functions: dict[str, Callable[..., object]] = {}
        self._is_served = False

    @property
    def has_steps(self) -> bool:
        """Whether this program declares the flow's steps."""
        return bool(self._definition.steps)

    @property
    def time_scale(self) -> float:
        """For tests: multiplies the declared sleeps, the deadline and the timeouts of signals when they are applied."""
        return self._definition.time_scale

    @time_scale.setter
    def time_scale(self, factor: float) -> None:
        self._definition.time_scale = factor

    @overload
    def step[**P, T](self, function: Callable[Concatenate[Input, P], T], /) -> Step[Input, P, T]: ...

    @overload
    def step[**P, T](
        self,
        /,
        *,
        id: str | None = None,
        action: str | None = None,
        attempts: int | None = None,
        timeout: Duration | None = None,
        pauses: tuple[Duration, Duration] | None = None,
        pivot: bool = False,
        needs_undo: bool = True,
        on_failure: OnFailure | None = None,
        for_each: str | None = None,
        when: str | None = None,
        parallel: str | None = None,
        title: str | None = None,
        description: str | None = None,
    ) -> Callable[[Callable[Concatenate[Input, P], T]], Step[Input, P, T]]: ...

    def step(
        self,
        function: Any = None,
        /,
        *,
        id: str | None = None,
        action: str | None = None,
        attempts: int | None = None,
        timeout: Duration | None = None,
        pauses: tuple[Duration, Duration] | None = None,
        pivot: bool = False,
        needs_undo: bool = True,
        on_failure: OnFailure | None = None,
        for_each: str | None = None,
        when: str | None = None,
        parallel: str | None = None,
        title: str | None = None,
        description: str | None = None,
    ) -> Any:
        """Decorates the next step: a function or a coroutine function of `(input)` or `(input, task)`.

        Its result is the step's output, up to 64 KiB as JSON. Only `Reject` and `Defer` state that an attempt had
        no effect. After any other exception, a timeout or a crash, the effect is unknown, so an undo includes it.

        Args:
            id: The id of the step. The default is the name of its action.
            action: The name of its action. The default is the function's name.
            attempts: 1 to 100, by default 5.
            timeout: The seconds for one attempt, by default 60.
            pauses: The first and the longest pause between attempts, by default 1 and 60 seconds.
            pivot: The point of no return: once it may have happened, only an operator starts an undo. A last
                action without a compensation is always one.
            needs_undo: False states that its effect may remain when the instance is undone.
            on_failure: The default is "undo", and after the pivot "pause".
            for_each: A CEL expression over `input` and `outputs` that gives up to 200 items. See `Task.item`.
            when: A CEL condition over `input` and `outputs`. If it is false, the step is skipped.
            parallel: Consecutive steps with the same name here run concurrently.
            title: Text for people.
            description: Text for people.

        Raises:
            TypeError: The function has other parameters, or is a generator.
            ValueError: A name or a duration is invalid, or a name is in use.
        """

        def decorate(function: Callable[..., object]) -> Step[Input, ..., object]:
            name = self._register(function, action)
            fields = {
                "id": id or name,
                "name": title,
                "description": description,
                "if": when,
                "action": name,
                "compensation": None if needs_undo else "none",
                "pivot": pivot or None,
                "on_failure": on_failure,
                "for_each": for_each,
                **limits(attempts, timeout, pauses),
            }
            self._add(fields, parallel)
            return Step(self._functions[name], fields, self._register)

        return decorate if function is None else decorate(function)

    @overload
    def expect[T](
        self,
        signal: str,
        data: type[T],
        *,
        timeout: Duration | None = None,
        until: str | None = None,
        offset: Duration | None = None,
        id: str | None = None,
        on_failure: OnFailure | None = None,
        when: str | None = None,
        parallel: str | None = None,
        title: str | None = None,
    ) -> Signal[T]: ...

    @overload
    def expect(
        self,
        signal: str,
        data: Any = Any,
        *,
        timeout: Duration | None = None,
        until: str | None = None,
        offset: Duration | None = None,
        id: str | None = None,
        on_failure: OnFailure | None = None,
        when: str | None = None,
        parallel: str | None = None,
        title: str | None = None,
    ) -> Signal[Any]: ...

    def expect(
        self,
        signal: str,
        data: Any = Any,
        *,
        timeout: Duration | None = None,
        until: str | None = None,
        offset: Duration | None = None,
        id: str | None = None,
        on_failure: OnFailure | None = None,
        when: str | None = None,
        parallel: str | None = None,
        title: str | None = None,
    ) -> Signal[Any]:
        """Declares that the next step waits for a signal. It needs either `timeout` or `until`.

        Args:
            signal: The name of the signal. Each step consumes one, which may have arrived earlier.
            data: The type of its data, which is the step's output.
            timeout: The seconds after which the step fails.
            until: A CEL expression that gives the RFC 3339 time at which the step fails.
            offset: The seconds that are added to `until`. They may be negative.
            id: The id of the step. The default is the signal's name.
            on_failure: As in `step`, like `when`, `parallel` and `title`.
        """
        if (timeout is None) == (until is None):
            raise ValueError(f"the wait for signal {signal} needs one limit: pass either `timeout` or `until`")
        fields = {
            "id": id or signal,
            "name": title,
            "if": when,
            "signal": checked_name("signal", signal),
            "timeout": span("timeout", timeout, is_timer=True),
            "until": until,
            "offset": shift(offset),
            "on_failure": on_failure,
        }
        self._add(fields, parallel)
        return Signal(id or signal, signal, data)

    def sleep(
        self,
        id: str,
        duration: Duration | None = None,
        *,
        until: str | None = None,
        offset: Duration | None = None,
        on_failure: OnFailure | None = None,
        when: str | None = None,
        parallel: str | None = None,
        title: str | None = None,
    ) -> None:
        """Declares that the next step waits, for up to 365 days. It needs either `duration` or `until`.

        Args:
            id: The id of the step.
            duration: The seconds to wait.
            until: A CEL expression that gives the RFC 3339 time until which to wait.
            offset: The seconds that are added to `until`. They may be negative.
            on_failure: As in `step`, like `when`, `parallel` and `title`.
        """
        if (duration is None) == (until is None):
            raise ValueError(f"the sleep {id} needs one end: pass either `duration` or `until`")
        fields = {
            "id": id,
            "name": title,
            "if": when,
            "sleep": span("duration", duration, is_timer=True),
            "until": until,
            "offset": shift(offset),
            "on_failure": on_failure,
        }
        self._add(fields, parallel)

    @overload
    def action[Function: Callable[..., object]](self, name: str | None = None, /) -> Callable[[Function], Function]: ...

    @overload
    def action[Function: Callable[..., object]](self, function: Function, /) -> Function: ...

    def action(self, name: Any = None, /) -> Any:
        """Decorates an action or a compensation of a YAML definition, or of an earlier version. It adds no step.

        The function is like that of a step. The default `name` is its own. A worker may serve only some of a flow's
        actions, but fails if no version of the flow has one of them.
        """
        if callable(name):
            return self.action()(name)

        def decorate[Function: Callable[..., object]](function: Function) -> Function:
            self._register(function, name)
            return function

        return decorate

    def serve(self) -> None:
        """Makes the bus's workers answer the flow's requests and run its timers. Any step or action implies this."""
        if not self._is_served:
            self._is_served = True
            self._registry.sources.append((self.name, self._sources))

    def where(
        self,
        *,
        state: FlowState | str | EllipsisType = ...,
        step: str | EllipsisType = ...,
        prefix: str | EllipsisType = ...,
        tenant: Key | EllipsisType = ...,
        older: Duration | EllipsisType = ...,
        unfinished: bool = False,
        overdue: bool = False,
    ) -> Instances:
        """Selects the instances to list, count or steer, as in `flow.where(state="PAUSED").retry()`.

        Args:
            state: Their state.
            step: The id of their current or failed step.
            prefix: The start of their keys.
            tenant: Their tenant.
            older: The least number of seconds since their start.
            unfinished: Only those that have not ended.
            overdue: Only those whose next event is more than 5 minutes late.

        Raises:
            TypeError: A filter is None. Ignoring it would select more instances than the caller meant.
            ValueError: A filter is empty, or the state does not exist.
        """
        texts = {"step": step, "prefix": prefix, "tenant": tenant, "state": state}
        filters: dict[str, Any] = {name: as_text(name, it) for name, it in texts.items() if it is not ...}
        if state is not ...:
            filters["state"] = FlowState(filters["state"].upper()).value
        if not isinstance(older, EllipsisType):
            filters["older"] = duration(older)
        for name, is_set in {"unfinished": unfinished, "overdue": overdue}.items():
            if is_set not in (True, False):
                raise TypeError(f"{name} is {is_set!r}: pass True or False")
            if is_set:
                filters[name] = True
        return Instances(AsyncInstances(self._client, filters))

    # `blocking` cannot keep a type parameter of the class.
    def start(
        self, input: Input, *, key: Key | None = None, tenant: Key | None = None, timeout: Duration = TIMEOUT
    ) -> str:
        return drive(self.aio.start(input, key=key, tenant=tenant, timeout=timeout))

    start.__doc__ = AsyncFlow[Any].start.__doc__
    apply = blocking(AsyncFlow[Any].apply)
    get = blocking(AsyncFlow[Any].get)
    state = blocking(AsyncFlow[Any].state)
    wait = blocking(AsyncFlow[Any].wait)
    signal = blocking(AsyncFlow[Any].signal)
    cancel = blocking(AsyncFlow[Any].cancel)
    terminate = blocking(AsyncFlow[Any].terminate)
    retry = blocking(AsyncFlow[Any].retry)
    skip = blocking(AsyncFlow[Any].skip)
    undo = blocking(AsyncFlow[Any].undo)

    def _add(self, step: Fields, parallel: str | None) -> None:
        self._definition.add(step, parallel)
        self.serve()

    def _register(self, function: Callable[..., object], name: str | None) -> str:
        if isinstance(function, Step):
            function = cast("Step[Any, ..., object]", function)._function
        name = checked_name("action", name or getattr(function, "__name__", None))
        if name in ("timer", "request", "none"):
            raise ValueError(f"the action name {name} is reserved: rename the function, or pass `action`")

        action = Action(self.name, name, function, self._input_type)
        if self._functions.setdefault(name, function) != function:
            raise ValueError(f"flow {self.name} already has an action {name}: rename the function, or pass `action`")
        self._registry.handlers[handler_key(self.name, name)] = action
        self.serve()
        return name

    def _sources(self) -> list[FlowSource]:
        return [FlowSource(self._client, self._definition, self._functions)]
