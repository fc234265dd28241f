"""Declares the types of events, and reads stored records. docs/formats/envelope.md has the rules."""

import base64
import dataclasses
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, cast

import pydantic_core
from pydantic import BaseModel, TypeAdapter, ValidationError

from .._errors import DecodeError

JSON = "application/json"
BYTES = "application/octet-stream"
LISTED_ERRORS_MAX = 100

encoder = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))
adapters: dict[Any, TypeAdapter[Any]] = {}
# The names of the types that this program declares or handles.
known_types: set[str] = set()


@dataclass(frozen=True)
class EventType:
    name: str
    topic: str | None
    key: str | None
    version: int


def event[T](
    *, topic: str | None = None, key: str | None = None, name: str | None = None, version: int = 1
) -> Callable[[type[T]], type[T]]:
    """Declares a Pydantic model or a dataclass as a type of event. A subclass needs its own declaration.

    Args:
        topic: Where it is published. A type that is only appended to stores needs none.
        key: The field whose text is the key. A queue with `order="key"` keeps the order of each key.
        name: The name of the type in the envelope. The default is the name of the class.
        version: Increase it if older programs must not read the new form. The class also reads earlier versions.

    Raises:
        TypeError: The class is neither a model nor a dataclass.
        ValueError: It lacks the field `key`, a name is empty, or the version is not from 1 to 4294967295.
    """
    if "" in (topic, name):
        raise ValueError("the topic or the name of an event is empty: omit it, or pass a name")
    if not 0 < version < 2**32:
        raise ValueError(f"version is {version}: use 1 to {2**32 - 1}")

    def declare(cls: type[T]) -> type[T]:
        fields = field_names(cls)
        if key is not None and key not in fields:
            raise ValueError(f"{cls.__name__} has no field {key!r} for its key: use one of {fields}")
        setattr(cls, "__quipu_event__", EventType(name or cls.__name__, topic, key, version))  # noqa: B010
        known_types.add(name or cls.__name__)
        return cls

    return declare


def field_names(cls: type[Any]) -> list[str]:
    if issubclass(cls, BaseModel):
        return [*cls.model_fields, *cls.model_computed_fields]
    if dataclasses.is_dataclass(cls):
        return [it.name for it in dataclasses.fields(cls)]
    raise TypeError(f"{cls.__name__} is not a Pydantic model or a dataclass: put @quipu.event above @dataclass")


def declared(cls: object) -> EventType | None:
    return vars(cls).get("__quipu_event__") if isinstance(cls, type) else None


def adapter(annotation: Any) -> TypeAdapter[Any]:
    if annotation not in adapters:
        adapters[annotation] = TypeAdapter(annotation)
    return adapters[annotation]


def to_json(value: object) -> bytes:
    """Raises `TypeError` for a value without a JSON form, and `ValueError` for NaN and invalid Unicode."""
    cls = type(value)
    try:
        if isinstance(value, BaseModel) or dataclasses.is_dataclass(value):
            plain = adapter(cls).dump_python(value, mode="json", by_alias=True, round_trip=True, warnings="error")
        else:
            plain = pydantic_core.to_jsonable_python(value, by_alias=True, round_trip=True)
    except pydantic_core.PydanticSerializationError as error:
        raise TypeError(f"cannot encode this {cls.__name__} as JSON: {error}") from None

    data = encoder.encode(plain).encode()
    if b"null" in data and declared(cls) and dataclasses.is_dataclass(cls):
        check_nulls(cls, data)
    return data


def check_nulls(cls: type[Any], data: bytes) -> None:
    """Pydantic encodes `None` in any field, such as the key of an unsaved row, but no handler could decode it."""
    try:
        adapter(cls).validate_json(data)
    except ValidationError as error:
        for problem in error.errors():
            if problem["input"] is None:
                path = ".".join(map(str, problem["loc"]))
                raise TypeError(f"{cls.__name__}.{path} is None: pass a value, or add `| None` to its type") from None


@dataclass(frozen=True, kw_only=True)
class Meta:
    """What is known about a stored event, besides its value.

    Attributes:
        id: The same in each delivery, and in the copies that a retried publish has stored.
        type: The name of the event's type, if it has one.
        version: The version of that type.
        topic: The topic or the store.
        partition: The partition, from 0.
        offset: The position in the partition.
        key: The key. In a store, it names the stream.
        tenant: The tenant that the publisher has stated.
        source: The name of the publishing service.
        user: The user that the publisher has stated. Nothing verifies it.
        time: When the event was published, with a time zone.
        correlation_id: The same in all events that follow from one first event.
        causation_id: The id of the event whose handler has published this one.
        headers: All headers. Here and in `key`, `text.encode(errors="surrogateescape")` restores any bytes.
        deliveries: How often the queue has delivered the event, from 1.
        revision: In a store, the position in the stream, from 1.
        author: In a store, the login that has stored the event.
    """

    id: str
    type: str | None = None
    version: int = 1
    topic: str
    partition: int = 0
    offset: int = 0
    key: str | None = None
    tenant: str | None = None
    source: str | None = None
    user: str | None = None
    time: datetime = field(default_factory=lambda: datetime.now(UTC))
    correlation_id: str | None = None
    causation_id: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict[str, str])
    deliveries: int = 1
    revision: int | None = None
    author: str | None = None


