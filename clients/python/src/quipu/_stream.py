"""Reads a topic without a queue, from server-sent events."""

import json
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Literal

from ._event import Event
from ._http import RESPONSE_WAIT, QuipuError, log, nodes, route, start_point

# A node sends a comment after this many seconds of silence.
KEEP_ALIVE = 15


def stream(topic: str, offset: Literal["earliest", "latest"] | int | datetime = "earliest") -> Iterator[Event]:
    """Yields the events of a topic from `offset` in each partition, and then waits for new ones.

    It stores no position, and waits for a topic that does not exist yet. After a node fails, it
    continues at the next event. It raises `QuipuError` if events are deleted before it has read them.
    """
    parameters, pause = {"from": start_point(offset)}, 0.1
    while True:
        try:
            with nodes().open("GET", route(topic, "events"), KEEP_ALIVE + RESPONSE_WAIT, params=parameters) as response:
                kind, events = b"", []
                for line in lines(response.iter_bytes()):
                    field, _, value = line.partition(b": ")
                    if field == b"event" or not line:
                        kind = value
                    elif field == b"data" and kind in (b"problem", b"reset"):
                        raise QuipuError(json.loads(value))
                    elif field == b"data" and not kind:
                        events.append(Event(json.loads(value)))
                    elif field == b"id":
                        # A new connection repeats what follows the last id, so events wait for theirs.
                        yield from events
                        parameters, events, pause = {"after": value.decode()}, [], 0.1
                    elif not field and value:
                        # This node may be cut off from the others.
                        raise QuipuError({"status": 503, "detail": value.decode()})
        except QuipuError as error:
            if error.code == "UNKNOWN_TOPIC" and "from" in parameters:
                parameters["from"] = "start" if offset == "latest" else parameters["from"]
            elif not error.is_transient and (error.code != "CREDENTIAL_EXPIRED" or pause > 1):
                raise
            log.warning("cannot read %s, retrying: %s", topic, error)
        time.sleep(pause)
        pause = min(2 * pause, 2)


def lines(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """httpx would also split at the line separators of Unicode, which JSON strings can contain."""
    rest = b""
    for chunk in chunks:
        *complete, rest = (rest + chunk).split(b"\n")
        yield from complete
