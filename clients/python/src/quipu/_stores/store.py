"""The calls of a store."""

from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from .._calls.io import blocking, blocking_iterator
from .._calls.nodes import Nodes
from .._errors import DecodeError, QuipuError
from .._events.envelope import Message, Name, as_name, enveloped
from .._events.event import Meta, declared, read_meta, read_value
from .._events.read import Page, Reader, Selection, Start, is_missing
from .._time import TIMEOUT, Deadline, Duration
from . import aggregate
from .snapshot import Snapshot, append_snapshot, encode_state, event_at, find_snapshot
from .stream import Expected, Stream

APPEND_EVENTS_MAX = 1000


@dataclass(frozen=True)
class Appended:
    """The result of an append.

    Attributes:
        revision: That of the last of its events. Without events, it is `expected` if that is a number, or else 0.
        ids: The id of each event.
        is_duplicate: Whether an earlier call, or an earlier attempt of this one, had stored these ids.
    """

    revision: int
    ids: list[str]
    is_duplicate: bool


class AsyncStore:
    """The calls of a `Store` as coroutines. A write that is cancelled may still have been stored."""

    def __init__(self, nodes: Nodes, name: str) -> None:
        self._nodes = nodes
        self.name = name

    async def append(
        self, stream: Name, events: Sequence[object], *, expected: Expected, timeout: Duration = TIMEOUT
    ) -> Appended:
        """Stores events at the end of a stream, all or none. The first append creates the store.

        A stream stores each id once, so retries repeat nothing. In a handler, the ids are derived from the handled
        event, so a redelivery that appends the same types stores nothing, whatever it expects.

        Args:
            stream: 1 to 200 bytes as text. It is the key of the events.
            events: Up to 1,000 declared events. Wrap one in a `Message` to set its id, type, tenant or headers.
                An empty list stores nothing and checks nothing.
            expected: The revision that `load` has returned, 0 for a new stream, "exists" or "any".
            timeout: Seconds for all attempts.

        Raises:
            Conflict: The stream is at another revision.
            QuipuError: If its `effect` is "unknown", the events may have been stored.
        """
        target = self._stream(stream, timeout)
        check_expected(expected)
        check_events(events)
        if not events:
            return Appended(expected if isinstance(expected, int) else 0, [], is_duplicate=False)

        with enveloped([message_to(target, it) for it in events], self._nodes.service) as records:
            stored = await target.append(records, expected)
        return Appended(stored["last_revision"], [it.id for it in records], stored["is_duplicate"])

    async def load[S](
        self, stream: Name, cls: type[S], *, revision: int | None = None, timeout: Duration = TIMEOUT
    ) -> tuple[S, int]:
        """Folds the events of a stream into a state. It sees every append that has returned.

        Args:
            stream: The name of the stream.
            cls: `cls()` is the state without events. Its method `apply(self, event)` or `apply(self, event, meta)`
                changes the state, or returns a new one. The annotation of `event` lists the event classes.
                A dataclass or a model with the class variable `snapshot_version` gets a snapshot every 100 events.
                Increase that number whenever `apply` changes. A failure of snapshots is only logged.
            revision: The last event to include. By default, all are included.
            timeout: Seconds for all requests.

        Returns:
            The state, and the revision of its last event, which is 0 without events.

        Raises:
            DecodeError: An event does not validate, or the annotation lacks its type.
            QuipuError: For example, `STREAM_DELETED` or `HISTORY_TRUNCATED`.
        """
        if revision is not None:
            check_revision(revision, "revision")
        return await aggregate.load(self._stream(stream, timeout), cls, revision)

    async def events(self, stream: Name, *, after: int = 0, timeout: Duration = TIMEOUT) -> list[tuple[Any, Meta]]:
        """Returns the events of one stream as JSON values, each with its `Meta`.

        Args:
            stream: The name of the stream.
            after: The revision before the first event to return.
            timeout: Seconds for all requests.

        Raises:
            QuipuError: For example, `STREAM_DELETED` or `HISTORY_TRUNCATED`.
        """
        check_revision(after, "after")
        source = self._stream(stream, timeout)

        events: list[tuple[Any, Meta]] = []
        has_more = True
        while has_more:
            records, has_more = await source.read(after + len(events) + 1)
            events += [(read_value(it, Any), read_meta(it)) for it in records]
        return events

    async def read[E = Any](
        self,
        *classes: type[E],
        after: str | None = None,
        start: Start = "earliest",
        until: datetime | None = None,
        follow: bool = False,
        on_invalid: Callable[[Meta, DecodeError], None] | None = None,
        timeout: Duration = TIMEOUT,
    ) -> AsyncGenerator[Page[E]]:
        """Yields the events of all streams in pages. The arguments and errors are those of `Bus.read`.

        Each event appears once, also after a redrive. A store that does not exist yet has no pages.
        Select the class `StreamDeleted` to learn of deleted streams.
        """
        reader = Reader(
            nodes=self._nodes, topic=self.name, after=after, start=start, until=until, follow=follow, timeout=timeout
        )
        try:
            async for page in reader.pages(Selection(classes, on_invalid)):
                yield page
        except QuipuError as error:
            if not is_missing(error):
                raise

    async def delete(self, stream: Name, *, expected: Expected = "exists", timeout: Duration = TIMEOUT) -> None:
        """Ends a stream, unless it is already deleted. Its name cannot be used again, and `read` still has its events.

        Args:
            stream: The name of the stream.
            expected: As for `append`.
            timeout: Seconds for all attempts.

        Raises:
            Conflict: The stream is at another revision.
            QuipuError: If its `effect` is "unknown", the stream may have been deleted.
        """
        check_expected(expected)
        await self._stream(stream, timeout).delete(expected)

    async def save_snapshot(
        self, stream: Name, state: object, *, revision: int, tag: str, timeout: Duration = TIMEOUT
    ) -> None:
        """Stores a state for 30 days, for a program that folds `events` itself. `load` saves its own snapshots.

        Args:
            stream: The name of the stream.
            state: A JSON value.
            revision: That of the last event that the state includes.
            tag: Names the layout of the state, and the code that computed it.
            timeout: Seconds for all requests.

        Raises:
            TypeError: JSON would change the state.
            ValueError: The stream has no such revision.
            QuipuError: The cluster has rejected a request, or is unavailable.
        """
        check_revision(revision, "revision")
        value = encode_state(state, Any)
        source = self._stream(stream, timeout)

        last = await event_at(source, revision)
        if last is None or last.revision != revision:
            raise ValueError(f"{source} has no revision {revision}: pass that of the last event in the state")
        await append_snapshot(source, value, tag, last)

    async def snapshot(self, stream: Name, *, tag: str | None = None, timeout: Duration = TIMEOUT) -> Snapshot | None:
        """Returns the last snapshot of a stream, or `None` if it has none that belongs to its events.

        Args:
            stream: The name of the stream.
            tag: Only a snapshot with this tag is returned. By default, it may have any.
            timeout: Seconds for all requests.

        Raises:
            QuipuError: The cluster has rejected a request, or is unavailable.
        """
        return await find_snapshot(self._stream(stream, timeout), tag)

    def _stream(self, name: Name, timeout: Duration) -> Stream:
        return Stream(self._nodes, self.name, as_name(name, "stream") or "", Deadline(timeout))


