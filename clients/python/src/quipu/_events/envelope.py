"""Turns values into records with whole envelopes. It runs on the caller's side, before the first attempt."""

from collections.abc import Generator, Iterable, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import KW_ONLY, dataclass
from datetime import date, datetime
from enum import Enum
from typing import Any
from uuid import UUID

from .. import _trace
from .._ticket import Ticket, new_ticket, ticket_headers
from .._time import Duration
from .event import BYTES, JSON, declared, has_structured_type, to_json
from .ids import handled, new_id

ATTRIBUTE_BYTES_MAX = 512
CORRELATION_BYTES_MAX = 256
CONTROL_CHARACTERS = bytes(range(32))
RESERVED_HEADERS = {
    "ce_authid",
    "ce_authtype",
    "ce_causationid",
    "ce_correlationid",
    "ce_eventversion",
    "ce_id",
    "ce_source",
    "ce_specversion",
    "ce_tenant",
    "ce_type",
}

type Name = str | int | UUID


@dataclass(frozen=True)
class Message:
    """A value with its own options, for the calls that take many events. `Bus.publish` describes the options."""

    value: object
    _: KW_ONLY
    topic: str | None = None
    type: str | None = None
    key: Name | None = None
    headers: Mapping[str, str] | None = None
    tenant: Name | None = None
    id: Name | None = None
    source: str | None = None
    user: Name | None = None
    correlation_id: Name | None = None
    after: Duration | None = None
    at: datetime | None = None


@dataclass(slots=True)
class Record:
    """What every attempt sends."""

    topic: str
    key: str | None
    value: bytes
    headers: dict[str, str]
    ticket: Ticket | None
    message: Message
    # If so, no earlier call can have stored the event.
    is_id_random: bool

    @property
    def id(self) -> str:
        return self.headers["ce_id"]

    @property
    def is_json(self) -> bool:
        return self.headers["content-type"] == JSON

    def document(self) -> dict[str, Any]:
        """The record as the HTTP API accepts it."""
        return {
            "key": None if self.key is None else text_content(self.key),
            "value": content(self.value),
            "headers": {name: text_content(value) for name, value in self.headers.items()},
        }


def content(data: bytes) -> str | dict[str, str]:
    # JSON needs six bytes for a control character, and hex two.
    controls = len(data) - len(data.translate(None, CONTROL_CHARACTERS))
    try:
        return data.decode() if 5 * controls <= len(data) else {"hex": data.hex()}
    except UnicodeDecodeError:
        return {"hex": data.hex()}


def text_content(text: str) -> str | dict[str, str]:
    return text if text.isascii() else content(text.encode(errors="surrogateescape"))


@contextmanager
def enveloped(messages: Iterable[Message], source: str) -> Generator[list[Record]]:
    """Checks and encodes the messages. If the block raises, a repetition gets the same derived ids."""
    with ExitStack() as ids:
        yield [new_record(it, source, ids) for it in messages]


def new_record(message: Message, source: str, ids: ExitStack) -> Record:
    topic, key, type_name = target(message)
    value, content_type = encode(message.value)
    details = (value, message.headers, message.tenant, message.user, message.after, message.at)
    event_id = ids.enter_context(new_id(as_name(message.id, "id"), topic, key, type_name, content=details))

    headers = envelope(message, event_id, type_name, source)
    headers["content-type"] = content_type
    headers |= _trace.headers()
    for name, text in (message.headers or {}).items():
        check_header(name, text, content_type)
        headers[name] = text

    ticket = None
    if message.after is not None or message.at is not None:
        ticket = new_ticket(topic, key, message.after, message.at)
        headers |= ticket_headers(ticket)

    is_id_random = message.id is None and handled.get() is None
    return Record(topic, key, value, headers, ticket, message, is_id_random)


def target(message: Message) -> tuple[str, str | None, str | None]:
    """The topic, the key and the type. The options of a message replace those of its class."""
    topic = as_name(message.topic, "topic")
    key = as_name(message.key, "key")
    type_name = as_name(message.type, "type")
    cls = type(message.value)

    if event_type := declared(cls):
        if topic is None:
            topic = event_type.topic
        if type_name is None:
            type_name = event_type.name
        if key is None and event_type.key:
            key = as_name(getattr(message.value, event_type.key), f"the key field {event_type.key}")

    if not topic:
        raise TypeError(f"this {cls.__name__} has no topic: pass `topic=`, or declare it with @quipu.event(topic=…)")
    return topic, key, type_name


def encode(value: Any) -> tuple[bytes, str]:
    if isinstance(value, type):
        raise TypeError(f"{value.__name__} is a class: publish an instance of it")
    if isinstance(value, Message):
        raise TypeError("a Message is not a value: pass it to `publish_many`")
    if issubclass(value.__class__, bytes | bytearray | memoryview):
        return bytes(value), BYTES
    return to_json(value), JSON


def envelope(message: Message, event_id: str, type_name: str | None, source: str) -> dict[str, str]:
    attributes: dict[str, object] = {"specversion": "1.0", "id": event_id, "source": source, "correlationid": event_id}
    if cause := handled.get():
        attributes["correlationid"] = cause.correlation_id or cause.id
        attributes["causationid"] = cause.id
        attributes["tenant"] = cause.tenant

    event_type = declared(type(message.value))
    if event_type and event_type.version > 1:
        attributes["eventversion"] = event_type.version
    if message.user is not None:
        attributes["authid"] = message.user
        attributes["authtype"] = "app_user"

    given = {
        "type": type_name,
        "source": message.source,
        "tenant": message.tenant,
        "correlationid": message.correlation_id,
    }
    attributes |= {name: it for name, it in given.items() if it is not None}
    return {f"ce_{name}": attribute(name, it) for name, it in attributes.items() if it is not None}


def attribute(name: str, value: object) -> str:
    text = as_name(value, name) or ""
    size = len(text.encode())
    limit = CORRELATION_BYTES_MAX if name == "correlationid" else ATTRIBUTE_BYTES_MAX
    if not 0 < size <= limit:
        raise ValueError(f"the attribute {name} has {size} bytes: use 1 to {limit}")
    return text


def as_name(value: object, what: str) -> str | None:
    """Accepts only the types whose text is the same in every process."""
    if value is None or type(value) is str:
        return value
    if isinstance(value, Enum):
        return as_name(value.value, what)
    if isinstance(value, str | int | UUID | date) and not isinstance(value, bool):
        return str(value)
    raise TypeError(f"{what} is a {type(value).__name__}: pass a string, an integer or a UUID")


def check_header(name: object, value: object, content_type: str) -> None:
    if not isinstance(name, str) or not isinstance(value, str):
        raise TypeError(f"the header {name!r} is a {type(value).__name__}: use strings as names and values")
    if name.lower() in RESERVED_HEADERS or name.lower().startswith("quipu-"):
        raise ValueError(f"the header {name!r} is reserved: use an option such as `id=` or `after=`, or another name")
    if name == "content-type" and (content_type != BYTES or has_structured_type({name: value})):
        raise ValueError("the header 'content-type' is reserved: it can only describe bytes that are not a CloudEvent")
