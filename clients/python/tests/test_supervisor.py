"""`quipu-worker` and its children, as real processes."""

import json
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from node import WAIT, until
from prometheus_client.parser import text_string_to_metric_families

APPS = Path(__file__).parent / "apps"
LOCK = 3


class Jobs:
    """A worker of `apps/jobs.py`."""

    def __init__(self, cluster, bus, topic):
        self.cluster = cluster
        self.bus = bus
        self.topic = topic
        self.address = cluster.reserve_address()

    def start(self, *options, processes=1, timeout=300, **settings):
        host, port = self.address.split(":")
        self.file("tmp").mkdir()
        self.process = self.cluster.python(
            *(
                "-m",
                "quipu",
                APPS / "jobs.py",
                f"--processes={processes}",
                f"--host={host}",
                f"--port={port}",
                *options,
            ),
            TOPIC=self.topic,
            TIMEOUT=str(timeout),
            SETTINGS=json.dumps(settings),
            TMPDIR=str(self.file("tmp")),
        )
        self.pid = self.process.child.pid
        self.wait_logged(" is ready", processes)
        self.wait_ready(200)

    def send(self, key, *actions, type="thread"):
        self.bus.publish(list(actions), topic=self.topic, key=key, type=type)

    def file(self, name):
        return self.cluster.home / f"{self.topic}.{name}"

    def release(self):
        self.file("release").touch()

    def said(self, what):
        lines = map(json.loads, self.process.read("out").split("\n")[:-1])
        return [it for it in lines if it["what"] == what]

    def wait_said(self, what, count=1):
        until(f"{count} times {what}", lambda: len(self.said(what)) >= count or self.process.assert_running())
        return self.said(what)

    def wait_logged(self, text, count=1):
        until(text, lambda: self.process.read("err").count(text) >= count or self.process.assert_running())

    def wait_ready(self, status):
        until(f"the status {status}", lambda: self.process.assert_running() or self.get("/ready")[0] == status)

    def deliveries(self, key):
        return [it["deliveries"] for it in self.said("start") if it["key"] == key]

    def dead_letters(self):
        self.cluster.wait_settled(self.topic)
        return self.cluster.dead_letters(self.topic, "error-type", "error")

    def get(self, path):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{self.address}{path}", timeout=WAIT) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, ""

    def metric(self, name):
        families = text_string_to_metric_families(self.get("/metrics")[1])
        return sum(it.value for family in families for it in family.samples if it.name == name)


@pytest.fixture
def jobs(cluster, bus, topic):
    cluster.create_topic(topic, 1)
    jobs = Jobs(cluster, bus, topic)
    yield jobs
    jobs.release()
    assert jobs.said("overlap") == [], "a key had two running handlers"


def wait_dead(*pids):
    def is_dead(pid):
        try:
            return ") Z " in Path(f"/proc/{pid}/stat").read_text()
        except FileNotFoundError, ProcessLookupError:
            return True

    until(f"the end of {pids}", lambda: all(map(is_dead, pids)))


def receive(api, topic):
    path = f"/v1/topics/{topic}/queues/jobs/receive"
    return until("a record", lambda: api("POST", path, json={"wait": "1s"}, wait=1)["records"])[0]


def test_a_timeout_cancels_a_coroutine_and_keeps_its_child(jobs):
    jobs.start(timeout=1, max_deliveries=2)
    jobs.send("slow", type="coroutine")

    first, second = jobs.wait_said("cancelled", 2)
    assert first["pid"] == second["pid"]
    assert [it[1] for it in jobs.dead_letters()] == ["TimeoutError"]


def test_a_timeout_kills_a_thread_and_its_subprocess_and_defers_its_neighbour(jobs):
    jobs.start("--concurrency=2", processes=2, timeout=0.5)
    jobs.send("a", "wait")
    jobs.send("b", "wait")
    neighbours = {it["pid"]: it["key"] for it in jobs.wait_said("start", 2)}
    jobs.send("slow", "spawn", "wait", type="limited")
    slow = jobs.wait_said("spawned")[0]

    wait_dead(slow["pid"], slow["helper"])
    jobs.release()
    jobs.wait_said("end", 3)
    assert jobs.deliveries("slow") == [1, 2]
    assert jobs.deliveries(neighbours.pop(slow["pid"])) == [1, 1]
    assert jobs.deliveries(*neighbours.values()) == [1]
    assert "in wait_for_release" in jobs.process.read("err")