class Store:
    """A topic that has one stream of events for each key. `Bus.store` returns it.

    Attributes:
        name: The name of the topic.
        aio: The same calls as coroutines.
    """

    def __init__(self, nodes: Nodes, name: str) -> None:
        self.name = name
        self.aio = AsyncStore(nodes, name)

    append = blocking(AsyncStore.append)
    load = blocking(AsyncStore.load)
    events = blocking(AsyncStore.events)
    read = blocking_iterator(AsyncStore.read)
    delete = blocking(AsyncStore.delete)
    save_snapshot = blocking(AsyncStore.save_snapshot)
    snapshot = blocking(AsyncStore.snapshot)


def message_to(stream: Stream, event: object) -> Message:
    message = event if isinstance(event, Message) else Message(event)
    if message.topic is not None or message.key is not None:
        raise ValueError(f"an event for {stream} has its own `topic` or `key`: remove them")
    if message.type is None and not declared(type(message.value)):
        raise TypeError(f"an event for {stream} has no type: add `@quipu.event()`, or pass `Message(value, type=…)`")
    if message.after is not None or message.at is not None:
        raise ValueError(f"an event for {stream} is delayed: use `Bus.publish`, which returns its ticket")
    return replace(message, topic=stream.store, key=stream.name)


def check_events(events: Sequence[object]) -> None:
    if not isinstance(events, list | tuple):
        raise TypeError(f"`events` is a {type(events).__name__}: pass a list, also for one event")
    if len(events) > APPEND_EVENTS_MAX:
        raise ValueError(f"the append has {len(events)} events: pass at most {APPEND_EVENTS_MAX}")


def check_expected(expected: object) -> None:
    if expected not in ("any", "exists") and not is_revision(expected):
        raise ValueError(f'`expected` is {expected!r}: pass a revision, 0 for a new stream, "exists" or "any"')


def check_revision(revision: object, name: str) -> None:
    if not is_revision(revision):
        raise ValueError(f"`{name}` is {revision!r}: pass a revision, which is a whole number from 0")


def is_revision(value: object) -> bool:
    return type(value) is int and value >= 0
