"""A step that may have had its effect is undone."""

import asyncio
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import get_args

import pytest
from node import WAIT, until

from quipu import CircuitBreakerOpenError, Defer, QuipuError, Reject, Retry
from quipu._flows.source import report_of
from quipu._workers.job import Kind, Outcome

QUICK = (0.01, 0.01)


def play(bus, flow, inputs):
    """Runs an instance for each input, which is also its key, and returns their states."""
    with bus.running():
        keys = [flow.start(it, key=it) for it in inputs]
        return {flow.wait(it, timeout=WAIT) for it in keys}


@pytest.mark.quick
def test_only_a_rejection_and_a_deferral_are_reported_as_having_no_effect():
    results = {kind: report_of(Outcome(kind, output="1"))["result"] for kind in get_args(Kind.__value__)}
    known = {kind: it for kind, it in results.items() if it != "failed"}
    assert known == {"done": "succeeded", "rejected": "rejected", "deferred": "defer"}


@pytest.mark.quick
def test_a_failed_step_is_undone_first_unless_it_was_rejected(bus):
    unknown = [Exception("no bed"), Retry(), CircuitBreakerOpenError(0.01), SystemExit(), asyncio.CancelledError()]
    errors = [Reject("no bed"), *unknown]
    undone = [[] for _ in errors]

    async def act(case, task):
        if task.step == "assign":
            raise errors[case]

    def undo(case, task):
        undone[case].append(task.step)
        return object()

    flow = bus.flow("admission", int)
    for name in ("hold", "admit", "assign"):
        flow.step(id=name, attempts=2, pauses=QUICK)(act).undo(undo)

    assert play(bus, flow, range(len(errors))) == {"COMPENSATED"}
    assert undone == [["admit", "hold"]] + [["assign", "admit", "hold"]] * len(unknown)


def test_middleware_cannot_declare_that_a_step_which_ran_had_no_effect(bus):
    flow = bus.flow("middleware", str)
    verdicts = {"reject": Reject, "defer": Defer}
    cases = ["returns-reject", "returns-defer", "raises-reject", "raises-defer", "raises-suppress"]
    refunded = []

    @bus.middleware
    def interfere(meta):
        if meta.key == "denied":
            raise Reject("before the step")
        with suppress(OSError):
            yield
        if meta.type == "charge" and (verdict := verdicts.get(meta.key.split("-")[1])):
            raise verdict()

    @flow.step(attempts=1)
    def charge(case):
        if case.startswith("raises"):
            raise OSError("after the charge")

    @charge.undo
    def refund(case):
        refunded.append(case)

    assert play(bus, flow, [*cases, "denied"]) == {"COMPENSATED"}
    assert sorted(refunded) == sorted(cases)


def test_an_output_that_cannot_be_stored_is_undone_without_another_attempt(bus):
    flow = bus.flow("outputs", int)
    outputs = [object(), "x" * (100 << 10), "x" * (5 << 20), "\ud800", 2**64, float("nan")]
    ledger = [[] for _ in outputs]

    @flow.step
    def hold(case):
        ledger[case].append("held")
        return outputs[case]

    @hold.undo
    def release(case):
        ledger[case].append("undone")

    assert play(bus, flow, range(len(outputs))) == {"COMPENSATED"}
    for case, calls in enumerate(ledger):
        assert calls == ["held", "undone"]
        assert "output" in flow.get(case).error


def test_a_bank_that_accepts_and_never_responds_gets_a_refund(bus):
    flow = bus.flow("bank")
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
        with closing(HTTPConnection(*bank.server_address)) as connection:
            connection.request("POST", path, headers={"payment": payment})
            connection.sock.settimeout(seconds)
            connection.getresponse()

    @flow.step(attempts=2, pauses=QUICK)
    def charge(order, task):
        post("/charge", task.effect_key, 0.2)

    @charge.undo
    def refund(order, task):
        post("/refund", task.step_effect_key, WAIT)

    with HTTPServer(("127.0.0.1", 0), Bank) as bank:
        threading.Thread(target=bank.serve_forever, daemon=True).start()
        states = play(bus, flow, ["A-1"])
        bank.shutdown()

    payment = ledger[0][1]
    assert states == {"COMPENSATED"}
    assert ledger == [("/charge", payment), ("/charge", payment), ("/refund", payment)]


