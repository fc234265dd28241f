"""Tickets, which cancel delayed events. docs/formats/tickets.md describes their form."""

import hashlib
import math
import secrets
import time
from datetime import datetime, timedelta

from ._http import in_seconds

MURMUR_SEED = 0x9747B28C
MURMUR_FACTOR = 0x5BD1E995


def new_ticket(
    topic: str, *, key: str | None = None, after: float | timedelta | None = None, at: datetime | None = None
) -> str:
    """Draws the ticket of an event that is not published yet, without contacting the cluster.

    `topic` and `key` must be those of the event. Pass the ticket to `publish`, or to `ticket_headers`.
    """
    if after is not None and at is None:
        due = time.time() + in_seconds(after)
    elif at is not None and after is None:
        if at.utcoffset() is None:
            raise ValueError("`at` has no time zone: use a time such as datetime.now(UTC)")
        due = at.timestamp()
    else:
        raise TypeError("pass either `after` or `at`")
    return ticket_text(topic, key, max(0, math.ceil(1000 * due)), secrets.token_bytes(16))


def ticket_headers(ticket: str) -> dict[str, str]:
    """The headers that delay a row of the outbox, so that this ticket cancels it. They do not contain its secret."""
    body = ticket.rpartition("~")[0]
    if ticket != with_checksum(body):
        raise ValueError("the ticket is damaged: pass the complete result of `new_ticket`")
    _, _, due_ms, secret = body.split("~")
    return {"quipu-due": due_ms, "quipu-ticket": hashlib.sha256(bytes.fromhex(secret)).hexdigest()}


def ticket_text(topic: str, key: str | None, due_ms: int, secret: bytes) -> str:
    place = key_hash(hashlib.sha256(secret).hexdigest() if key is None else key)
    return with_checksum(f"{topic}~{place}~{due_ms}~{secret.hex()}")


def with_checksum(body: str) -> str:
    return f"{body}~{key_hash(body):08x}"


def key_hash(key: str) -> int:
    """The hash by which producers choose a partition: Kafka's murmur2, without its highest bit."""

    def multiply(number: int) -> int:
        return (number * MURMUR_FACTOR) & 0xFFFFFFFF

    data = key.encode()
    state = MURMUR_SEED ^ len(data)
    for start in range(0, len(data), 4):
        word = int.from_bytes(data[start : start + 4], "little")
        if start + 4 <= len(data):
            word = multiply(word)
            state = multiply(state) ^ multiply(word ^ (word >> 24))
        else:
            state = multiply(state ^ word)
    state = multiply(state ^ (state >> 13))
    return (state ^ (state >> 15)) & 0x7FFFFFFF
