"""Runs `typed/shop.py` under gunicorn, with PostgreSQL."""

import json
import os
from pathlib import Path

import psycopg
import pytest
from node import until


@pytest.fixture
def python(cluster):
    path = f"{Path(__file__).with_name('typed')}:{os.environ['PYTHONPATH']}"
    return lambda *arguments: cluster.python(*arguments, PYTHONPATH=path)


def test_the_web_application_publishes_handles_and_runs_its_saga(cluster, python, bus):
    address = cluster.reserve_address()
    options = ["--preload", "--workers=2", "--worker-class=uvicorn_worker.UvicornWorker", f"--bind={address}"]
    server = python("-m", "gunicorn", *options, "shop:api")
    until("both workers", lambda: server.read("err").count("startup complete") == 2)
    cluster.wait_settled("orders")

    # The route allows only 2 s, which an overloaded machine can exceed.
    curl = ["curl", "--silent", "--fail", "--retry", "6", "--json", json.dumps({"id": "A-1", "cents": 120})]
    assert cluster.run([*curl, f"{address}/orders"]) == ['"A-1"']
    bus.publish(b"\xff\x00", topic="scans", tenant="north", headers={"language": "fr"})

    effects = {"confirmed A-1", "charged 120", "read ff00 in fr for north"}
    until("all effects", lambda: set(server.lines()) == effects)
    assert bus.flow("checkout").wait("A-1", timeout=120) == "COMPLETED"
    server.stop()


def test_the_unit_test_the_outbox_the_store_and_the_projection(cluster, python, empty_database):
    program = f"""
import psycopg, shop

db = psycopg.connect("{empty_database}", autocommit=True)
shop.test_confirm()
shop.remind(db, shop.Reminder("A-1"))
shop.pay("ana", 700)
shop.pay("ana", 700)
shop.project(db)
"""
    with psycopg.connect(empty_database, autocommit=True) as db:
        db.execute("\n".join(cluster.quipu("outbox", "schema")))
        db.execute("CREATE TABLE shop_totals AS SELECT 0 AS cents, NULL::text AS position")
        shop = python("-c", program)

        until("the totals", lambda: shop.lines() and db.execute("SELECT cents FROM shop_totals").fetchone() == (1000,))
        assert db.execute("SELECT topic FROM quipu_outbox").fetchall() == [("reminders",)]
