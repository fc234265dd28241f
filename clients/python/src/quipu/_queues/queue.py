"""A queue's settings and handlers, and the choice of a handler for each record."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, Protocol, get_args, overload

from pydantic import PydanticUserError

from .. import _metrics
from .._calls.nodes import Nodes, present
from .._errors import log
from .._events.event import Meta, adapter, declared, known_types, read_meta
from .._events.read import Start
from .._time import Duration, duration, in_seconds, start_point
from .._workers.job import DONE, Job, Outcome
from .._workers.registry import Registry, is_async, name_of
from .._workers.running import is_running
from .deliveries import Declaration, Deliveries, describe
from .handler import EventHandler, Publish, event_classes, read_signature

type Order = Literal["key", "none"]
type UnknownTypes = Literal["skip", "retry", "reject"]

HANDLER_TIMEOUT = 300.0
# In seconds. The default pauses would use up all deliveries before a deployment has replaced the workers.
UNKNOWN_TYPE_PAUSE = 60
# Publishers choose the names of types, so the number that is remembered as logged has a limit.
LOGGED_TYPES_MAX = 1000
TYPE_LENGTH_MAX = 200


class NamedStore(Protocol):
    @property
    def name(self) -> str: ...


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The arguments of `Bus.queue`. The server has the defaults, and checks the ranges."""

    start: Start | None
    order: Order | None
    lock: Duration | None
    max_deliveries: int | Literal["unlimited"] | None
    first_pause: Duration | None
    longest_pause: Duration | None
    types: set[str] | None
    dead_letters: str | None
    unknown_types: UnknownTypes | None

    def __post_init__(self) -> None:
        _check_choice("order", self.order, get_args(Order.__value__))
        _check_choice("unknown_types", self.unknown_types, get_args(UnknownTypes.__value__))

        deliveries = self.max_deliveries
        if deliveries not in (None, "unlimited") and (type(deliveries) is not int or deliveries < 1):
            raise ValueError(f'max_deliveries is {deliveries!r}: use a whole number from 1, or "unlimited"')
        if self.types is not None and (isinstance(self.types, str) or not self.types):
            raise TypeError(f"types is {self.types!r}: pass a set of one or more names")

    def declaration(self, queue: str) -> Declaration:
        given = present(order=self.order, max_deliveries=self.max_deliveries, dead_letters=self.dead_letters)
        times = present(lock=self.lock, first_pause=self.first_pause, longest_pause=self.longest_pause)
        for name, span in times.items():
            given[name] = duration(in_seconds(span, name))
        if self.types:
            given["types"] = sorted(self.types)

        start = None if self.start is None else start_point(self.start)
        return Declaration(queue, start, {name.replace("_", "-"): it for name, it in given.items()})


def _check_choice(name: str, value: object, choices: tuple[str, ...]) -> None:
    if value is not None and value not in choices:
        raise ValueError(f"{name} is {value!r}: use one of {', '.join(map(repr, choices))}")


def _type_of(record: dict[str, Any]) -> str | None:
    """As `read_meta(record).type`, but quick for the usual event, because one thread routes all records."""
    stated: str | None = record.get("envelope", {}).get("type")
    if stated and record["value"] is not None:
        return stated
    return read_meta(record).type


