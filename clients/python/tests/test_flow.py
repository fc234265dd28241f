"""Declaring, starting, steering and changing flows."""

import asyncio
import functools
import threading
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from node import WAIT, until

from quipu import Bus, DecodeError, Defer, Meta, QuipuError, Reject, Task

QUICK = (0.01, 0.01)
HOUR = 3600


@dataclass
class Payment:
    amount: Decimal
    at: datetime


PAYMENT = Payment(Decimal("0.10"), datetime(2020, 1, 1, tzinfo=UTC))


def nothing(input):
    pass


def test_typed_data_passes_through_every_kind_of_step(cluster, bus, topic, lose_response, caplog):
    flow = bus.flow("kinds", Payment, title="Kinds", deadline=timedelta(days=28), result="outputs.last")
    errors = [OSError("down"), Defer(0)]
    calls = []
    seen = []

    @flow.step(parallel="both", pauses=QUICK, timeout=90)
    def flaky(payment: Payment, task: Task) -> Payment:
        calls.append((task.attempt, task.effect_key))
        if errors:
            raise errors.pop()
        return payment

    @flow.step(parallel="both", for_each="['1', '2']", needs_undo=False)
    async def times(payment, task) -> Decimal:
        return payment.amount * task.item(Decimal)

    flaky.undo(attempts=3)(nothing)
    never = flow.step(when="size(outputs.times) != 2", needs_undo=False)(nothing)
    flow.sleep("nap", 0.1)
    flow.sleep("due", until="input.at", offset=timedelta(days=-1))
    paid = flow.expect("paid", Payment, timeout=timedelta(days=3))

    @flow.step
    def last(payment: Payment, task: Task) -> str:
        seen.extend([task.output(flaky), task.item_outputs(times), task.has_output(never), task.output(paid)])
        bus.publish({}, topic=topic, key=task.tenant)
        return "shipped"

    flow.apply()
    lose_response()
    key = flow.start(PAYMENT, tenant="north")
    lose_response()
    asyncio.run(flow.aio.signal(key, paid, PAYMENT))
    with bus.running():
        assert asyncio.run(flow.aio.wait(key, timeout=WAIT)) == "COMPLETED"

    assert calls == [(it, calls[0][1]) for it in (1, 1, 2)]
    assert seen == [PAYMENT, [Decimal("0.10"), Decimal("0.20")], False, PAYMENT]
    assert "differ" not in caplog.text

    instance = flow.get(f"kinds/{key}")
    assert instance.result == "shipped"
    assert abs(datetime.now(UTC) - instance.started_at) < timedelta(hours=1)
    assert [it["type"] for it in instance.history].count("SignalReceived") == 1
    assert [it.key for it in flow.where().list()] == [key]

    (event,) = cluster.events(topic)
    assert event["key"] == "north"
    assert dict(event["headers"])["ce_correlationid"] == instance.correlation_id


