"""The definition of a workflow. The cluster checks it, and supplies the defaults."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal

from ._http import duration, in_seconds, present


@dataclass(kw_only=True)
class WorkflowStep:
    """A step has one of `action`, `sleep_seconds`, `signal` and `parallel`.

    Attributes:
        timeout_seconds: Of each attempt of an action (default 60), or of the wait for a signal.
        attempts: The default is 5.
        condition: CEL over `input` and `outputs`. The step is skipped if it is false.
    """

    step_id: str
    name: str | None = None
    description: str | None = None
    action: str | None = None
    compensation_action: str | None = None
    timeout_seconds: float | timedelta | None = None
    attempts: int | None = None
    sleep_seconds: float | timedelta | None = None
    signal: str | None = None
    parallel: Sequence["WorkflowStep"] | None = None
    condition: str | None = None


@dataclass(kw_only=True)
class WorkflowDefinition:
    """Steps that run in order. If one fails, the earlier ones are compensated in reverse order.

    Attributes:
        compensate_failed_step: By default, the failed step is compensated only if its effect is unknown.
        deadline_seconds: An instance is cancelled after this time.
    """

    workflow_id: str
    name: str | None = None
    description: str | None = None
    steps: Sequence[WorkflowStep]
    enable_compensation: bool = True
    compensate_failed_step: bool | Literal["unknown"] = "unknown"
    deadline_seconds: float | timedelta | None = None


def document(workflow: WorkflowDefinition, time_scale: float) -> dict[str, Any]:
    """The definition with the names of its YAML form."""

    def span(seconds: float | timedelta | None, scale: float = time_scale) -> str | None:
        if seconds is None:
            return None
        return duration(max(in_seconds(seconds) * scale, min(in_seconds(seconds), 0.001)))

    def step(it: WorkflowStep) -> dict[str, Any]:
        return present(
            id=it.step_id,
            name=it.name,
            description=it.description,
            action=it.action,
            compensation=it.compensation_action,
            timeout=span(it.timeout_seconds, time_scale if it.signal else 1),
            attempts=it.attempts,
            sleep=span(it.sleep_seconds),
            signal=it.signal,
            parallel=it.parallel and list(map(step, it.parallel)),
            **{"if": it.condition},
        )

    return present(
        flow=workflow.workflow_id,
        name=workflow.name,
        description=workflow.description,
        compensation=workflow.enable_compensation,
        compensate_failed_step=workflow.compensate_failed_step,
        deadline=span(workflow.deadline_seconds),
        steps=list(map(step, workflow.steps)),
    )