class Queue:
    """The handlers that share a queue's name and settings. `Bus.queue` returns it.

    Attributes:
        name: The name of the queue, in each topic of its handlers.
    """

    def __init__(self, name: str, settings: Settings, nodes: Nodes, registry: Registry, publish: Publish) -> None:
        self.name = name
        self._settings = settings
        self._declaration = settings.declaration(name)
        self._nodes = nodes
        self._registry = registry
        self._publish = publish
        self._topics: dict[str, dict[str | None, EventHandler]] = {}  # The type `None` stands for all others.
        self._logged_types: set[tuple[str, str]] = set()
        registry.sources.append((name, self._sources))

    @overload
    def on[F: Callable[[Any], object] | Callable[[Any, Meta], object]](self, function: F, /) -> F: ...

    @overload
    def on[F: Callable[[Any], object] | Callable[[Any, Meta], object]](
        self, /, *, topic: str | NamedStore | None = None, type: str | None = None, timeout: Duration = HANDLER_TIMEOUT
    ) -> Callable[[F], F]: ...

    def on[F: Callable[[Any], object] | Callable[[Any, Meta], object]](
        self,
        function: F | None = None,
        /,
        *,
        topic: str | NamedStore | None = None,
        type: str | None = None,
        timeout: Duration = HANDLER_TIMEOUT,
    ) -> F | Callable[[F], F]:
        """Registers the decorated function as a handler, and returns it unchanged.

        The function takes `(event)`, `(event, meta: Meta)` or `(meta: Meta)`. If `event` is annotated with a
        declared event, or a union of them, that selects the topic and the type. Any other annotation, such as
        `bytes`, `Any` or a model, needs `topic`. A body that does not validate becomes a dead letter immediately.

        Returning acknowledges the event. A returned declared event, or a list of them, is published first. After
        an exception, the event is delivered again, until `max_deliveries` makes it a dead letter. `Reject`,
        `Retry` and `Defer` choose another verdict. A function that is not `async` runs in a thread.

        Args:
            function: The handler, if the decorator has no parentheses.
            topic: The name of a topic, or a store. Repeat the decorator for several.
            type: The type to handle. By default, a handler of plain values gets all events of its topic that
                have no other handler.
            timeout: The seconds after which the handler has failed. A coroutine is cancelled. Only
                `quipu-worker` can end a thread; elsewhere it keeps its lock, and its result counts.

        Raises:
            TypeError: The parameters or their annotations are not those of a handler.
            ValueError: The topic is missing, the type already has a handler, or `timeout` is not positive.
            RuntimeError: A worker is already running.
        """
        seconds = in_seconds(timeout, "timeout")
        if not seconds:
            raise ValueError("timeout is 0: use a positive number of seconds")
        topic_name = self._topic_name(topic)

        def register(function: F) -> F:
            annotation, wants_meta = read_signature(function)
            for body in event_classes(annotation) or [annotation]:
                handler = EventHandler(
                    self.name, function, is_async(function), body, wants_meta, seconds, self._publish
                )
                self._add(handler, topic_name, type)
            return function

        return register if function is None else register(function)

    def _topic_name(self, topic: str | NamedStore | None) -> str | None:
        if topic is None or isinstance(topic, str):
            return topic
        if not hasattr(topic, "name"):
            raise TypeError(f"topic is {topic!r}: pass one name or a store, and repeat the decorator for several")
        self._registry.stores.add(topic.name)
        return topic.name

    def _add(self, handler: EventHandler, topic: str | None, type_name: str | None) -> None:
        name = name_of(handler.function)
        if event_type := declared(handler.body):
            topic = topic or event_type.topic
            type_name = type_name or event_type.name
        if not topic:
            raise ValueError(f"the handler {name} has no topic: pass `topic=` to `on`, or to `@quipu.event`")

        try:
            adapter(handler.body)
        except PydanticUserError:
            raise TypeError(f"cannot decode {handler.body} for {name}: use a model, a dataclass or bytes") from None

        if other := self._topics.get(topic, {}).get(type_name):
            both = f"{name_of(other.function)} and {name} both handle {type_name or 'all types'} of {topic}"
            raise ValueError(f"{both} in queue {self.name}: give one of them another queue")
        if self._settings.types and type_name and type_name not in self._settings.types:
            raise ValueError(f"the handler {name} would never run: add {type_name!r} to the queue's `types`")
        if is_running(self._registry, self.name):
            raise RuntimeError(f"the handler {name} is registered after the worker started: import it earlier")

        self._topics.setdefault(topic, {})[type_name] = handler
        self._registry.handlers[self._key(topic, type_name)] = handler
        if type_name:
            known_types.add(type_name)
            self._registry.handled_types.add((topic, type_name))

    def _key(self, topic: str, type_name: str | None) -> str:
        return f"queue/{self.name}/{topic}/{type_name or ''}"

    def _sources(self) -> list[Deliveries]:
        stores = self._registry.stores
        return [
            Deliveries(self._nodes, topic, self._declaration, partial(self._choose, topic), is_store=topic in stores)
            for topic in self._topics
        ]

    def _route(self, record: dict[str, Any]) -> Job | Outcome | None:
        """Returns `None` for a record of another topic."""
        return self._choose(record["topic"], record) if record["topic"] in self._topics else None

    def _choose(self, topic: str, record: dict[str, Any]) -> Job | Outcome:
        """Returns a record's job, or its outcome if it has no handler. `topic` may be an alias."""
        handlers = self._topics[topic]
        type_name = _type_of(record)
        if type_name is None and len(handlers) == 1:
            # Plain JSON has the only type that is expected, if it validates as that class.
            ((only_type, handler),) = handlers.items()
            if declared(handler.body):
                type_name = only_type

        selected = type_name if type_name in handlers else None
        if selected not in handlers:
            return self._without_handler(topic, read_meta(record))
        return Job(self._key(topic, selected), describe(self.name, record), record, handlers[selected].timeout)

    def _without_handler(self, topic: str, meta: Meta) -> Outcome:
        verdict = self._settings.unknown_types or self._default_verdict(topic, meta)
        type_name = (meta.type or "(none)")[:TYPE_LENGTH_MAX]
        reason = f"queue {self.name} of {meta.topic} has no handler for the type {type_name!r}"

        if (reason, verdict) not in self._logged_types and len(self._logged_types) < LOGGED_TYPES_MAX:
            self._logged_types.add((reason, verdict))
            if self._settings.unknown_types == "skip":
                log.info("%s, and skips such events", reason)
            else:
                advice = "add a handler, import its module, or set `unknown_types`"
                log.warning("%s, and will %s such events: %s", reason, verdict, advice)

        if verdict == "skip":
            _metrics.skipped(self._nodes.service, meta.topic, "unknown-type")
            return DONE
        if verdict == "reject":
            return Outcome("rejected", reason, "unknown-type")

        pause = UNKNOWN_TYPE_PAUSE if self._settings.first_pause is None else None
        return Outcome("failed", reason, "unknown-type", pause)

    def _default_verdict(self, topic: str, meta: Meta) -> UnknownTypes:
        if "quipu-deleted" in meta.headers:
            return "skip"
        if meta.type is None:
            return "reject"
        if meta.source == self._nodes.service:
            if meta.type not in known_types:
                return "retry"  # A newer release of this service may have the handler.
            # A projection usually handles only some types of its store.
            if topic not in self._registry.stores and (topic, meta.type) not in self._registry.handled_types:
                return "reject"  # It may be a task whose handler was not imported.

        is_awaited = meta.headers.get("quipu-handled-by") == self.name
        is_listed = meta.type in (self._settings.types or ())
        is_guessed = "ce_type" not in meta.headers and meta.source is None  # Its field `type` may be ordinary data.
        return "reject" if is_awaited or is_listed or is_guessed else "skip"
