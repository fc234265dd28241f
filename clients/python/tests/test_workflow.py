import asyncio
import threading
from contextlib import contextmanager
from datetime import timedelta

import pytest
from node import WAIT, until
from quipu import Defer, QuipuError, Reject, WorkflowDefinition, WorkflowEngine, publish
from quipu import WorkflowStep as Step


class Saga(WorkflowEngine):
    """An engine for one workflow, with blocking calls."""

    def __init__(self, name, steps, *actions, **options):
        super().__init__()
        self.name = name
        self.register_workflow(WorkflowDefinition(workflow_id=name, steps=steps, **options))
        for action in actions:
            self.register_action(action.__name__, action)

    def start(self, key=None, **context):
        return asyncio.run(self.start_workflow(self.name, "north", context, key=key))

    def end(self, instance):
        return asyncio.run(self.wait_for_workflow(instance, WAIT))

    @contextmanager
    def running(self, **options):
        thread = threading.Thread(target=asyncio.run, args=[self.run(**options)])
        thread.start()
        try:
            yield
        finally:
            until("the worker", lambda: self._worker).stop()
            thread.join()


def test_data_passes_through_every_kind_of_step(cluster, topic, lose_response):
    calls, errors = [], [OSError("down"), Defer(0)]

    def flaky(context, data):
        calls.append((context.attempt, context["effect_key"]))
        if errors:
            raise errors.pop()
        return {"bed": 7}

    async def count(context, data):
        return 2

    def last(context, data):
        publish(topic, data, tenant_id=context.tenant_id)

    steps = [
        Step(step_id="both", parallel=[Step(step_id="a", action="flaky"), Step(step_id="b", action="count")]),
        Step(step_id="never", action="last", condition="outputs.a.bed != 7"),
        Step(step_id="nap", sleep_seconds=0.1),
        Step(step_id="ok", signal="approved", timeout_seconds=timedelta(days=3)),
        Step(step_id="last", action="last"),
    ]
    saga = Saga("kinds", steps, flaky, count, last)
    lose_response()
    instance = saga.start(ward=3)
    lose_response()
    asyncio.run(saga.signal_workflow(instance, "approved", {"by": "Ada", "ward": 4, "bed": 8}))
    with saga.running():
        assert saga.end(instance) == "COMPLETED"
    assert calls == [(it, calls[0][1]) for it in (1, 1, 2)]
    (event,), found = cluster.events(topic), saga.get_instance(instance)
    assert (event["key"], event["value"]) == ("north", {"ward": 3, "bed": 7, "b": 2, "by": "Ada"})
    assert dict(event["headers"])["ce_correlationid"] == found["correlation_id"]
    assert [it["type"] for it in found["history"]].count("SignalReceived") == 1
    assert [it["id"] for it in saga.list_instances("kinds", state="COMPLETED")] == [instance]


@pytest.mark.parametrize("kind", ["thread", "coroutine"])
def test_an_action_that_succeeds_after_its_timeout_is_compensated_again(cluster, kind):
    release, undone = threading.Event(), []

    def slow():
        release.wait(WAIT)
        return {"bed": 7}

    async def blocking():
        return slow()

    def hold(context, data):
        return slow() if kind == "thread" else blocking()

    def undo(context, output):
        undone.append(output)

    step = Step(step_id="a", action="hold", compensation_action="undo", timeout_seconds=1, attempts=1)
    saga = Saga(f"late-{kind}", [step], hold, undo)
    with saga.running():
        assert saga.end(saga.start()) == "COMPENSATED"
        release.set()
        until("the second compensation", lambda: undone == [{}, {"bed": 7}])


def test_an_output_that_cannot_be_stored_is_compensated(cluster):
    outputs, undone = [object(), "x" * (100 << 10), "x" * (5 << 20), "\ud800", 2**64], set()

    def hold(context, data):
        return outputs[context["n"]]

    def undo(context, output):
        undone.add(context["n"])

    saga = Saga("outputs", [Step(step_id="a", action="hold", compensation_action="undo", attempts=1)], hold, undo)
    with saga.running():
        for n in range(len(outputs)):
            assert saga.end(instance := saga.start(n=n)) == "COMPENSATED"
            assert n in undone and "output" in saga.get_instance(instance)["error"]


def test_an_operator_steers_an_instance_whose_definition_was_replaced(cluster, monkeypatch):
    undone = []

    def hold(context, data):
        return {"key": context["effect_key"]}

    def undo(context, output):
        undone.append(output == {"key": context["step_effect_key"]})
        raise Reject("stuck")

    wait = Step(step_id="ok", signal="approved", timeout_seconds=3600)
    old = Saga("verbs", [Step(step_id="a", action="hold", compensation_action="undo"), wait])
    first = old.start("a/1")
    pytest.raises(QuipuError, old.start, "a/1", other=1).match("INSTANCE_EXISTS")
    pytest.raises(QuipuError, old.start, n=2**64).match("exceeds 64 bits")
    pytest.raises(TimeoutError, asyncio.run, old.wait_for_workflow(first, 3)).match("no worker polls for hold")
    with monkeypatch.context() as patch:
        patch.setenv("QUIPU_TOKEN", cluster.token("starter", "publish:flow.verbs.events", "subscribe:flow.verbs.*"))
        assert "seeing why needs" in old.get_instance(first)["waits"][0]["message"]
    saga = Saga("verbs", [wait], hold, undo)
    assert asyncio.run(saga.terminate_workflow(saga.start(), "test")) == "TERMINATED"
    with saga.running():
        until("the first step", lambda: saga.get_instance(first)["steps"][0]["state"] == "succeeded")
        pytest.raises(QuipuError, asyncio.run, saga.retry_compensation(first)).match("WRONG_FLOW_STATE")
        for verb in (saga.cancel_workflow, saga.retry_compensation):
            assert (asyncio.run(verb(first)), saga.end(first)) == ("COMPENSATING", "COMPENSATION_FAILED")
        assert (asyncio.run(saga.skip_compensation(first)), undone) == ("COMPENSATED", [True, True])
    saga.register_action("hodl", hold)
    pytest.raises(ValueError, asyncio.run, saga.run()).match("hodl")


def test_a_busy_worker_runs_timers_and_is_not_reported_as_missing(cluster):
    started, release = threading.Event(), threading.Event()

    def hold(context, data):
        started.set()
        release.wait(WAIT)

    def last(context, data):
        pass

    steps = [Step(step_id="a", action="hold", condition="input.holds", timeout_seconds=WAIT)]
    saga = Saga("busy", [*steps, Step(step_id="b", sleep_seconds=4), Step(step_id="c", action="last")], hold, last)
    with saga.running(concurrency=1):
        saga.start(holds=True)
        assert started.wait(WAIT)
        other = saga.start(holds=False)
        until(
            "the timer",
            lambda: [(it["step"], it["reason"]) for it in saga.get_instance(other)["waits"]] == [("c", "ready")],
        )
        release.set()
