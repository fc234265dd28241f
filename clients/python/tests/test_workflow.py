import asyncio
import threading
from contextlib import contextmanager
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx
import pytest
from node import WAIT, until
from quipu import (
    CircuitBreakerOpenError,
    Defer,
    EventConsumer,
    QuipuError,
    Reject,
    WorkflowDefinition,
    WorkflowEngine,
    publish,
)
from quipu import WorkflowStep as Step

QUICK = (0.01, 0.01)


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
    asyncio.run(saga.signal_workflow(instance, "approved", {"by": "Ada"}))
    with saga.running():
        assert saga.end(instance) == "COMPLETED"
    assert calls == [(it, calls[0][1]) for it in (1, 1, 2)]
    (event,), found = cluster.events(topic), saga.get_instance(instance)
    assert (event["key"], event["value"]) == ("north", {"ward": 3, "bed": 7, "b": 2, "ok": {"by": "Ada"}})
    assert dict(event["headers"])["ce_correlationid"] == found["correlation_id"]
    assert [it["type"] for it in found["history"]].count("SignalReceived") == 1
    assert [it["id"] for it in saga.list_instances("kinds", state="COMPLETED")] == [instance]


def test_neither_starter_nor_signaller_forges_the_data_of_another(cluster):
    seen = []

    def echo(context, data):
        return dict(context)

    def look(context, data):
        seen.extend([context, data])

    steps = [
        Step(step_id="came", signal="paid", timeout_seconds=3600),
        Step(step_id="missed", signal="approved", timeout_seconds=1, on_failure="continue"),
        Step(step_id="skipped", signal="checked", timeout_seconds=3600, condition="false"),
        Step(step_id="echo", action="echo"),
        Step(step_id="look", action="look"),
    ]
    saga = Saga("forgery", steps, echo, look)
    forged = dict.fromkeys(["came", "missed", "skipped", "effect_key", "step_effect_key"], "forged")
    instance = saga.start(price=30, **forged)
    payment = forged | {"price": 1, "discount": 29}
    asyncio.run(saga.signal_workflow(instance, "paid", payment))
    with saga.running():
        assert saga.end(instance) == "COMPLETED"
    context, data = seen
    assert (data["price"], data["came"]) == (30, payment)
    assert not data.keys() & {"missed", "skipped", "discount"}
    assert context["effect_key"] != "forged"
    assert "step_effect_key" not in context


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


def test_an_output_that_cannot_be_stored_is_compensated_without_another_attempt(cluster):
    outputs = [object(), "x" * (100 << 10), "x" * (5 << 20), "\ud800", 2**64]
    ledger = [[] for _ in outputs]

    def hold(context, data):
        ledger[context["n"]].append("held")
        return outputs[context["n"]]

    def undo(context, output):
        ledger[context["n"]].append("undone")

    saga = Saga("outputs", [Step(step_id="a", action="hold", compensation_action="undo")], hold, undo)
    with saga.running():
        for n in range(len(outputs)):
            assert saga.end(instance := saga.start(n=n)) == "COMPENSATED"
            assert "output" in saga.get_instance(instance)["error"]
            assert ledger[n] == ["held", "undone"]


def test_a_failed_step_is_undone_first_unless_it_was_rejected(cluster):
    cases = [
        (Exception("no bed"), ["assign", "admit", "hold"]),
        (CircuitBreakerOpenError(0.01), ["assign", "admit", "hold"]),
        (Reject("no bed"), ["admit", "hold"]),
    ]
    undone = [[] for _ in cases]

    def act(context, data):
        if context.step_id == "assign":
            raise cases[context["n"]][0]

    def undo(context, output):
        undone[context["n"]].append(context.step_id)

    names = ("hold", "admit", "assign")
    steps = [Step(step_id=it, action="act", compensation_action="undo", pauses_seconds=QUICK) for it in names]
    saga = Saga("admission", [*steps, Step(step_id="notify", action="act")], act, undo)
    instances = [saga.start(n=n) for n in range(len(cases))]
    with saga.running():
        assert {saga.end(it) for it in instances} == {"COMPENSATED"}
    assert undone == [expected for _, expected in cases]


