"""Reads a topic or a store in pages, from a position that the caller keeps."""

from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from inspect import iscoroutinefunction
from typing import Any, Literal

from .. import _metrics
from .._calls.io import sleep
from .._calls.nodes import Nodes, route
from .._errors import DecodeError, QuipuError, log
from .._time import Deadline, Duration, duration, in_seconds, start_point, zoned
from .event import Meta, declared, event, read_meta, read_value

type Start = Literal["earliest", "latest"] | int | datetime

PAGE_RECORDS_MAX = 1000
PAGE_SCHEMAS_MAX = 100
# How long a node holds the request of a reader that has reached the end, in seconds.
FOLLOW_WAIT = 10.0
FOLLOW_RETRY_PAUSE = 1.0
POSITION_ERRORS = ("OFFSET_OUT_OF_RANGE", "UNKNOWN_TOPIC_ID", "UNKNOWN_TOPIC")


class PositionLost(QuipuError):
    """A read cannot continue without skipping events.

    Retention has deleted events after the position, or the topic was deleted, restored or created again.
    Discard what was built from the events, and read without `after`.
    """


@event()
@dataclass(frozen=True)
class StreamDeleted:
    """The last event of a deleted stream, whose name is `meta.key`."""


@dataclass(frozen=True)
class Page[E = Any]:
    """Up to 1,000 events. Iterating over a page yields each event with its `Meta`.

    Attributes:
        events: In order within each partition, and so within each stream. It is empty if only the position is new.
        metas: The `Meta` of each event.
        position: A text that covers all partitions. Pass it as `after` to continue after this page.
        skipped: Where and why the position has passed records that no client can decode, such as a batch with
            invalid compression. Each text is also logged as an error. To stop there, do not store the position.
    """

    events: list[E]
    metas: list[Meta]
    position: str
    skipped: list[str] = field(default_factory=list[str])

    def __iter__(self) -> Iterator[tuple[E, Meta]]:
        return zip(self.events, self.metas)


class Selection:
    """The classes that a reader expects. A single undeclared class, or none, stands for all events."""

    def __init__(self, classes: Sequence[Any], on_invalid: Callable[[Meta, DecodeError], None] | None = None) -> None:
        if on_invalid is not None and (not callable(on_invalid) or iscoroutinefunction(on_invalid)):
            raise TypeError(f"on_invalid is {on_invalid!r}: pass a function `(meta, error)` that is not async")
        self._on_invalid = on_invalid
        self._classes = classes or [Any]
        self._by_name: dict[str | None, Any] = {}

        for cls in classes:
            if isinstance(cls, str | list | tuple | set):
                raise TypeError(
                    f"{cls!r} is not a class: pass each event class as an argument, and a topic as `topic=`"
                )
            if kind := declared(cls):
                if self._by_name.setdefault(kind.name, cls) is not cls:
                    raise TypeError(f"two classes have the type {kind.name}: pass one that accepts all its versions")
            elif len(classes) > 1:
                raise TypeError(f"{cls!r} is one of several classes, so it needs a type: add `@quipu.event`")

    def topic(self) -> str:
        topics = {kind.topic for kind in map(declared, self._classes) if kind and kind.topic}
        if len(topics) != 1:
            raise TypeError(f"a read has one topic, and its classes declare {len(topics)}: pass `topic=`")
        return topics.pop()

    def class_of(self, meta: Meta) -> Any:
        """Returns `None` if the event is not selected. A single class also selects the events without a type."""
        if meta.type in self._by_name:
            return self._by_name[meta.type]

        first, *others = self._classes
        if others or first is StreamDeleted:
            return None
        if meta.type == StreamDeleted.__name__:
            # A deletion has no value that a class could validate.
            return Any if first is Any else None
        return first if meta.type is None or not declared(first) else None

    def page(self, response: dict[str, Any]) -> Page[Any]:
        page: Page[Any] = Page([], [], response["after"], response.get("skipped", []))
        for record in response["records"]:
            meta = read_meta(record)
            if cls := self.class_of(meta):
                self._add(page, record, meta, cls)
        return page

    def _add(self, page: Page[Any], record: dict[str, Any], meta: Meta, cls: Any) -> None:
        try:
            page.events.append(StreamDeleted() if cls is StreamDeleted else read_value(record, cls))
            page.metas.append(meta)
        except DecodeError as error:
            if self._on_invalid is None:
                error.add_note("to continue after such events, pass `on_invalid` to `read`")
                raise
            self._on_invalid(meta, error)


@dataclass(kw_only=True)
class Reader:
    """One call of `read`, with its arguments. `after` advances with each page."""

    nodes: Nodes
    topic: str
    after: str | None
    start: Start
    until: datetime | None
    follow: bool
    timeout: Duration

    def __post_init__(self) -> None:
        if self.follow and self.until is not None:
            raise ValueError("a read with `follow` has no end: remove `follow` or `until`")
        if self.after is not None and type(self.after) is not str:
            raise TypeError(f"`after` is {self.after!r:.100}: pass the `position` of a page, or use `start`")

    async def pages(self, selection: Selection) -> AsyncGenerator[Page[Any]]:
        while True:
            response = await (self._fetch_through_outages() if self.follow else self._fetch())
            if response["after"] != self.after:
                self.after = response["after"]
                page = selection.page(response)
                for reason in page.skipped:
                    log.error("the read of %s skips records: %s", self.topic, reason)
                _metrics.read(self.nodes.service, self.topic, len(page.events))
                yield page
            if not self.follow and not response["has_more"]:
                return

    async def _fetch_through_outages(self) -> Any:
        # The first request does not wait, because its retry would resolve "latest" again and skip events.
        wait = 0 if self.after is None else FOLLOW_WAIT
        logged = ""

        while True:
            try:
                return await self._fetch(wait)
            except QuipuError as error:
                # A token can expire during the wait, after its file has been replaced.
                may_have_new_token = error.code == "CREDENTIAL_EXPIRED" and not logged
                if is_missing(error):
                    # All events of the topic will be later than this call.
                    self.start = "earliest" if self.start == "latest" else self.start
                elif not (error.is_transient or may_have_new_token):
                    raise
                if str(error) != logged:
                    log.warning("cannot read %s, retrying: %s", self.topic, error)
                    logged = str(error)
            await sleep(FOLLOW_RETRY_PAUSE)

    async def _fetch(self, wait: float = 0) -> Any:
        response = await self._request(wait, PAGE_RECORDS_MAX)
        # A node loads only some schemas for a page, so other records can make a valid one undecodable.
        while len(records := response["records"]) > 1 and any(map(is_crowded_out, records)):
            response = await self._request(wait, min(PAGE_SCHEMAS_MAX, len(records) // 2))
        return response

    async def _request(self, wait: float, limit: int) -> Any:
        params = {
            "after": self.after,
            "from": start_point(self.start),
            "until": None if self.until is None else start_point(zoned(self.until, "until")),
            "wait": duration(wait) if wait else None,
            "limit": limit,
            "exact": True,
        }
        deadline = Deadline(in_seconds(self.timeout, "timeout") + wait)

        try:
            return await self.nodes.request("GET", route(self.topic, "records"), deadline, params=params, wait=wait)
        except QuipuError as error:
            if self.after is not None and error.code in POSITION_ERRORS:
                raise PositionLost(error.problem) from None
            raise


def is_crowded_out(record: dict[str, Any]) -> bool:
    return "too many schemas" in record.get("schema_error", "")


def is_missing(error: QuipuError) -> bool:
    """Whether a topic does not exist, and was not known to have existed."""
    return error.code == "UNKNOWN_TOPIC" and not isinstance(error, PositionLost)
