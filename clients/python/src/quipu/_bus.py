"""The entry point of the package."""

from collections.abc import AsyncGenerator, Iterable, Mapping
from dataclasses import replace
from datetime import datetime

from pydantic import BaseModel

from . import _outbox
from ._envelope import Message, Name, Record, attribute, enveloped
from ._errors import QuipuError
from ._io import blocking, blocking_iterator
from ._nodes import Nodes, route
from ._publish import Published, Publisher, all_confirmed
from ._read import E, Page, Reader, Selection, Start
from ._store import Store
from ._ticket import check_ticket
from ._time import TIMEOUT, Deadline, Duration


class AsyncBus:
    """The calls of a `Bus` as coroutines, which is `bus.aio`. They work on any event loop."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._publisher = Publisher(nodes)

    async def publish(
        self,
        value: object,
        *,
        topic: str | None = None,
        type: str | None = None,
        key: Name | None = None,
        headers: Mapping[str, str] | None = None,
        tenant: Name | None = None,
        id: Name | None = None,
        source: str | None = None,
        user: Name | None = None,
        correlation_id: Name | None = None,
        after: Duration | None = None,
        at: datetime | None = None,
        handled_by: str | None = None,
        outbox: object = None,
        timeout: Duration = TIMEOUT,
    ) -> Published:
        """Publishes one event, and returns when a quorum has it on disk. Creates a missing topic.

        Concurrent calls share requests. If a response is lost, the retry sends the same id: a store drops
        that copy, and a plain topic keeps both. After a cancellation nothing more is sent, but what was
        already sent may be stored.

        Args:
            value: An instance of a declared event. With `topic`, also bytes or any value that has a JSON form.
            topic: The default is that of the declared event.
            type: The name of the type. The default is that of the declared event.
            key: Events with one key keep their order. The default is the key field of the declared event.
            headers: Your own headers. The envelope's names and those that start with `quipu-` are reserved.
            tenant: In a handler, the default is the tenant of the handled event.
            id: The default is random. In a handler it is derived, so that each delivery gives the same.
            source: The default is the name of the bus.
            user: The user on whose behalf the event is published.
            correlation_id: The default is that of the handled event, or else `id`.
            after: Queues deliver the event after this many seconds. The topic must have a queue.
            at: Queues deliver the event at this time, which needs a time zone.
            handled_by: Also waits until this queue has settled the event. See `Published.handling`.
            outbox: A connection of psycopg, asyncpg, SQLAlchemy or Django, or a session, in an open transaction.
                The event is inserted into its outbox, and published only if it commits. No node is contacted,
                and the errors and timeouts are those of the database. An async connection needs `bus.aio`.
            timeout: The seconds for all attempts, pauses and waits.

        Raises:
            QuipuError: The event was not confirmed. If `effect` is `unknown`, it may be stored.
            TypeError: The value has no JSON form or no topic. Nothing is sent.
            ValueError: An option is invalid. Nothing is sent.
        """
        deadline = Deadline(timeout)
        queue = None if handled_by is None else attribute("handled_by", handled_by)
        if queue is not None and outbox is not None:
            raise ValueError("an event in the outbox cannot be handled before the commit: remove `handled_by`")

        message = Message(
            value,
            topic=topic,
            type=type,
            key=key,
            headers=headers,
            tenant=tenant,
            id=id,
            source=source,
            user=user,
            correlation_id=correlation_id,
            after=after,
            at=at,
        )

        with enveloped([message], self._nodes.service) as records:
            (result,) = await self._send(records, outbox, deadline, queue)
            if isinstance(result, QuipuError):
                raise result

        if queue is None:
            return result
        return replace(result, handling=await self._publisher.wait_handled(result, queue, deadline))

    async def publish_many(
        self, values: Iterable[object], *, topic: str | None = None, outbox: object = None, timeout: Duration = TIMEOUT
    ) -> list[Published]:
        """Publishes any number of events in few requests, and returns their results in order.

        It is not atomic: after an error or a cancellation, some events may be stored. The events of a
        topic are sent in order, with the delayed ones last.

        Args:
            values: What `publish` accepts, or a `Message` for an event with its own options.
            topic: The topic of all values, except for a `Message` that names its own.
            outbox: As for `publish`.
            timeout: The seconds for all requests. They start when the events are encoded.

        Raises:
            PublishError: Some events were not confirmed. It has the result of each.
            TypeError: A value has no JSON form or no topic. Nothing is sent.
            ValueError: An option is invalid. Nothing is sent.
        """
        with enveloped(as_messages(values, topic), self._nodes.service) as records:
            results = await self._send(records, outbox, Deadline(timeout))
        # Outside the block, because the derived ids of the stored events must not be used again.
        return all_confirmed(records, results)

    async def cancel(self, ticket: str, *, timeout: Duration = TIMEOUT) -> None:
        """Withdraws a delayed event, with the copies of all its attempts. It can be repeated.

        Args:
            ticket: `Published.ticket`, or `QuipuError.ticket` if the publish failed.
            timeout: The seconds for all attempts and pauses.

        Raises:
            QuipuError: With the code `TOO_LATE` if the event is already due.
            ValueError: The ticket is damaged. Nothing is sent.
        """
        check_ticket(ticket)
        await self._nodes.request("DELETE", route(ticket, root="delayed"), Deadline(timeout))

    async def read(
        self,
        *classes: type[E],
        topic: str | None = None,
        after: str | None = None,
        start: Start = "earliest",
        until: datetime | None = None,
        follow: bool = False,
        timeout: Duration = TIMEOUT,
    ) -> AsyncGenerator[Page[E], None]:
        """Yields the events of a topic in pages, without a queue. Leaving the loop or cancelling it has no effect.

        Store a page's `position` in one transaction with the effects of its events, and continue with `after`.

        Args:
            classes: The declared events to select. One other class, such as `bytes`, gets all events.
                Without a class, all events are JSON values, or else text, or else bytes.
            topic: The default is that of the classes. It may have up to 256 partitions, and cannot be an alias.
            after: The position of an earlier page. Partitions that were added since are read from their start.
            start: Without `after`: "earliest", "latest", an offset in each partition, or a time with a zone.
            until: The read ends before the first event of each partition that was stored at or after this time.
            follow: Whether to wait for new events, for a missing topic and through outages, which are logged.
                Otherwise the read ends when it has caught up.
            timeout: The seconds for each page. With `follow`, a timeout is only logged.

        Raises:
            PositionLost: Events after the position were deleted, or the topic was restored or created again.
            DecodeError: A selected event does not validate. Its page is not yielded.
            QuipuError: For example, `DENIED` or `UNKNOWN_TOPIC`.
        """
        selection = Selection(classes)
        name = selection.topic() if topic is None else topic
        reader = Reader(
            nodes=self._nodes, topic=name, after=after, start=start, until=until, follow=follow, timeout=timeout
        )
        async for page in reader.pages(selection):
            yield page

    async def _send(
        self, records: list[Record], outbox: object, deadline: Deadline, handled_by: str | None = None
    ) -> list[Published | QuipuError]:
        if outbox is None:
            return await self._publisher.send(records, deadline, handled_by)
        await _outbox.insert(outbox, records)
        return [Published.of(it) for it in records]


def as_messages(values: Iterable[object], topic: str | None) -> list[Message]:
    if isinstance(values, str | bytes | Mapping | BaseModel):
        raise TypeError("`values` is a single value: pass a list, or call `publish`")
    messages = [it if isinstance(it, Message) else Message(it, topic=topic) for it in values]
    return [replace(it, topic=topic) if topic and it.topic is None else it for it in messages]


class Bus:
    """A service's access to a cluster. Threads, event loops and forked processes can share it.

    It connects on first use, and needs no closing. Its calls block, and `bus.aio` has the same as
    coroutines. `QUIPU_TLS_CA` is the path of the nodes' CA, if the system does not trust it.

    Args:
        name: The name of the service: the source of its events, and the label `service` of its metrics.
        url: The HTTP ports of the nodes, separated by commas. The default is `QUIPU_URL`, or else `127.0.0.1:8080`.
        token: The default is `QUIPU_TOKEN`, or else the current content of the file `QUIPU_TOKEN_FILE`.
    """

    def __init__(self, name: str, *, url: str | None = None, token: str | None = None) -> None:
        self.name = attribute("name", name)
        self._nodes = Nodes(self.name, url, token)
        self.aio = AsyncBus(self._nodes)

    publish = blocking(AsyncBus.publish)
    publish_many = blocking(AsyncBus.publish_many)
    cancel = blocking(AsyncBus.cancel)
    read = blocking_iterator(AsyncBus.read)

    def store(self, name: str) -> Store:
        """Returns the store with this name, without a request. Its first append or queue creates it."""
        name = attribute("name", name)
        return Store(self._nodes, name)