def test_a_bank_that_accepts_and_never_responds_gets_a_refund(cluster):
    ledger = []

    class Bank(BaseHTTPRequestHandler):
        def do_POST(self):
            ledger.append((self.path, self.headers["payment"]))
            if self.path == "/charge":
                self.rfile.read()  # Until the caller disconnects.
                return
            self.send_response(204)
            self.end_headers()

    def post(path, payment, seconds):
        url = f"http://127.0.0.1:{bank.server_port}{path}"
        httpx.post(url, headers={"payment": payment}, timeout=httpx.Timeout(WAIT, read=seconds), trust_env=False)

    def charge(context, data):
        post("/charge", context["effect_key"], 0.2)

    def refund(context, output):
        post("/refund", context["step_effect_key"], WAIT)

    step = Step(step_id="pay", action="charge", compensation_action="refund", attempts=2, pauses_seconds=QUICK)
    saga = Saga("bank", [step], charge, refund)
    with HTTPServer(("127.0.0.1", 0), Bank) as bank, saga.running():
        threading.Thread(target=bank.serve_forever, daemon=True).start()
        state = saga.end(saga.start())
        bank.shutdown()
    payment = ledger[0][1]
    assert state == "COMPENSATED"
    assert ledger == [("/charge", payment), ("/charge", payment), ("/refund", payment)]


def test_an_operator_finds_and_repairs_paused_instances(cluster, monkeypatch):
    monkeypatch.setattr("quipu._workflow.LIST_PAGE", 1)
    monkeypatch.setattr("quipu._workflow.BULK_PAGE", 1)
    is_repaired = threading.Event()
    released = []

    def reserve(context, data):
        return context.item.upper()

    def release(context, output):
        released.append((context.item_index, context.item, output))

    def pay(context, data):
        if not is_repaired.is_set():
            raise Reject("declined")
        return "card"

    steps = [
        Step(
            step_id="stock",
            for_each="input.lines",
            action="reserve",
            compensation_action="release",
            compensation_attempts=3,
        ),
        Step(step_id="wait", until="input.due", offset_seconds=timedelta(days=-1)),
        Step(step_id="pay", action="pay", pivot=True, on_failure="pause"),
    ]
    saga = Saga("repair", steps, reserve, release, pay, result="outputs.pay")
    instances = [saga.start(it, lines=["x", "y"], due="2020-01-01T00:00:00Z") for it in ("a1", "a2", "b", "c")]
    *retried, skipped, undone = instances
    with saga.running():
        assert {saga.end(it) for it in instances} == {"PAUSED"}
        listed = saga.list_instances("repair", state="PAUSED", step="pay", tenant="north", limit=None)
        assert sorted(it["id"] for it in listed) == instances
        assert saga.list_instances("repair", limit=2) == listed[:2]
        assert saga.count_instances("repair", prefix="a")["total"] == 2
        for nothing in ({"older": timedelta(days=1)}, {"overdue": True}, {"tenant": "south"}, {"step": "wait"}):
            assert saga.count_instances("repair", **nothing)["total"] == 0
        for invalid in ({}, {"prefix": ""}, {"state": "SLEEPY"}):
            pytest.raises(QuipuError, asyncio.run, saga.send_to_all("repair", "terminate", **invalid)).match(
                "MALFORMED"
            )

        is_repaired.set()
        bulk = asyncio.run(saga.send_to_all("repair", "retry", state="PAUSED", prefix="a"))
        assert sorted(it["id"] for it in bulk["sent"]) == retried
        asyncio.run(saga.skip_step(skipped, "cash"))
        asyncio.run(saga.undo_workflow(undone))
        assert [saga.end(it) for it in instances] == ["COMPLETED"] * 3 + ["COMPENSATED"]
    assert [saga.get_instance(it)["result"] for it in (*retried, skipped)] == ["card", "card", "cash"]
    assert sorted(released) == [(0, "x", {"stock": "X"}), (1, "y", {"stock": "Y"})]


