"""A function that handles events: what its annotations select, and how it is called."""

import inspect
import typing
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Annotated, Any, Union, cast

from .._calls.io import drive
from .._errors import DecodeError, Reject
from .._events.event import Meta, declared, read_meta, read_value
from .._events.ids import Cause
from .._workers.job import DONE, Outcome
from .._workers.registry import Invocation, name_of, signature_of

type Publish = Callable[[Sequence[object]], Coroutine[Any, Any, object]]

FORM = "write `(event: MyEvent)` or `(event: MyEvent, meta: quipu.Meta)`"


@dataclass(frozen=True)
class EventHandler:
    """A function for one type of events."""

    queue: str
    function: Callable[..., object]
    is_async: bool
    body: Any  # The type of the first parameter, which is `Meta` if the function needs no body.
    wants_meta: bool  # As its second parameter.
    timeout: float
    publish: Publish

    def prepare(self, record: dict[str, Any]) -> Invocation:
        meta = read_meta(record)
        arguments = [meta if self.body is Meta else self._decode(record, meta)]
        if self.wants_meta:
            arguments.append(meta)

        call = partial(self.function, *arguments)
        return Invocation(call, meta, Cause.of(self.queue, meta), self._finish, self.queue)

    def _decode(self, record: dict[str, Any], meta: Meta) -> Any:
        try:
            return read_value(record, self.body)
        except DecodeError as error:
            if "schema_error" in record:
                raise  # The schema may be available for the next delivery.
            if (event_type := declared(self.body)) and meta.version > event_type.version:
                raise  # A newer release may get the next delivery.
            raise Reject from error

    def _finish(self, result: object) -> Outcome | Awaitable[Outcome]:
        values = cast(Sequence[object], result) if isinstance(result, list | tuple) else [result]
        if not any(declared(type(it)) for it in values):
            return DONE

        publishing = self._publish(values)
        return publishing if self.is_async else drive(publishing)

    async def _publish(self, events: Sequence[object]) -> Outcome:
        await self.publish(events)
        return DONE


def read_signature(function: Callable[..., object]) -> tuple[Any, bool]:
    """Returns the type of a handler's first parameter, and whether it has a second one for `Meta`."""
    name = name_of(function)
    if not callable(function):
        raise TypeError(f"the handler {name} is not a function: to select a topic, write `on(topic=…)`")
    if inspect.isclass(function):
        raise TypeError(f"the handler {name} is a class: an annotation selects the event, so {FORM}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"the handler {name} is a generator, so its code would not run: remove `yield`")

    signature = signature_of(function)
    parameters = list(signature.parameters.values())
    if not parameters or parameters[0].annotation is signature.empty:
        raise TypeError(f"the handler {name} has no annotated parameter for the event: {FORM}")

    body, *others = (_type_of(function, it) for it in parameters[:2])
    wants_meta = others in ([Meta], [Meta | None])
    try:
        signature.bind(*parameters[: 2 if wants_meta else 1])
    except TypeError as error:
        raise TypeError(f"cannot call the handler {name} ({error}): {FORM}") from None
    return body, wants_meta


def _type_of(function: object, parameter: inspect.Parameter) -> Any:
    """Evaluates only this annotation, because the others may name types that exist only for type checkers."""
    while isinstance(function, partial):
        function = function.func
    definition = inspect.unwrap(cast(Any, function))
    names = getattr(definition, "__globals__", None) or getattr(definition.__call__, "__globals__", {})

    holder = SimpleNamespace(__annotations__={parameter.name: parameter.annotation})
    try:
        return typing.get_type_hints(holder, names, include_extras=True)[parameter.name]
    except NameError as error:
        place = f"`{parameter.name}` in {name_of(function)}"
        raise TypeError(f"cannot read the type of {place} ({error}): define it earlier in the module") from None


def event_classes(annotation: Any) -> list[Any]:
    """The declared events that an annotation names, or none if it is the type of a plain value."""
    annotation = getattr(annotation, "__value__", annotation)  # A `type` statement.
    origin = typing.get_origin(annotation)
    if origin is Annotated:
        return event_classes(typing.get_args(annotation)[0])
    if origin is not Union:
        return [annotation] if declared(annotation) else []

    members = [event_classes(it) for it in typing.get_args(annotation)]
    if any(members) and not all(members):
        raise TypeError(f"only some members of {annotation} are events: declare each with `@quipu.event`")
    return [it for classes in members for it in classes]
