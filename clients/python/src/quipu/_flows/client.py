"""The requests to one flow that its calls, its selections and its worker share."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote
from uuid import UUID

from .. import _trace
from .._calls.nodes import Nodes, present, route
from .._errors import log
from .._events.event import to_json
from .._events.ids import handled
from .._time import Deadline
from .task import Signal, decode


@dataclass(frozen=True)
class FlowClient:
    nodes: Nodes
    name: str

    def path(self, *names: str) -> str:
        return route(self.name, *names, root="flows")

    async def get(self, deadline: Deadline, *names: str, params: Mapping[str, Any] | None = None) -> Any:
        return await self.nodes.request("GET", self.path(*names), deadline, params=params)

    async def post(
        self,
        deadline: Deadline,
        *names: str,
        body: Mapping[str, object],
        request_id: str | None = None,
        params: Mapping[str, Any] | None = None,
    ) -> Any:
        """Sends a start or a verb, in the trace of the caller."""
        headers = {"idempotency-key": None if request_id is None else as_text("id", request_id)}
        if cause := handled.get():
            headers |= {"ce-correlationid": cause.correlation_id, "ce-causationid": cause.id}
        encoded = _trace.headers() | {
            name: quote(it, errors="replace") for name, it in headers.items() if it is not None
        }
        return await self.nodes.request("POST", self.path(*names), deadline, params=params, json=body, headers=encoded)

    async def apply(self, definition: object, deadline: Deadline, *, if_missing: bool = False) -> int:
        content = definition.encode() if isinstance(definition, str) else to_json(definition)
        params = present(if_missing=if_missing or None)
        applied = await self.nodes.request("PUT", self.path(), deadline, params=params, content=content)
        for warning in applied["warnings"]:
            log.warning("flow %s: %s", self.name, warning)
        return int(applied["version"])


def encode(what: str, value: object, annotation: Any = Any) -> object:
    """Converts a value to parsed JSON, and checks that a worker will be able to decode it."""
    encoded = json.loads(to_json(value))
    decode(what, encoded, annotation)
    return encoded


def signal_arguments(signal: Signal[Any] | str, data: object) -> dict[str, Any]:
    if isinstance(signal, str):
        return {"name": signal, "data": encode("the data", data)}
    return {"name": signal.name, "data": encode(f"the data of signal {signal.name}", data, signal.data_type)}


def as_text(name: str, value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | UUID):
        raise TypeError(f"the {name} is {value!r}: pass a str, an int or a UUID")
    if value == "":
        raise ValueError(f"the {name} is empty: give it a value")
    return str(value)