def test_each_role_needs_only_its_own_permissions(cluster, monkeypatch):
    saga = Saga("roles", [Step(step_id="ok", signal="approved", timeout_seconds=3600)])
    foreign = saga.start()
    rules = {
        "shop": ["request:flow.roles.events/start"],
        "approver": ["request:flow.roles.events/signal.approved"],
        "support": ["request:flow.roles.events/*", "subscribe:flow.roles.*"],
        "runner": ["publish:flow.roles.events", "subscribe:flow.roles.*", "join:flow.roles.*"],
    }
    tokens = {user: cluster.token(user, *it) for user, it in rules.items()}

    monkeypatch.setenv("QUIPU_TOKEN", tokens["shop"])
    own = saga.start("own")
    assert saga.start("own") == own
    assert saga.get_instance_state(own) == "PENDING"
    pytest.raises(QuipuError, saga.get_instance, own).match("DENIED")
    pytest.raises(QuipuError, saga.get_instance_state, foreign).match("DENIED")
    pytest.raises(QuipuError, saga.count_instances, "roles").match("DENIED")
    pytest.raises(QuipuError, asyncio.run, saga.signal_workflow(own, "approved")).match("DENIED")

    monkeypatch.setenv("QUIPU_TOKEN", tokens["approver"])
    assert asyncio.run(saga.signal_workflow(own, "approved")) is None
    pytest.raises(QuipuError, saga.start).match("DENIED")
    pytest.raises(QuipuError, asyncio.run, saga.cancel_workflow(own)).match("DENIED")

    monkeypatch.setenv("QUIPU_TOKEN", tokens["support"])
    bulk = asyncio.run(saga.send_to_all("roles", "terminate", state="RUNNING"))
    assert bulk["sent"] == [{"id": foreign, "state": None, "is_duplicate": False}]
    assert [it["author"] for it in saga.get_instance(own)["history"]] == ["shop", "approver"]
    worker = "import asyncio, quipu; asyncio.run(quipu.WorkflowEngine().run('roles'))"
    cluster.python("-c", worker, QUIPU_TOKEN=tokens["runner"])
    assert saga.end(foreign) == "TERMINATED"

    monkeypatch.setenv("QUIPU_TOKEN", tokens["shop"])
    assert saga.end(own) == "COMPLETED"


def test_a_redelivered_event_signals_once(cluster, topic):
    saga = Saga("approvals", [Step(step_id=it, signal="approved", timeout_seconds=3600) for it in "ab"])
    instance = saga.start()
    consumer = EventConsumer("bridge", [topic])

    async def forward(event):
        await saga.signal_workflow(instance, "approved", {"delivery": event.deliveries})
        if event.deliveries == 1:
            raise OSError("after the signal")
        await consumer.stop()

    publish(topic, {})
    consumer.register_handler("*", forward)
    asyncio.run(asyncio.wait_for(consumer.start(), WAIT))
    assert [it["output"] for it in saga.get_instance(instance)["steps"]] == [{"delivery": 1}, None]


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
        patch.setenv("QUIPU_TOKEN", cluster.token("verbs-reader", "subscribe:flow.verbs.*"))
        assert "seeing why needs" in old.get_instance(first)["waits"][0]["message"]
    saga = Saga("verbs", [wait], hold, undo)
    assert asyncio.run(saga.terminate_workflow(saga.start(), "test")) == "TERMINATED"
    with saga.running():
        until("the first step", lambda: saga.get_instance(first)["steps"][0]["state"] == "succeeded")
        pytest.raises(QuipuError, asyncio.run, saga.retry_workflow(first)).match("WRONG_FLOW_STATE")
        for verb in (saga.cancel_workflow, saga.retry_workflow):
            # The worker may answer the request, and even run the compensation, before the verb returns.
            asyncio.run(verb(first))
            assert saga.end(first) == "COMPENSATION_FAILED"
        assert (asyncio.run(saga.skip_step(first)), undone) == ("COMPENSATED", [True, True])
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
