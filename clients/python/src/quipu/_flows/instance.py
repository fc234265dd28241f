"""What the cluster reports about the instances of a flow."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any


class FlowState(StrEnum):
    """The state of an instance. `PAUSED` and `COMPENSATION_FAILED` wait for an operator."""

    PENDING = "PENDING"
    RUNNING = "RUNNING"
    STOPPING = "STOPPING"
    PAUSED = "PAUSED"
    COMPLETED = "COMPLETED"
    COMPENSATING = "COMPENSATING"
    COMPENSATED = "COMPENSATED"
    COMPENSATION_FAILED = "COMPENSATION_FAILED"
    FAILED = "FAILED"
    TERMINATED = "TERMINATED"
    REJECTED = "REJECTED"


@dataclass(frozen=True)
class StepStatus:
    """One step of an instance.

    Attributes:
        id: That of an item is `STEP[INDEX]`.
        state: `pending`, `running`, `succeeded`, `skipped`, `failed`, `cancelled`, `compensating`, `compensated`,
            `compensation_failed` or `compensation_skipped`.
        is_in_doubt: Whether it may have had an effect that is neither confirmed nor undone.
        attempts: The number of attempts that were scheduled.
        undo_attempts: The same for its compensation.
        output: The JSON result of its action, or the data of its signal.
        error: The last error of the step or its compensation, unless a later attempt has succeeded.
    """

    id: str
    state: str
    is_in_doubt: bool
    attempts: int
    undo_attempts: int
    output: Any
    error: str | None


@dataclass(frozen=True)
class Wait:
    """Something for which an instance waits.

    Attributes:
        step: The id of the step, unless this is a timer of the whole instance.
        reason: A code, such as `no_worker`, `locked`, `not_due`, `signal` or `operator`.
        message: The reason for people, and what to do.
    """

    step: str | None
    reason: str
    message: str


@dataclass(frozen=True)
class InstanceSummary:
    """An instance in a list.

    Attributes:
        id: `FLOW/KEY`, as the command line takes it.
        key: Names the instance in the calls of its flow.
        state: Its state.
        version: That of its definition, or 0 while it is `PENDING`.
        tenant: Its tenant.
        step: Its current or failed step.
        started_at: The time of its first event.
        updated_at: The time of its last event.
        is_overdue: Whether its next event is more than 5 minutes late.
    """

    id: str
    key: str
    state: FlowState
    version: int
    tenant: str | None
    step: str | None
    started_at: datetime
    updated_at: datetime
    is_overdue: bool


@dataclass(frozen=True)
class Instance:
    """The state and the history of an instance.

    Attributes:
        id: `FLOW/KEY`, as the command line takes it.
        key: Names the instance in the calls of its flow.
        state: Its state.
        version: That of its definition, or 0 while it is `PENDING`.
        tenant: Its tenant.
        correlation_id: That of its events, and of the events that its steps publish.
        started_at: The time of its first event.
        updated_at: The time of its last event.
        input: Its JSON input.
        result: The JSON value of the flow's `result`, once it has ended. An undone instance can have one too.
        error: Why it has stopped or paused.
        failed_step: The step whose compensation has failed, or else the step that failed.
        is_past_pivot: Whether a cancel is too late.
        is_overdue: Whether its next event is more than 5 minutes late.
        verbs: The verbs that it accepts now.
        steps: Its steps in their order, each followed by its started items.
        waits: What it waits for.
        history: Its events, as in `quipu flow get -o json`. Each has a `type`, a `revision` and an `author`.
    """

    id: str
    key: str
    state: FlowState
    version: int
    tenant: str | None
    correlation_id: str
    started_at: datetime
    updated_at: datetime
    input: Any
    result: Any
    error: str | None
    failed_step: str | None
    is_past_pivot: bool
    is_overdue: bool
    verbs: list[str]
    steps: list[StepStatus]
    waits: list[Wait]
    history: list[dict[str, Any]]


@dataclass
class BulkResult:
    """The result of a verb for many instances. It may lack the instances of a response that was lost.

    Attributes:
        sent: The new state by key, or None if a worker will answer the request.
        failed: The error by key.
        skipped: The number of instances that no longer matched.
    """

    sent: dict[str, FlowState | None]
    failed: dict[str, str]
    skipped: int
