"""Tickets, which cancel delayed events. docs/formats/tickets.md describes their form."""

import hashlib
import math
import secrets
import time
from datetime import datetime
from typing import NewType

from ._time import Duration, in_seconds, zoned

Ticket = NewType("Ticket", str)
"""The text that cancels a delayed event. It is a secret, and can be stored like any string."""

MURMUR_SEED = 0x9747B28C
MURMUR_FACTOR = 0x5BD1E995


def new_ticket(topic: str, key: str | None, after: Duration | None, at: datetime | None) -> Ticket:
    if after is not None and at is not None:
        raise TypeError("pass either `after` or `at`")
    due = time.time() + in_seconds(after, "after") if at is None else zoned(at, "at").timestamp()
    if math.isinf(due):
        raise ValueError("after is infinite: pass seconds or a timedelta")
    return Ticket(ticket_text(topic, key, max(0, math.ceil(1000 * due)), secrets.token_bytes(16)))


def check_ticket(ticket: object) -> None:
    if not isinstance(ticket, str):
        raise TypeError(f"the ticket is a {type(ticket).__name__}: pass the `ticket` of a published event")
    if ticket != with_checksum(ticket.rpartition("~")[0]):
        raise ValueError("the ticket is damaged: pass the complete `ticket` of a published event")


def ticket_headers(ticket: str) -> dict[str, str]:
    """The headers that delay a record, so that this ticket cancels it. They do not contain its secret."""
    _, due_ms, secret, _ = ticket.rsplit("~", 3)
    return {"quipu-due": due_ms, "quipu-ticket": hashlib.sha256(bytes.fromhex(secret)).hexdigest()}


def ticket_text(topic: str, key: str | None, due_ms: int, secret: bytes) -> str:
    place = key_hash(hashlib.sha256(secret).hexdigest() if key is None else key)
    return with_checksum(f"{topic}~{place}~{due_ms}~{secret.hex()}")


def with_topic(ticket: Ticket, topic: str) -> Ticket:
    _, place, due_ms, secret, _ = ticket.rsplit("~", 4)
    return Ticket(with_checksum(f"{topic}~{place}~{due_ms}~{secret}"))


def with_checksum(body: str) -> str:
    return f"{body}~{key_hash(body):08x}"


def key_hash(key: str) -> int:
    """The hash by which producers choose a partition: Kafka's murmur2, without its highest bit."""

    def multiply(number: int) -> int:
        return (number * MURMUR_FACTOR) & 0xFFFFFFFF

    data = key.encode(errors="surrogateescape")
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
