"""The definition of a flow, as its decorators build it. The cluster checks it, and supplies the defaults."""

import re
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, cast

from .._time import Duration, in_seconds

type Fields = dict[str, Any]  # With the names of the YAML form. None means the default.

UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}


@dataclass(frozen=True)
class Span:
    """A duration in a definition."""

    seconds: float
    is_timer: bool = False  # Tests can shorten it.

    def text(self, time_scale: float) -> str:
        """Uses the largest exact unit, as the cluster does, so that definitions can be compared."""
        ms = max(round(self.seconds * 1000 * time_scale), 1) if self.is_timer else round(self.seconds * 1000)
        return next(f"{ms // size}{unit}" for unit, size in UNITS_MS.items() if ms % size == 0)


def span(name: str, value: Duration | None, *, is_timer: bool = False) -> Span | None:
    if value is None:
        return None
    seconds = in_seconds(value, name)
    if not 0.001 <= seconds <= timedelta(days=365).total_seconds():
        raise ValueError(f"{name} is {value!r}: use 1 ms to 365 days")
    return Span(seconds, is_timer)


def shift(offset: Duration | None) -> Span | None:
    """A duration that may be negative."""
    if not offset:
        return None
    return Span(offset.total_seconds() if isinstance(offset, timedelta) else float(offset))


def limits(attempts: int | None, timeout: Duration | None, pauses: tuple[Duration, Duration] | None) -> Fields:
    """The fields that an action and a compensation share."""
    return {
        "attempts": attempts,
        "timeout": span("timeout", timeout),
        "pauses": None if pauses is None else [span("a pause", it) for it in pauses],
    }


def checked_name(kind: str, name: object) -> str:
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", name):
        raise ValueError(f"the name of the {kind} is {name!r}: use 1 to 64 letters, digits, - and _")
    return name


@dataclass
class Definition:
    name: str
    fields: Fields
    steps: list[Fields] = field(default_factory=list[Fields])
    time_scale: float = 1
    is_being_applied: bool = False  # By a worker of this process.

    def add(self, step: Fields, parallel: str | None) -> None:
        """Appends a step. Consecutive steps with one `parallel` are the branches of a step with that id."""
        self._check_new(step["id"])
        if parallel is None:
            self.steps.append(step)
        elif self.steps and self.steps[-1]["id"] == parallel and "parallel" in self.steps[-1]:
            self.steps[-1]["parallel"].append(step)
        else:
            self._check_new(parallel)
            self.steps.append({"id": parallel, "parallel": [step]})

    def document(self) -> object:
        return self._as_json({"flow": self.name, **self.fields, "steps": self.steps})

    def equals(self, stored: Fields) -> bool:
        return self._as_json(stored) == self.document()

    def _check_new(self, step_id: str) -> None:
        ids = {it["id"] for step in self.steps for it in (step, *step.get("parallel", ()))}
        if checked_name("step", step_id) in ids:
            raise ValueError(
                f"flow {self.name} already has a step {step_id}: "
                "pass another `id`, and declare the branches of a parallel step consecutively"
            )

    def _as_json(self, value: object) -> object:
        if isinstance(value, Span):
            return value.text(self.time_scale)
        if isinstance(value, list):
            return [self._as_json(it) for it in cast(list[object], value)]
        if isinstance(value, dict):
            return {name: self._as_json(it) for name, it in cast(Fields, value).items() if it is not None}
        return value
