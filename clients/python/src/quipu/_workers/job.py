"""What the two halves of a worker exchange.

The lock holder (`worker`) gets locks from each `Source`, gives their jobs to a `Runner`, and reports the
outcomes. Jobs and outcomes are plain data, so a runner may be in another process.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal, Protocol

ERROR_LENGTH_MAX = 2000
# A handler that always defers must not keep its worker and the cluster busy.
PAUSE_MIN = 0.01
PAUSE_MAX = 365 * 24 * 3600

type Kind = Literal[
    "done",
    "failed",  # It uses a delivery or an attempt.
    "rejected",
    "deferred",  # The handler has asked for it, has not started, or could not read the archive.
    "suspended",  # A circuit breaker is open. The handler may have had an effect before it met the breaker.
    "interrupted",  # The handler has started, and was ended through no fault of its own.
    "abandoned",  # Nothing is reported, so the lock expires.
]


@dataclass(slots=True, eq=False)
class Job:
    """One call of a handler."""

    handler: str  # Its key in `Registry.handlers`.
    name: str  # Identifies the record or the task, also in the log.
    data: dict[str, Any]  # The record or the task, as the HTTP API returns it.
    timeout: float


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a job has ended."""

    kind: Kind
    error: str = ""
    error_type: str = ""
    pause: float | None = None  # The seconds before the next delivery.
    metadata: Mapping[str, str] | None = None  # For a dead letter.
    output: str | None = None  # The JSON result of a saga's step.
    is_final: bool = False  # A failed step must not be attempted again.


DONE = Outcome("done")


def failure(error: BaseException, kind: Kind = "failed") -> Outcome:
    """An outcome with the type and the message of `error`."""
    try:
        message = str(error)
    except Exception:  # noqa: BLE001
        message = "the exception cannot be converted to text"
    return Outcome(kind, message[:ERROR_LENGTH_MAX].encode(errors="replace").decode(), type(error).__name__)


@dataclass(slots=True, eq=False)
class Lock:
    """A locked record or task."""

    job: Job
    receipt: str
    seconds: float
    is_alone: bool = False  # It may have crashed earlier workers.
    is_repeated: bool = False
    is_last: bool = False  # If the lock expires, the record becomes a dead letter.
    outcome: Outcome | None = None  # If the source sets it, the job does not run.
    run_seconds: float | None = None  # The worker sets it when the handler has ended.


class Source(ABC):
    """A queue of one topic, or the tasks of a flow. `str()` names it in the log.

    Its methods run on the private loop, and raise `QuipuError`. The worker repeats `declare`, `wait` and
    `receive` after a transient error. Any other error of theirs stops the worker.
    """

    ahead_max = 0  # The number of jobs that may be locked before they have a slot.

    @abstractmethod
    async def declare(self) -> None:
        """Creates what is missing."""

    @abstractmethod
    async def wait(self, seconds: float) -> bool:
        """Returns whether a job became ready in that time. It locks nothing."""

    @abstractmethod
    async def receive(self, count: int, seconds: float) -> list[Lock]:
        """Locks up to `count` jobs, and waits up to `seconds` for the first."""

    @abstractmethod
    async def renew(self, lock: Lock) -> None:
        """Starts the lock time again. An error that is not transient means that the lock is lost."""

    @abstractmethod
    async def settle(self, lock: Lock, outcome: Outcome) -> None:
        """Reports an outcome, with retries. `done` follows `interrupted` if a thread succeeds after a stop."""

    async def tend(self) -> None:
        """Called every second while a job is ready, but no slot is free."""


class Runner(Protocol):
    """Runs jobs. Its methods are called on the private loop, and must not block."""

    @property
    def free(self) -> int:
        """The number of jobs that can start now. If it rises without an outcome, call `Worker.wake`."""
        ...

    @property
    def end_timeout(self) -> float:
        """The seconds after `end` within which a job that can be ended has its outcome."""
        ...

    def start(self, job: Job) -> asyncio.Future[Outcome]:
        """Starts a job. The future never fails, and resolves only when the handler has really ended."""
        ...

    def end(self, job: Job) -> None:
        """Ends a job if that is possible. Its outcome is then `interrupted`."""
        ...

    def kill(self, job: Job) -> None:
        """Follows `end` if the job gets no time for its cleanup, because another worker may have it."""
        ...
