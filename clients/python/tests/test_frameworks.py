"""Handlers with Django and PostgreSQL, and with FastAPI under gunicorn."""

import http.client
import os
import signal
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from node import WAIT, until

PYTHONPATH = f"{Path(__file__).parent / 'apps'}:{os.environ['PYTHONPATH']}"
DJANGO_WORKERS = {
    "supervised": ["-m", "quipu", "clinic", "--processes=1", "--concurrency=1"],
    "embedded": ["-c", "import django; django.setup(); import clinic; clinic.bus.run(concurrency=1)"],
}


@pytest.fixture
def db(postgres):
    with psycopg.connect(postgres, autocommit=True) as db:
        db.execute("create table clinic_visit (id serial, deliveries int)")
        yield db
        db.execute("drop table clinic_visit")


def test_the_worker_finds_the_tasks_of_django_applications(cluster, bus, topic, tmp_path):
    (tmp_path / "gym.py").write_text("import quipu\nbus = quipu.Bus('gym')\nINSTALLED_APPS = ['dues']")
    (tmp_path / "dues").mkdir()
    handler = f"@bus.queue('q').on(topic={topic!r})\ndef charge(cents: int): print(cents)"
    (tmp_path / "dues/tasks.py").write_text(f"from gym import bus\n{handler}")

    bus.publish(120, topic=topic)
    variables = {"DJANGO_SETTINGS_MODULE": "gym", "PYTHONPATH": f"{tmp_path}:{PYTHONPATH}"}
    worker = cluster.python("-m", "quipu", "gym", "--processes=1", **variables)
    until("the charge", lambda: "120" in worker.lines())


@pytest.mark.parametrize("worker", DJANGO_WORKERS)
def test_django_survives_a_dropped_connection(cluster, bus, topic, postgres, db, worker):
    def deliveries():
        process.assert_running()
        return [it for (it,) in db.execute("select deliveries from clinic_visit")]

    def handle(total):
        for kind in ("thread", "coroutine"):
            bus.publish({}, topic=topic, type=kind)
        until(f"{total} visits", lambda: len(deliveries()) == total)
        cluster.wait_settled(topic)

    variables = {"DJANGO_SETTINGS_MODULE": "clinic_settings", "DATABASE": postgres, "TOPIC": topic}
    process = cluster.python(*DJANGO_WORKERS[worker], PYTHONPATH=PYTHONPATH, **variables)
    handle(total=2)

    connections = "from pg_stat_activity where application_name = 'clinic'"
    until("only the thread's connection", lambda: db.execute(f"select {connections}").rowcount == 1)
    db.execute(f"select pg_terminate_backend(pid, 60000) {connections}")
    handle(total=4)
    assert deliveries() == [1] * 4


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_each_gunicorn_worker_runs_handlers_and_finishes_them_at_a_stop(cluster, topic, options):
    address = cluster.reserve_address()
    command = ["-m", "gunicorn", "web:api", f"--bind={address}", "--workers=2", "-k", "uvicorn_worker.UvicornWorker"]
    server = cluster.python(*command, *options, PYTHONPATH=PYTHONPATH, TOPIC=topic)

    def wait_for_both(text):
        until(text, lambda: server.read("err").count(text) == 2 or server.assert_running())

    wait_for_both("Application startup complete")
    orders = range(12)  # More than one worker has slots for.
    for number in orders:
        with closing(http.client.HTTPConnection(address, timeout=WAIT)) as connection:
            connection.request("POST", f"/orders/{number}")
            assert connection.getresponse().status == 200
    until("all handlers", lambda: len(server.lines()) == len(orders))

    server.child.send_signal(signal.SIGTERM)
    wait_for_both("Waiting for application shutdown")
    (cluster.home / f"{topic}.release").touch()
    numbers, workers = zip(*map(str.split, server.finish()))
    assert sorted(map(int, numbers)) == list(orders)
    assert len(set(workers)) == 2
    cluster.wait_settled(topic)