@pytest.mark.quick
def test_mistakes_are_rejected_before_any_request():
    def generator(input):
        yield

    def only_task(task: Task):
        pass

    def with_meta(input, meta: Meta):
        pass

    bus = Bus("test", url="127.0.0.1:1")
    flow = bus.flow("mistakes", Payment)
    step = flow.step(needs_undo=False, parallel="both", for_each="[1]")(nothing)
    paid = flow.expect("paid", Payment, timeout=HOUR)
    mistakes = [
        (ValueError, "letters", lambda: bus.flow("a.b")),
        (ValueError, "already", lambda: bus.flow("mistakes")),
        (ValueError, "no steps", lambda: bus.flow("empty").apply()),
        (TypeError, "generator", lambda: flow.step(generator)),
        (TypeError, "parameters", lambda: flow.step(only_task)),
        (TypeError, "parameters", lambda: flow.step(with_meta)),
        (ValueError, "already has a step", lambda: flow.step(nothing)),
        (ValueError, "consecutively", lambda: flow.sleep("nap", 1, parallel="both")),
        (ValueError, "already has an action", lambda: flow.action("nothing")(functools.partial(nothing))),
        (ValueError, "reserved", lambda: flow.action("none")(nothing)),
        (ValueError, "needs_undo", lambda: step.undo(nothing)),
        (ValueError, "either", lambda: flow.expect("approved")),
        (ValueError, "1 ms", lambda: flow.sleep("nap", 0)),
        (DecodeError, "amount", lambda: flow.start({})),
        (DecodeError, "amount", lambda: flow.signal("a", paid, {})),
        (ValueError, "empty", lambda: flow.start(PAYMENT, key="")),
        (ValueError, "empty", lambda: flow.cancel("a", id="")),
        (TypeError, "None", lambda: flow.start(None)),
        (TypeError, "None", lambda: flow.cancel(None)),
        (ValueError, "filter", lambda: flow.where().terminate()),
        (ValueError, "empty", lambda: flow.where(prefix="")),
        (ValueError, "SLEEPY", lambda: flow.where(state="SLEEPY")),
        (LookupError, "no output", lambda: Task().output(paid)),
        (DecodeError, "amount", lambda: Task(outputs={"paid": {}}).output(paid)),
        (TypeError, "item_outputs", lambda: Task(outputs={"nothing": [1]}).output(step)),
    ]
    for error, text, mistake in mistakes:
        pytest.raises(error, mistake).match(text)
    for name in flow.where.__kwdefaults__:
        pytest.raises(TypeError, flow.where, **{name: None})


def test_neither_starter_nor_signaller_forges_the_data_of_another(bus):
    flow = bus.flow("forgery")
    flow.expect("came", timeout=HOUR)
    flow.expect("missed", timeout=0.1, on_failure="continue")
    flow.expect("skipped", timeout=HOUR, when="false")
    flow.step(action="look")(lambda input, task: seen.extend([input, task]))
    seen = []

    forged = dict.fromkeys(["came", "missed", "skipped", "effect_key", "step_effect_key"], "forged")
    with bus.running():
        key = flow.start(forged | {"price": 30})
        flow.signal(key, "came", forged | {"price": 1})
        assert flow.wait(key, timeout=WAIT) == "COMPLETED"

    input, task = seen
    assert input["price"] == 30
    assert task.outputs == {"came": forged | {"price": 1}}
    assert "forged" not in (task.effect_key, task.step_effect_key)


def test_a_redelivered_event_starts_and_signals_once(cluster, bus, topic):
    flow = bus.flow("approvals")
    flow.expect("approved", id="first", timeout=HOUR)
    flow.expect("approved", id="second", timeout=HOUR)
    keys = []

    @bus.queue("bridge").on(topic=topic)
    async def forward(meta: Meta):
        key = await flow.aio.start({})
        await flow.aio.signal(key, "approved", {"delivery": meta.deliveries})
        keys.append(key)
        if len(keys) == 1:
            raise OSError("after the signal")

    flow.apply()
    bus.publish(b"approval", topic=topic, tenant="north")
    with bus.running():
        until("the second delivery", lambda: len(keys) == 2)

    assert [(it.key, it.tenant) for it in flow.where().list()] == [(keys[0], "north")]
    assert [it.output for it in flow.get(keys[0]).steps] == [{"delivery": 1}, None]


