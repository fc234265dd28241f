"""Durations, times and deadlines."""

import math
import time
from datetime import UTC, datetime, timedelta

type Duration = float | timedelta

# The default `timeout` of every call, in seconds.
TIMEOUT = 30.0


class Deadline:
    """The end of one call, including all its attempts and pauses."""

    def __init__(self, timeout: Duration) -> None:
        self.end = time.monotonic() + in_seconds(timeout, "timeout")

    @property
    def left(self) -> float:
        return max(0.0, self.end - time.monotonic())


def in_seconds(span: object, name: str = "a duration") -> float:
    seconds = span.total_seconds() if isinstance(span, timedelta) else span
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{name} is {span!r}: pass seconds or a timedelta")
    if seconds < 0 or math.isnan(seconds):
        raise ValueError(f"{name} is {span!r}: pass 0 seconds or more")
    return float(seconds)


def duration(span: Duration) -> str:
    """A duration as the HTTP API accepts it."""
    return f"{round(1000 * in_seconds(span))}ms"


def zoned(at: object, name: str) -> datetime:
    if not isinstance(at, datetime):
        raise TypeError(f"{name} is {at!r}: pass a datetime")
    if at.utcoffset() is None:
        raise ValueError(f"{name} has no time zone: use a time such as datetime.now(UTC)")
    return at


def start_point(start: str | int | datetime) -> str:
    """The value of the parameter `from`."""
    match start:
        case "earliest":
            return "start"
        case "latest":
            return "end"
        case int() if not isinstance(start, bool):
            return str(start)
        case datetime():
            return "@" + zoned(start, "start").astimezone(UTC).isoformat()
        case _:
            raise ValueError(f'start is {start!r}: use "earliest", "latest", an offset or a datetime')