class SlowStep:
    """A flow whose only step runs until `may_end` is set."""

    def __init__(self, bus, name, *, is_async=False, timeout=WAIT):
        self.has_started = threading.Event()
        self.may_end = threading.Event()
        self.undone = []
        self.flow = bus.flow(name)
        step = self.flow.step(attempts=1, timeout=timeout)(self.hang if is_async else self.hold)
        step.undo(timeout=WAIT)(self.release)

    def hold(self, input):
        self.has_started.set()
        self.may_end.wait(WAIT)
        return "bed 7"

    async def hang(self, input):
        self.has_started.set()
        await asyncio.sleep(WAIT)

    def release(self, input, task):
        self.undone.append(task.step_output)

    def start(self):
        key = self.flow.start({})
        assert self.has_started.wait(WAIT)
        return key


def test_a_coroutine_that_times_out_is_undone(bus):
    slow = SlowStep(bus, "timeout", is_async=True, timeout=0.5)
    assert play(bus, slow.flow, ["a"]) == {"COMPENSATED"}
    assert slow.undone == [None]
    assert "timeout of 0.5 s" in slow.flow.get("a").error


def test_the_success_of_a_thread_counts_after_its_timeout(bus):
    slow = SlowStep(bus, "overdue", timeout=1)
    with bus.running():
        key = slow.start()
        until("the timeout", lambda: not bus.is_healthy)
        slow.may_end.set()
        assert slow.flow.wait(key, timeout=WAIT) == "COMPLETED"
    assert slow.undone == []


def test_a_coroutine_that_a_stop_cancels_is_undone(bus):
    slow = SlowStep(bus, "stop", is_async=True)
    with bus.running(grace=0):
        key = slow.start()

    with bus.running():
        assert slow.flow.wait(key, timeout=WAIT) == "COMPENSATED"
    assert slow.undone == [None]


def test_a_thread_that_outlasts_its_worker_is_undone_when_its_lock_expires_and_again_when_it_succeeds(cluster, bus):
    slow = SlowStep(bus, "late")
    slow.flow.apply()
    cluster.quipu("queue", "set", "flow.late.hold", "--lock=4s")
    with bus.running(grace=0):
        key = slow.start()
        # Until the stop, the lock is renewed.
        pytest.raises(TimeoutError, slow.flow.wait, key, timeout=5)
    assert slow.flow.state(key) == "RUNNING"

    with bus.running():
        assert slow.flow.wait(key, timeout=WAIT) == "COMPENSATED"
        slow.may_end.set()
        until("the second compensation", lambda: slow.undone == [None, "bed 7"])


SHOP = """
import os, time, quipu

bus = quipu.Bus("shop")
flow = bus.flow("killed", str)

def charge(case, task):
    os.write(1, f"charge {case} {task.effect_key}\\n".encode())
    if case == "crash":
        os.kill(os.getpid(), 9)
    time.sleep(3600)

def refund(case, task):
    os.write(1, f"refund {case} {task.step_effect_key}\\n".encode())

flow.step(id="short", when="input == 'timeout'", attempts=1, timeout=1)(charge).undo(timeout=60)(refund)
flow.step(id="long", attempts=1, timeout=3600)(charge).undo(refund)
"""


def test_a_step_that_is_killed_under_quipu_worker_is_unknown_and_is_undone(cluster, bus):
    def calls(action):
        return sorted(it.split()[1:] for it in worker.lines() if it.startswith(action))

    (cluster.home / "killed_shop.py").write_text(SHOP)
    worker = cluster.python("-m", "quipu", "killed_shop:bus", "--processes=1", "--concurrency=2")
    flow = bus.flow("killed")

    def start(case):
        worker.assert_running()
        with suppress(QuipuError):  # Until the worker has applied the flow.
            return flow.start(case, key=case)

    until("the flow", lambda: start("crash"))
    assert flow.wait("crash", timeout=WAIT) == "COMPENSATED"
    start("neighbour")
    until("the neighbour", lambda: len(calls("charge")) == 2)
    start("timeout")

    for case in ("crash", "neighbour", "timeout"):
        assert flow.wait(case, timeout=WAIT) == "COMPENSATED"
        assert "AttemptUnknown" in [it["type"] for it in flow.get(case).history]
    assert len(calls("charge")) == 3
    assert calls("refund") == calls("charge")