def test_an_operator_finds_and_repairs_paused_instances(bus, monkeypatch):
    monkeypatch.setattr("quipu._flows.selection.LIST_PAGE", 1)
    monkeypatch.setattr("quipu._flows.selection.BULK_PAGE", 1)
    flow = bus.flow("repair", list[str], result="outputs.pay")
    is_repaired = threading.Event()
    released = []

    @flow.step(for_each="input")
    def reserve(lines, task) -> str:
        return task.item(str).upper()

    @reserve.undo
    def release(lines, task):
        released.append((task.index, task.item(str), task.output(reserve)))

    @flow.step(pivot=True, on_failure="pause")
    def pay(lines):
        if not is_repaired.is_set():
            raise Reject("declined")
        return "card"

    with bus.running():
        keys = [flow.start(["x", "y"], key=it, tenant="north") for it in ("a1", "a2", "b", "c")]
        assert {flow.wait(it, timeout=WAIT) for it in keys} == {"PAUSED"}
        listed = flow.where(state="PAUSED", step="pay", tenant="north").list(limit=None)
        assert sorted(it.key for it in listed) == keys
        assert flow.where().list(limit=2) == listed[:2]
        assert [flow.where(prefix="a").count(version=it) for it in (None, 1, 2)] == [2, 2, 0]
        for filters in ({"older": timedelta(days=1)}, {"overdue": True}, {"tenant": "south"}, {"step": "reserve"}):
            assert flow.where(**filters).count() == 0

        is_repaired.set()
        assert flow.where(state="PAUSED", prefix="a").retry().sent.keys() == {"a1", "a2"}
        flow.skip("b", "cash")
        flow.undo("c")
        assert [flow.wait(it, timeout=WAIT) for it in keys] == ["COMPLETED"] * 3 + ["COMPENSATED"]

    assert [flow.get(it).result for it in keys[:3]] == ["card", "card", "cash"]
    assert released == [(1, "y", "Y"), (0, "x", "X")]


def test_each_role_needs_only_its_own_permissions(cluster, bus):
    def login(user, *rules):
        return Bus(user, token=cluster.token(user, *rules))

    deployer = bus.flow("roles")
    deployer.apply("{flow: roles, steps: [{id: approved, signal: approved, timeout: 1h}]}")
    foreign = deployer.start({})

    shop = login("shop", "request:flow.roles.events/start").flow("roles")
    assert [shop.start({}, key="own") for _ in range(2)] == ["own", "own"]
    assert shop.state("own") == "PENDING"
    pytest.raises(QuipuError, shop.get, "own").match("DENIED")
    pytest.raises(QuipuError, shop.state, foreign).match("DENIED")
    pytest.raises(QuipuError, shop.where().count).match("DENIED")
    pytest.raises(QuipuError, shop.signal, "own", "approved").match("DENIED")

    approver = login("approver", "request:flow.roles.events/signal.approved").flow("roles")
    assert approver.signal("own", "approved") is None
    pytest.raises(QuipuError, approver.start, {}).match("DENIED")
    pytest.raises(QuipuError, approver.cancel, "own").match("DENIED")

    support = login("support", "request:flow.roles.events/*", "subscribe:flow.roles.*").flow("roles")
    assert support.where(state="RUNNING").terminate().sent == {foreign: None}
    assert [it["author"] for it in support.get("own").history] == ["shop", "approver"]

    # Its steps differ, and it may not apply them.
    worker = login("runner", "publish:flow.roles.events", "subscribe:flow.roles.*", "join:flow.roles.*")
    worker.flow("roles").expect("approved", timeout=2 * HOUR)
    with worker.running():
        assert support.wait(foreign, timeout=WAIT) == "TERMINATED"
        assert shop.wait("own", timeout=WAIT) == "COMPLETED"


def test_a_worker_that_may_not_apply_a_missing_flow_asks_for_a_deployer(cluster, caplog):
    worker = Bus("early", token=cluster.token("early", "subscribe:flow.early.*"))
    worker.flow("early").expect("approved", timeout=HOUR)
    with worker.running():
        until("the error", lambda: "DENIED: flow early does not exist yet" in caplog.text)