def test_a_stop_ends_and_defers_the_handlers_that_exceed_the_grace(jobs, api, topic):
    jobs.start("--grace=0", processes=3, lock=600)
    jobs.send("polite", type="coroutine")
    jobs.send("blocking", "block", type="coroutine")
    jobs.send("offloading", "offload", type="coroutine")
    started = jobs.wait_said("start", 3)

    jobs.process.stop()
    wait_dead(*(it["pid"] for it in started))
    assert {it["key"] for it in jobs.said("cancelled")} == {"polite", "offloading"}
    killed = re.findall(r"killing child (\d+), because the handler", jobs.process.read("err"))
    assert {it["key"] for it in started if str(it["pid"]) in killed} == {"blocking", "offloading"}
    assert [receive(api, topic)["deliveries"] for _ in started] == [1, 1, 1]


def test_a_lost_lock_ends_the_handler(jobs, api, topic):
    jobs.start("--concurrency=1", lock=LOCK)
    jobs.send("lost", "wait")
    [started] = jobs.wait_said("start")

    os.kill(jobs.pid, signal.SIGSTOP)
    receive(api, topic)
    os.kill(jobs.pid, signal.SIGCONT)
    wait_dead(started["pid"])
    assert "has not ended within 0.1 s" in jobs.process.read("err")
    jobs.process.assert_running()


@pytest.mark.quick
def test_a_child_that_dies_with_one_handler_nacks_with_its_exit_code(jobs):
    jobs.start(max_deliveries=1)
    jobs.send("culprit", "exit")
    jobs.wait_logged("exited with code 7")

    assert jobs.dead_letters() == [(["exit"], "ProcessDied", "the handler's process exited with code 7")]


def test_a_child_that_dies_with_several_handlers_has_only_the_culprit_dead_lettered(jobs):
    jobs.start(lock=LOCK, max_deliveries=3)
    jobs.send("innocent", "wait")
    [started] = jobs.wait_said("start")
    jobs.send("culprit", "exit")
    wait_dead(started["pid"])
    jobs.release()

    assert [it[:2] for it in jobs.dead_letters()] == [(["exit"], "ProcessDied")]
    assert [it["key"] for it in jobs.said("end")] == ["innocent"]


def test_a_handler_that_holds_the_gil_keeps_its_lock_while_large_bodies_wait_for_its_child(jobs, cluster, api, topic):
    lock = 10  # It includes the transfer of a large body, which takes seconds on a busy machine.
    jobs.start(lock=lock)
    jobs.send("busy", "hold the GIL")
    until("the GIL", jobs.file("held").exists)
    for key in "ab":
        jobs.send(key, key * 400_000)  # More than the buffer of a socket.
    until("three locks", lambda: cluster.figure(topic, "locked") == [3])

    path = f"/v1/topics/{topic}/queues/jobs/receive"
    assert api("POST", path, json={"wait": f"{lock + 1}s"}, wait=lock + 1)["records"] == []
    jobs.release()
    cluster.wait_settled(topic)
    assert [it["deliveries"] for it in jobs.said("start")] == [1] * 3


def test_a_killed_supervisor_leaves_no_process(jobs):
    jobs.start()
    jobs.send("busy", "spawn", "hold the GIL")
    until("the GIL", jobs.file("held").exists)
    [busy] = jobs.said("spawned")

    os.kill(jobs.pid, signal.SIGKILL)
    wait_dead(busy["pid"], busy["helper"])


def test_ctrl_c_lets_handlers_and_their_subprocesses_finish(jobs, cluster, topic):
    jobs.start("--grace=100")
    jobs.send("patient", "use a pool", "spawn", "join")
    [patient] = jobs.wait_said("spawned")

    os.killpg(jobs.pid, signal.SIGINT)
    os.kill(patient["pid"], signal.SIGTERM)  # As systemd does.
    jobs.wait_ready(503)
    jobs.release()
    jobs.process.finish()
    cluster.wait_settled(topic)
    assert "Traceback" not in jobs.process.read("err")
    assert list(jobs.file("tmp").iterdir()) == []


def test_a_second_ctrl_c_kills_the_handlers(jobs):
    jobs.start("--grace=1000")
    jobs.send("slow", "wait")
    [slow] = jobs.wait_said("start")

    os.killpg(jobs.pid, signal.SIGINT)
    jobs.wait_logged("SIGINT")
    os.killpg(jobs.pid, signal.SIGINT)
    assert jobs.process.child.wait(WAIT) == 130
    wait_dead(slow["pid"])


def test_replaced_children_keep_their_counts_and_reuse_their_files(jobs):
    jobs.start("--max-tasks=2")
    for _ in range(8):
        jobs.send("same")

    assert len({it["pid"] for it in jobs.wait_said("end", 8)}) == 4
    assert jobs.metric("jobs_calls_total") == 8
    until("the supervisor's count", lambda: jobs.metric("event_processing_duration_seconds_count") == 8)
    # A child that is exiting, one with its last job, and the successor.
    assert 1 <= len(list(jobs.file("tmp").glob(f"*/counter_{jobs.pid}-*"))) <= 3


