"""The names that the calls omit: of the service, its queue, and an event's topic."""

import os
import re
import sys
from enum import Enum
from functools import cache
from pathlib import Path

from quipu import Bus

LAUNCHERS = {"", "-", "-c", "__main__", "quipu-worker"}
COMMON_NAMES = {"", "app", "code", "consumer", "main", "manage", "run", "service", "src", "srv", "worker"}


def service() -> str:
    """`QUIPU_SERVICE`, or the folder and the name of the program's file."""
    file = Path(sys.argv[0]).resolve()
    return os.environ.get("QUIPU_SERVICE") or re.sub(r"[^A-Za-z0-9._-]", "_", f"{file.parent.name}.{file.stem}")


def queue_name() -> str:
    """Rejects a name that unrelated programs may have, because they would take each other's events."""
    name = service()
    is_ambiguous = Path(sys.argv[0]).stem in LAUNCHERS or COMMON_NAMES.issuperset(name.split("."))
    if is_ambiguous and not os.environ.get("QUIPU_SERVICE"):
        raise ValueError(f"other programs may also use the queue {name!r}: set QUIPU_SERVICE")
    return name


def topic_of(event_type: str) -> str:
    """The domain is the first word of `PatientCreated`, `patient.created` or `PATIENT_CREATED`."""
    word = re.match(r"[A-Z]?[a-z][a-z0-9]*|[A-Z][A-Z0-9]*(?![a-z])", event_type)
    pattern = os.environ.get("QUIPU_TOPIC") or "healthtech.{domain}.events"
    if word:
        return pattern.replace("{domain}", word[0].lower())
    if "{domain}" in pattern:
        raise ValueError(f"the event type {event_type!r} has no domain: start it with a word, or set QUIPU_TOPIC")
    return pattern


def text(value: object) -> str:
    """The text of a UUID, a number or an enum member."""
    if value is None or isinstance(value, bytes | type):
        raise TypeError(f"{value!r} cannot be a type or an id: pass a string")
    return str(value.value if isinstance(value, Enum) else value)


def optional_text(value: object) -> str | None:
    return None if value is None else text(value)


@cache
def shared_bus() -> Bus:
    return Bus(service())