def test_an_operator_steers_an_instance_whose_definition_was_replaced(cluster, bus):
    flow = bus.flow("verbs")
    undone = []

    @flow.action
    def hold(input, task):
        return task.effect_key

    @flow.action("release")
    def undo(input, task):
        undone.append(task.output("a", str) == task.step_effect_key != task.effect_key)
        raise Reject("stuck")

    wait = {"id": "ok", "signal": "approved", "timeout": "1h"}
    flow.apply({"flow": "verbs", "steps": [{"id": "a", "action": "hold", "compensation": "release"}, wait]})
    key = flow.start({}, key="a/1")
    pytest.raises(QuipuError, flow.start, {"other": 1}, key=key).match("INSTANCE_EXISTS")
    pytest.raises(QuipuError, flow.start, 2**64).match("exceeds 64 bits")
    pytest.raises(TimeoutError, flow.wait, key, timeout=4).match("no worker polls for hold")
    for user, rules in {"verbs-reader": [], "verbs-starter": ["publish:flow.verbs.events"]}.items():
        reader = Bus(user, token=cluster.token(user, "subscribe:flow.verbs.*", *rules))
        assert "seeing why needs" in reader.flow("verbs").get(key).waits[0].message

    assert flow.apply({"flow": "verbs", "steps": [wait]}) == 2
    assert flow.terminate(flow.start({}), "test") == "TERMINATED"
    with bus.running():
        until("the first step", lambda: flow.get(key).steps[0].state == "succeeded")
        pytest.raises(QuipuError, flow.retry, key).match("WRONG_FLOW_STATE")
        for verb in (flow.cancel, flow.retry):
            verb(key)
            assert flow.wait(key, timeout=WAIT) == "COMPENSATION_FAILED"
        assert flow.skip(key) == "COMPENSATED"
    assert undone == [True, True]

    flow.action("hodl")(hold)
    pytest.raises(ValueError, bus.run).match("hodl")


def release(name, input_type, attempts):
    """One release of a program with a flow."""
    bus = Bus("test")
    flow = bus.flow(name, input_type)
    flow.step(attempts=attempts)(nothing)
    return bus, flow


def test_an_old_worker_undoes_neither_a_new_version_nor_its_instances(cluster, caplog, monkeypatch):
    monkeypatch.setattr("quipu._flows.action.OTHER_VERSION_PAUSE", 0.1)
    old_bus, old = release("releases", int, attempts=1)
    new_bus, new = release("releases", str, attempts=2)
    with old_bus.running():
        assert old.wait(old.start(1), timeout=WAIT) == "COMPLETED"
        assert new.wait(new.start("invalid in version 1"), timeout=WAIT) == "COMPENSATED"

    assert new.apply() == 2
    with old_bus.running():
        key = new.start("valid in version 2")
        until("the deferral", lambda: "waits for a worker of version 2" in caplog.text)
    assert "differ from version 2" in caplog.text

    with new_bus.running():
        assert new.wait(key, timeout=WAIT) == "COMPLETED"
    assert len(cluster.events("flow.releases.definition")) == 2


def test_an_old_worker_that_has_just_found_no_flow_does_not_replace_it(cluster, monkeypatch):
    old_bus, old = release("race", int, attempts=1)
    _, new = release("race", int, attempts=2)
    request = old_bus._nodes.request

    async def lose_the_race(method, *arguments, **options):
        if method == "PUT":
            await new.aio.apply()
        return await request(method, *arguments, **options)

    monkeypatch.setattr(old_bus._nodes, "request", lose_the_race)
    with old_bus.running():
        assert old.wait(old.start(1), timeout=WAIT) == "COMPLETED"
    assert [it["value"]["steps"][0]["attempts"] for it in cluster.events("flow.race.definition")] == [2]


def test_on_quipu_dev_a_worker_applies_its_changes(quipu_dev):
    for version in (1, 2):
        bus, flow = release("draft", int, attempts=version)
        with bus.running():
            assert flow.get(flow.start(1)).version == version


def test_a_busy_worker_runs_timers_locks_nothing_ahead_and_is_not_reported_as_missing(bus):
    flow = bus.flow("busy", bool)
    has_started = threading.Event()
    may_end = threading.Event()

    @flow.step(when="input", timeout=WAIT)
    def hold(holds):
        has_started.set()
        may_end.wait(WAIT)

    flow.sleep("nap", 4)
    flow.step(id="last")(nothing)
    with bus.running(concurrency=1):
        flow.start(True)
        assert has_started.wait(WAIT)
        other = flow.start(False)
        until("the timer", lambda: [(it.step, it.reason) for it in flow.get(other).waits] == [("last", "ready")])
        may_end.set()