def test_a_crash_loop_slows_down_is_not_ready_and_uses_no_delivery(jobs):
    jobs.start("--max-tasks=1")
    jobs.file("patch").write_text("os.kill(os.getpid(), 9)")
    jobs.send("before")
    jobs.send("during")

    jobs.wait_logged("the next one starts in 0.2 s")
    assert jobs.get("/ready")[0] == 503
    jobs.file("patch").write_text("")
    assert [it["deliveries"] for it in jobs.wait_said("end", 2)] == [1, 1]
    jobs.wait_ready(200)


@pytest.mark.parametrize(
    ("patch", "message"),
    [("import missing", "cannot import"), ("queue = bus.queue('renamed')", "restart the worker")],
    ids=["broken", "changed"],
)
def test_a_child_with_unusable_code_stops_the_worker_gracefully(jobs, cluster, topic, patch, message):
    jobs.start("--max-tasks=1")
    jobs.file("patch").write_text(patch)
    jobs.send("last", "wait")

    jobs.wait_logged(message)
    jobs.release()
    assert jobs.process.child.wait(WAIT) == 1
    cluster.wait_settled(topic)


def test_a_deleted_queue_ends_the_command(jobs, cluster, topic):
    jobs.start()
    cluster.quipu("queue", "delete", "jobs", f"--topic={topic}", "--yes")
    assert jobs.process.child.wait(WAIT) == 1


SAGA = """
import asyncio, os, quipu
bus = quipu.Bus("shop")
flow = bus.flow("supervised")

@flow.step(attempts=int(os.environ["ATTEMPTS"]))
async def charge(order: dict) -> None:
    print("charging")
    await asyncio.sleep(1000)

@charge.undo
def refund(order: dict) -> None:
    print("refunded")
"""


def test_apply_stores_a_new_version_and_an_interrupted_step_is_undone(cluster, bus):
    (cluster.home / "saga.py").write_text(SAGA)
    for attempts, version in [("2", 1), ("1", 2)]:
        output = cluster.python("-m", "quipu", "saga:bus", "--apply", ATTEMPTS=attempts).finish()
        assert output == [f"flow supervised is at version {version}"]

    bus.flow("supervised").start({})
    for expected in ("charging", "refunded"):
        options = ["--processes=1", "--queues=supervised", "--grace=0"]
        worker = cluster.python("-m", "quipu", "saga", *options, ATTEMPTS="1")
        assert until(expected, worker.lines) == [expected]
        worker.stop()


@pytest.mark.parametrize("target", ["billing/consumer.py", "billing.consumer"], ids=["file", "module"])
def test_a_program_that_only_subscribes_gets_a_queue_with_its_name(cluster, bus, topic, target):
    file = cluster.home / "billing/consumer.py"
    file.parent.mkdir(exist_ok=True)
    file.write_text(f"from quipu.compat import subscribe; subscribe({topic!r})(lambda event: print('handled'))")
    bus.publish({}, topic=topic)

    worker = cluster.python("-m", "quipu", target)
    assert until("the handler", worker.lines) == ["handled"]
    assert "--processes 1 --concurrency 1" in worker.read("err")
    assert cluster.figure(topic, "queue") == ["billing.consumer"]


BUS = "import quipu; bus = quipu.Bus('shop')"
MISTAKES = [
    ("", "shop.typo", 2, "there is no module shop.typo"),
    ("", "typo.py", 2, "there is no file"),
    ("", "shop", 2, "shop has no quipu.Bus"),
    ("", "shop --processes=0", 2, "from 1 to 256"),
    ("import missing", "shop", 1, 'shop.py", line 1'),
    (f"{BUS}; bus.run()", "shop", 1, "runs the handlers itself"),
    (BUS, "shop:app", 2, "its buses: bus"),
    (BUS, "shop --queues=typo", 2, "typo"),
    (BUS, "shop --apply", 2, "no flow with steps"),
    (f"{BUS}; other = quipu.Bus('other')", "shop.py", 2, "append :bus or :other"),
]


@pytest.mark.parametrize(("source", "arguments", "code", "message"), MISTAKES)
def test_a_mistake_ends_the_command_without_a_node(tmp_path, source, arguments, code, message):
    (tmp_path / "shop.py").write_text(source)
    command = [sys.executable, "-m", "quipu", *arguments.split()]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=WAIT)

    assert message in result.stderr
    assert result.returncode == code
