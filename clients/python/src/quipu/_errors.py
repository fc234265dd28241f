"""The errors of requests, and the exceptions with which a handler chooses a verdict."""

import logging
from collections.abc import Mapping
from typing import Any, Literal

from ._ticket import Ticket
from ._time import Duration, in_seconds

log = logging.getLogger("quipu")

type Effect = Literal["none", "unknown"]


class QuipuError(Exception):
    """A request failed, or did not succeed before its timeout.

    Attributes:
        code: The name of the error code, such as `DENIED`, or `UNREACHABLE` if no node responded.
        status: The HTTP status.
        effect: `none`, or `unknown` if any attempt may have taken effect.
        is_transient: Whether the same request may succeed later.
        problem: The node's problem document.
        ticket: If publishing a delayed event failed: the ticket that cancels it, in case it is stored.
    """

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem)
        self.problem = problem
        self.code: str = problem.get("title", "UNREACHABLE")
        self.status: int = problem["status"]
        self.effect: Effect = problem.get("effect", "unknown")
        self.is_transient: bool = self.status in (408, 429, 502, 503, 504)
        self.ticket: Ticket | None = None

    def __str__(self) -> str:
        return f"{self.code}: {self.problem['detail']}"


def unreachable(detail: str, *, is_sent: bool) -> QuipuError:
    return QuipuError({"status": 503, "detail": detail, "effect": "unknown" if is_sent else "none"})


class DecodeError(ValueError):
    """An event does not fit the requested type, or its envelope or schema cannot be read."""


class Reject(Exception):
    """Raise it to fail without a retry. A handler's event becomes a dead letter, and a saga's step fails.

    In a saga, it also states that this attempt had no effect, and needs no compensation.

    Args:
        reason: Without it, `raise Reject() from error` records the type and the text of that error.
        metadata: Further headers of the dead letter: up to 32 texts in 4 KiB.
    """

    def __init__(self, reason: str = "", *, metadata: Mapping[str, object] | None = None) -> None:
        super().__init__(reason)
        self.metadata = {str(name): str(value) for name, value in (metadata or {}).items()}


class Retry(Exception):
    """Raise it to fail, and to get the event again after `pause` seconds. This uses a delivery."""

    def __init__(self, reason: str = "", *, pause: Duration | None = None) -> None:
        super().__init__(reason)
        self.pause = None if pause is None else in_seconds(pause, "pause")


class Defer(Exception):
    """Raise it to get the event again after `pause` seconds. This uses no delivery."""

    def __init__(self, pause: Duration = 1.0) -> None:
        super().__init__(pause)
        self.pause = in_seconds(pause, "pause")