def read_meta(record: Mapping[str, Any]) -> Meta:
    """Reads a record of a request with `exact=true`. No publisher can make it fail."""
    headers = {name: as_text(value) for name, value in record["headers"]}
    envelope = record.get("envelope", {})
    fields = tagged_fields(record, headers)
    inline = fields if is_structured(fields, headers) else {}

    def attribute(name: str, header: str) -> str | None:
        value = envelope.get(name) or headers.get(f"ce_{header}") or inline.get(header)
        return value if isinstance(value, str) else None

    position = f"{record['topic']}/{record['partition']}@{record['offset']}"
    is_deletion = record["value"] is None and "quipu-deleted" in headers
    return Meta(
        id=attribute("id", "id") or headers.get("quipu-redrive-origin") or position,
        type="StreamDeleted" if is_deletion else attribute("type", "type") or fields.get("type"),
        version=envelope.get("version", 1),
        topic=record["topic"],
        partition=record["partition"],
        offset=record["offset"],
        key=None if record["key"] is None else as_text(record["key"]),
        tenant=attribute("tenant", "tenant"),
        source=attribute("source", "source"),
        user=attribute("user", "authid"),
        time=as_time(envelope.get("time")) or as_time(record["timestamp"]) or datetime.fromtimestamp(0, UTC),
        correlation_id=attribute("correlation_id", "correlationid"),
        causation_id=attribute("causation_id", "causationid"),
        headers=headers,
        deliveries=record.get("deliveries", 1),
        revision=record.get("revision"),
        author=record.get("author"),
    )


def read_value(record: Mapping[str, Any], annotation: Any) -> Any:
    """The value as `bytes`, or as any type that Pydantic validates. `Any` gives JSON, or else text, or else bytes."""
    headers = dict(record["headers"])
    content_type = headers.get("content-type")
    is_untyped = annotation is Any or annotation is object
    # Bytes can start like the prefix of a schema, so what the node has decoded does not count.
    if annotation is bytes or (is_untyped and content_type == BYTES):
        return as_bytes(record["value"])

    event_type = declared(annotation)
    try:
        if event_type:
            check_envelope(record.get("envelope", {}), event_type)
        data = read_data(record, headers, is_declared=event_type is not None)
        if is_untyped:
            return guess(data)
        if annotation is str and content_type != JSON:
            return data.decode()
        return adapter(annotation).validate_json(data)
    except ValueError as error:
        position = f"{record['topic']}/{record['partition']}@{record['offset']}"
        raise DecodeError(f"cannot decode {position}: {explain(error)}") from error


def explain(error: ValueError) -> str:
    """One event can have millions of invalid fields, and the text of each is far longer than the field."""
    if isinstance(error, ValidationError) and error.error_count() > LISTED_ERRORS_MAX:
        return f"{error.error_count()} validation errors for {error.title}"
    return str(error)


def check_envelope(envelope: Mapping[str, Any], event_type: EventType) -> None:
    if "error" in envelope:
        raise ValueError(envelope["error"])
    if (version := envelope.get("version", 1)) > event_type.version:
        raise ValueError(f"it has version {version} of {event_type.name}, and this program {event_type.version}")


def read_data(record: Mapping[str, Any], headers: Mapping[str, Any], *, is_declared: bool) -> bytes:
    """The value without the encoding of its schema, and without an envelope inside it."""
    if "decoded" in record:
        return json.dumps(record["decoded"]).encode()
    if "schema_error" in record:
        raise ValueError(record["schema_error"])
    if record["value"] is None:
        return b"null"

    fields = tagged_fields(record, headers)
    if is_structured(fields, headers):
        if "data_base64" in fields:
            return base64.b64decode(str(fields["data_base64"]))
        return json.dumps(fields.get("data")).encode()
    if is_declared and "data" in fields:
        return json.dumps(fields["data"]).encode()
    return as_bytes(record["value"])


def tagged_fields(record: Mapping[str, Any], headers: Mapping[str, Any]) -> dict[str, Any]:
    """The fields of a value that names its own type, or else none."""
    if "ce_type" in headers and not has_structured_type(headers):
        return {}
    value = record["decoded"] if "decoded" in record else guess(as_bytes(record["value"]))
    fields = cast(dict[str, Any], value) if isinstance(value, dict) else {}
    return fields if isinstance(fields.get("type"), str) else {}


def is_structured(fields: Mapping[str, Any], headers: Mapping[str, Any]) -> bool:
    """Whether the value is a whole CloudEvent. Behind an envelope in headers, `specversion` is an ordinary field."""
    return "specversion" in fields and "id" in fields and ("ce_id" not in headers or has_structured_type(headers))


def has_structured_type(headers: Mapping[str, Any]) -> bool:
    return str(headers.get("content-type")).lower().startswith("application/cloudevents")


def guess(data: bytes) -> Any:
    try:
        return pydantic_core.from_json(data, allow_inf_nan=False)
    except ValueError:
        pass
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def as_bytes(content: str | dict[str, str] | None) -> bytes:
    return bytes.fromhex(content["hex"]) if isinstance(content, dict) else (content or "").encode()


def as_text(content: str | dict[str, str] | None) -> str:
    return content if isinstance(content, str) else as_bytes(content).decode(errors="surrogateescape")


def as_time(text: Any) -> datetime | None:
    try:
        return datetime.fromisoformat(text)
    except TypeError, ValueError:
        # A publisher can state a year that `datetime` lacks.
        return None
