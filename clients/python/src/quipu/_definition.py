"""The definition of a workflow. The cluster checks it, and supplies the defaults."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal

from ._http import duration, in_seconds, present

Seconds = float | timedelta


@dataclass(kw_only=True)
class WorkflowStep:
    """A step has one of `action`, `sleep_seconds`, `signal` and `parallel`, or only `until`.

    Attributes:
        compensation_action: "none" states that the action needs no undo.
        timeout_seconds: Of each attempt of an action (default 60), or of the wait for a signal.
        attempts: The default is 5, and that of `compensation_attempts` is 20.
        pauses_seconds: The first and the longest pause between attempts.
        condition: CEL over `input` and `outputs`. The step is skipped if it is false.
        pivot: The point of no return: once this action may have happened, only an operator starts an undo.
        on_failure: The default is "undo", and after the pivot "pause".
        for_each: CEL that gives a list. The action runs for each item.
        until: CEL that gives the RFC 3339 time at which a sleep, or the wait for `signal`, ends.
        offset_seconds: Is added to `until`, and may be negative.
    """

    step_id: str
    name: str | None = None
    description: str | None = None
    action: str | None = None
    compensation_action: str | None = None
    timeout_seconds: Seconds | None = None
    attempts: int | None = None
    sleep_seconds: Seconds | None = None
    signal: str | None = None
    parallel: Sequence["WorkflowStep"] | None = None
    condition: str | None = None
    pivot: bool | None = None
    on_failure: Literal["undo", "pause", "continue"] | None = None
    for_each: str | None = None
    until: str | None = None
    offset_seconds: Seconds | None = None
    pauses_seconds: tuple[Seconds, Seconds] | None = None
    compensation_attempts: int | None = None
    compensation_timeout_seconds: Seconds | None = None
    compensation_pauses_seconds: tuple[Seconds, Seconds] | None = None


@dataclass(kw_only=True)
class WorkflowDefinition:
    """Steps that run in order. If one fails, all that may have had an effect are compensated in reverse order.

    Attributes:
        result: CEL that gives the result of an instance. The default is its input.
        deadline_seconds: An instance is cancelled after this time.
    """

    workflow_id: str
    name: str | None = None
    description: str | None = None
    steps: Sequence[WorkflowStep]
    enable_compensation: bool = True
    result: str | None = None
    deadline_seconds: Seconds | None = None


def document(workflow: WorkflowDefinition, time_scale: float) -> dict[str, Any]:
    """The definition with the names of its YAML form."""

    def span(seconds: Seconds | None, scale: float = time_scale) -> str | None:
        if seconds is None:
            return None
        return duration(max(in_seconds(seconds) * scale, min(in_seconds(seconds), 0.001)))

    def pauses(pair: tuple[Seconds, Seconds] | None) -> list[str] | None:
        return None if pair is None else [duration(it) for it in pair]

    def compensation(it: WorkflowStep) -> object:
        settings = present(
            attempts=it.compensation_attempts,
            timeout=span(it.compensation_timeout_seconds, 1),
            pauses=pauses(it.compensation_pauses_seconds),
        )
        return present(action=it.compensation_action, **settings) if settings else it.compensation_action

    def step(it: WorkflowStep) -> dict[str, Any]:
        return present(
            id=it.step_id,
            name=it.name,
            description=it.description,
            action=it.action,
            compensation=compensation(it),
            timeout=span(it.timeout_seconds, time_scale if it.signal else 1),
            attempts=it.attempts,
            sleep=span(it.sleep_seconds),
            signal=it.signal,
            parallel=it.parallel and list(map(step, it.parallel)),
            pivot=it.pivot,
            on_failure=it.on_failure,
            for_each=it.for_each,
            until=it.until,
            offset=duration(it.offset_seconds) if it.offset_seconds else None,
            pauses=pauses(it.pauses_seconds),
            **{"if": it.condition},
        )

    return present(
        flow=workflow.workflow_id,
        name=workflow.name,
        description=workflow.description,
        compensation=workflow.enable_compensation,
        result=workflow.result,
        deadline=span(workflow.deadline_seconds),
        steps=list(map(step, workflow.steps)),
    )
