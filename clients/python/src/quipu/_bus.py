"""The entry point of the package."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Literal, overload

from pydantic import BaseModel

from . import _metrics
from ._calls.io import blocking, blocking_iterator
from ._calls.nodes import Nodes, route
from ._errors import DecodeError, QuipuError
from ._events import outbox as _outbox
from ._events.envelope import Message, Name, Record, attribute, enveloped
from ._events.event import Meta
from ._events.publish import Published, Publisher, all_confirmed
from ._events.read import Page, Reader, Selection, Start
from ._flows.definition import Definition, checked_name, span
from ._flows.flow import Flow
from ._queues.queue import Order, Queue, Settings, UnknownTypes
from ._stores.store import Store
from ._ticket import check_ticket
from ._time import TIMEOUT, Deadline, Duration
from ._workers.registry import Registry
from ._workers.running import CONCURRENCY, LocalWorker, Running, are_healthy, run_worker
from ._workers.worker import GRACE


class AsyncBus:
    """The calls of a `Bus` as coroutines, which is `bus.aio`. They work on any event loop."""

    def __init__(self, nodes: Nodes, registry: Registry) -> None:
        self._nodes = nodes
        self._publisher = Publisher(nodes, registry.stores)
        self._registry = registry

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
            QuipuError: With the code `TOO_LATE` if the event is already due, or `INVALID_ALIAS` if the ticket
                names an alias, so that only the copies in its current topics are withdrawn.
            ValueError: The ticket is damaged. Nothing is sent.
        """
        check_ticket(ticket)
        await self._nodes.request("DELETE", route(ticket, root="delayed"), Deadline(timeout))

    async def read[E = Any](
        self,
        *classes: type[E],
        topic: str | None = None,
        after: str | None = None,
        start: Start = "earliest",
        until: datetime | None = None,
        follow: bool = False,
        on_invalid: Callable[[Meta, DecodeError], None] | None = None,
        timeout: Duration = TIMEOUT,
    ) -> AsyncGenerator[Page[E]]:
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
            on_invalid: Gets the `Meta` and the error of each event that cannot be decoded, for example because
                its version is newer or its schema unavailable. Unless it raises, the event is skipped.
            timeout: The seconds for each page. With `follow`, a timeout is only logged.

        Raises:
            PositionLost: Events after the position were deleted, or the topic was restored or created again.
            DecodeError: A selected event does not validate, and there is no `on_invalid`. Its page is not yielded.
            QuipuError: For example, `DENIED` or `UNKNOWN_TOPIC`.
        """
        selection = Selection(classes, on_invalid)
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

    async def run(
        self, *, concurrency: int = CONCURRENCY, grace: Duration = GRACE, only: set[str] | None = None
    ) -> None:
        """As `Bus.run`, with the coroutines on the caller's loop. A cancellation stops it gracefully.

        Unless the application handles SIGTERM, that signal stops all runs, which then raise `SystemExit(0)`.
        """
        worker = LocalWorker(self._registry, concurrency, grace, only, is_embedded=False)
        await run_worker(worker)
        if worker.is_terminated:
            raise SystemExit(0)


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
        self._registry = Registry()
        self.aio = AsyncBus(self._nodes, self._registry)
        self._queues: dict[str, Queue] = {}
        self._flows: dict[str, Flow[Any]] = {}
        _metrics.default_service = _metrics.default_service or self.name

    publish = blocking(AsyncBus.publish)
    publish_many = blocking(AsyncBus.publish_many)
    cancel = blocking(AsyncBus.cancel)
    read = blocking_iterator(AsyncBus.read)

    def store(self, name: str) -> Store:
        """Returns the store with this name, without a request. Its first append, publish or queue creates it."""
        name = attribute("name", name)
        self._registry.stores.add(name)
        return Store(self._nodes, name)

    def queue(
        self,
        name: str,
        *,
        start: Start | None = None,
        order: Order | None = None,
        lock: Duration | None = None,
        max_deliveries: int | Literal["unlimited"] | None = None,
        first_pause: Duration | None = None,
        longest_pause: Duration | None = None,
        types: set[str] | None = None,
        dead_letters: str | None = None,
        unknown_types: UnknownTypes | None = None,
    ) -> Queue:
        """Declares a queue, whose workers share its events. It sends no request.

        A worker creates the queue in each topic of its handlers, and also a missing topic. Omitted settings have
        the server's defaults. An existing queue keeps its settings, and the worker logs those that differ.

        Args:
            name: Each queue of a topic gets all its events.
            start: The first event of a new queue: `"earliest"`, `"latest"`, an offset or a time. The default is
                the earliest, but a worker fails if that is older than a day, or if the topic is an alias.
            order: With `"key"`, the events of one key are handled one at a time, in order.
            lock: The seconds until the events of a dead worker are delivered again. A handler may take longer.
            max_deliveries: The number of deliveries after which an event becomes a dead letter.
            first_pause: The seconds before the first retry.
            longest_pause: The seconds up to which later pauses grow.
            types: The only types that the queue delivers.
            dead_letters: The topic for dead letters.
            unknown_types: What happens to an event without a handler. By default it is skipped, with one warning
                per type. But an event that this service has published is retried if this program does not know its
                type, as in a rolling deployment. Otherwise it is rejected, unless another queue of the bus has a
                handler for that type, or the topic is a store of the bus. Any event is rejected if it has no type
                in an envelope, if `types` lists it, or if its publisher waits for this queue.

        Raises:
            TypeError: A setting has the wrong type.
            ValueError: A setting is invalid, or the bus already has a queue of this name.
        """
        if attribute("name", name) in self._queues:
            raise ValueError(f"the queue {name!r} is declared twice: declare it once, and import it elsewhere")

        settings = Settings(
            start=start,
            order=order,
            lock=lock,
            max_deliveries=max_deliveries,
            first_pause=first_pause,
            longest_pause=longest_pause,
            types=types,
            dead_letters=dead_letters,
            unknown_types=unknown_types,
        )
        self._queues[name] = Queue(name, settings, self._nodes, self._registry, self.aio.publish_many)
        return self._queues[name]

    @overload
    def flow[Input](
        self,
        name: str,
        input: type[Input],
        *,
        deadline: Duration | None = None,
        result: str | None = None,
        compensation: bool = True,
        title: str | None = None,
        description: str | None = None,
    ) -> Flow[Input]: ...

    @overload
    def flow(
        self,
        name: str,
        input: Any = Any,
        *,
        deadline: Duration | None = None,
        result: str | None = None,
        compensation: bool = True,
        title: str | None = None,
        description: str | None = None,
    ) -> Flow[Any]: ...

    def flow(
        self,
        name: str,
        input: Any = Any,
        *,
        deadline: Duration | None = None,
        result: str | None = None,
        compensation: bool = True,
        title: str | None = None,
        description: str | None = None,
    ) -> Flow[Any]:
        """Declares a saga. It sends no request.

        Args:
            name: 1 to 64 letters, digits, `-` and `_`.
            input: The type of its input, which Pydantic validates. The default is any JSON value.
            deadline: Cancels an instance this many seconds after its start, unless its pivot has succeeded.
            result: A CEL expression over `input` and `outputs`, such as `outputs.charge`. The default is the input.
            compensation: With False, nothing is undone.
            title: Text for people.
            description: Text for people.

        Raises:
            ValueError: The name or the deadline is invalid, or the bus already has a flow of this name.
        """
        if checked_name("flow", name) in self._flows:
            raise ValueError(f"the bus already has the flow {name!r}: declare it once, and import it elsewhere")

        fields = {
            "name": title,
            "description": description,
            "compensation": None if compensation else False,
            "result": result,
            "deadline": span("deadline", deadline, is_timer=True),
        }
        self._flows[name] = Flow(self._nodes, self._registry, Definition(name, fields), input)
        return self._flows[name]

    @property
    def flows(self) -> Mapping[str, Flow[Any]]:
        """The declared flows by name."""
        return self._flows

    def middleware[M: Callable[[Meta], Iterator[object]]](self, function: M) -> M:
        """Registers a generator that takes `Meta` and yields once, around each handler and each step of a saga.

        It runs in the handler's thread or task, and the first one registered is the outermost. The handler's
        exception is raised at `yield`. If the generator suppresses it, the event is acknowledged.

        Raises:
            TypeError: The function is not such a generator, or is asynchronous.
        """
        self._registry.add_middleware(function)
        return function

    def run(self, *, concurrency: int = CONCURRENCY, grace: Duration = GRACE, only: set[str] | None = None) -> None:
        """Runs the handlers in this process until SIGTERM or Ctrl-C. It waits out an outage.

        Handlers that hold the GIL, or that need a hard time limit, belong under `quipu-worker`.

        Args:
            concurrency: The number of handlers that run at a time, up to 1,000.
            grace: The seconds that running handlers get after a stop. Their events are then deferred.
            only: The names of the queues and flows to serve. The default is all.

        Raises:
            QuipuError: A retry cannot help, as for a deleted queue or a missing permission.
            ValueError: There is no handler, an argument is invalid, or a new queue needs `start`.
        """
        worker = LocalWorker(self._registry, concurrency, grace, only, is_embedded=False)
        with suppress(KeyboardInterrupt):
            asyncio.run(run_worker(worker))

    def running(
        self, *, concurrency: int = CONCURRENCY, grace: Duration = GRACE, only: set[str] | None = None
    ) -> Running:
        """Runs the handlers during a `with` or an `async with` block. The arguments are those of `run`.

        Under `async with`, coroutines run on the application's loop. Entering waits up to 5 s for the queues, and
        then continues in the background. No error of the cluster ends the block: it is logged, clears
        `is_healthy`, and that queue is retried. Leaving stops the handlers gracefully.

        Raises:
            ValueError: There is no handler, or an argument is invalid.
        """
        return Running(LocalWorker(self._registry, concurrency, grace, only, is_embedded=True))

    def lifespan(self, app: object = None) -> Running:
        """`running` for an ASGI application, as in `FastAPI(lifespan=bus.lifespan)`."""
        return self.running()

    @property
    def is_healthy(self) -> bool:
        """Whether handlers run in this process, all their queues respond, and no handler outlasts its timeout."""
        return are_healthy(self._registry)
