"""What an application has registered with its bus: handlers, their sources, and middleware."""

import inspect
from annotationlib import Format
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from .._events.event import Meta
from .._events.ids import Cause
from .job import Outcome, Source


@dataclass(slots=True)
class Invocation:
    """A handler with its decoded arguments."""

    function: Callable[[], object]  # A result that is awaitable is awaited.
    meta: Meta
    cause: Cause
    finish: Callable[[object], Outcome | Awaitable[Outcome]]  # Gets the result, after the middleware has ended.
    group: str  # The name of the queue or the flow.
    revise: Callable[[Outcome], Outcome] | None = None  # Gets every outcome last.


class Handler(Protocol):
    """The handler of an event, or the action of a saga."""

    @property
    def is_async(self) -> bool: ...

    def prepare(self, data: dict[str, Any], /) -> Invocation:
        """Decodes the data of a job, in the handler's thread or task."""
        ...


class Registry:
    def __init__(self) -> None:
        self.handlers: dict[str, Handler] = {}
        # The name of each queue and flow, with a function that creates its sources for a new worker.
        self.sources: list[tuple[str, Callable[[], Sequence[Source]]]] = []
        self.middleware: list[Callable[[Meta], AbstractContextManager[object]]] = []  # The outermost is first.
        self.stores: set[str] = set()
        self.handled_types: set[tuple[str, str]] = set()  # Each topic and type that a handler of any queue names.

    def add_middleware(self, function: Callable[[Meta], Any]) -> None:
        name = name_of(function)
        if not inspect.isgeneratorfunction(inspect.unwrap(function)):
            raise TypeError(f"the middleware {name} is not a generator: use `def`, without `async`, and `yield` once")
        try:
            signature_of(function).bind(None)
        except TypeError:
            raise TypeError(f"the middleware {name} must have one parameter, `meta: quipu.Meta`") from None

        # The application may have applied `contextmanager` itself.
        self.middleware.append(contextmanager(function) if inspect.isgeneratorfunction(function) else function)

    def select(self, names: Collection[str] | None = None) -> list[Source]:
        """Creates the sources of the queues and flows with these names, or of all."""
        if isinstance(names, str):
            raise TypeError(f"the names of the queues are one string: pass a set, such as {{{names!r}}}")

        sources = [(name, source) for name, create in self.sources for source in create()]
        known = sorted({name for name, _ in sources})
        for name in names or ():
            if name not in known:
                raise ValueError(f"no queue or flow with a handler is called {name!r}: use one of {known}")

        selected = [source for name, source in sources if names is None or name in names]
        if not selected:
            raise ValueError("there is no handler to run: import the modules with the handlers first")
        return selected


def is_async(function: object) -> bool:
    """Whether `function` is a coroutine function, or an object whose call is one."""
    while isinstance(function, partial):
        function = function.func
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Accepts annotations with undefined names, such as those that exist only for type checkers."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def name_of(function: object) -> str:
    return getattr(function, "__qualname__", None) or repr(function)
