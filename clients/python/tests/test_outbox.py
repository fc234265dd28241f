"""`outbox=` with every kind of connection, PostgreSQL and the relay."""

import asyncio
import inspect
import re
from contextlib import AsyncExitStack, suppress
from functools import partial

import asyncpg
import psycopg
import pytest
import sqlalchemy
from django.conf import settings
from django.db import connection, connections, transaction
from node import ROOT, until
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as alchemy

import quipu
from quipu._events.outbox import ASYNC, BLOCKING, kind_of

# It cannot reach a node.
offline = quipu.Bus("shop", url="http://127.0.0.1:1")
PAYLOAD = bytes(range(256))
NOTE = "süd \\ %s :key '"


class Rollback(Exception):
    pass


@pytest.fixture
def db(cluster, postgres):
    with psycopg.connect(postgres, autocommit=True) as db:
        db.execute("\n".join(cluster.quipu("outbox", "schema")))
        db.execute("TRUNCATE quipu_outbox, quipu_outbox_lease")
        yield db


@pytest.fixture
def relay(cluster, postgres, db):
    """A function that runs the relay until the table is empty."""

    def run():
        process = cluster.start(["quipu", "outbox", "run"], QUIPU_POSTGRES=postgres)
        until("the relay", lambda: process.assert_running() or not db.execute("SELECT FROM quipu_outbox").rowcount)
        process.stop()

    return run


async def enter(stack, manager):
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


def engine(url, driver, create=sqlalchemy.create_engine, **options):
    return create(url.replace(":", f"+{driver}:", 1), poolclass=sqlalchemy.NullPool, **options)


async def connect_all(stack, url):
    """Pairs of a connection, and the function that begins its transaction."""
    pool = await enter(stack, asyncpg.create_pool(url, min_size=1))
    single = await asyncpg.connect(url)
    stack.push_async_callback(single.close)
    drivers = [single, await enter(stack, pool.acquire())]
    for autocommit in (False, True):
        drivers.append(await enter(stack, psycopg.connect(url, autocommit=autocommit)))
        drivers.append(await enter(stack, await psycopg.AsyncConnection.connect(url, autocommit=autocommit)))

    layers = []
    for driver in ("psycopg", "psycopg2"):
        bind = engine(url, driver)
        sessions = orm.sessionmaker(bind)
        layers += [await enter(stack, bind.connect()), sessions(), orm.scoped_session(sessions)]
    for driver in ("psycopg", "asyncpg"):
        bind = engine(url, driver, alchemy.create_async_engine)
        sessions = alchemy.async_sessionmaker(bind)
        scoped = alchemy.async_scoped_session(sessions, asyncio.current_task)
        layers += [await enter(stack, bind.connect()), sessions(), scoped]

    login = {"HOST": "127.0.0.1", "PORT": sqlalchemy.make_url(url).port, "USER": "postgres", "NAME": "postgres"}
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **login}})
    stack.callback(connections.close_all)

    return [
        *((it, it.transaction) for it in drivers),
        *((it, it.begin) for it in layers),
        *((it, transaction.atomic) for it in (connection, connections["default"])),
    ]


async def try_all_cases(db, begin, topic, number):
    async def publish(form, case):
        result = form.publish(PAYLOAD, topic=topic, key=f"{number} {case}", headers={"note": NOTE}, outbox=db)
        return await result if inspect.isawaitable(result) else result

    right, wrong = (offline.aio, offline) if kind_of(db) in ASYNC else (offline, offline.aio)
    with pytest.raises(ValueError, match="not in a transaction"):
        await publish(right, "no transaction")

    with suppress(Rollback):
        async with AsyncExitStack() as stack:
            await enter(stack, begin())
            await publish(right, "rollback")
            raise Rollback

    async with AsyncExitStack() as stack:
        await enter(stack, begin())
        with pytest.raises(TypeError, match="which (blocks|is async)"):
            await publish(wrong, "wrong form")
        return await publish(right, "commit")


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_every_kind_of_connection_publishes_only_what_it_commits(cluster, bus, topic, postgres, relay, monkeypatch):
    async def main():
        async with AsyncExitStack() as stack:
            pairs = await connect_all(stack, postgres)
            assert {kind_of(db) for db, _ in pairs} == {*BLOCKING, *ASYNC}
            return [await try_all_cases(db, begin, topic, number) for number, (db, begin) in enumerate(pairs)]

    monkeypatch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "true")
    committed = asyncio.run(main())
    cluster.create_topic(topic, 1)
    relay()

    stored = [it for page in bus.read(bytes, topic=topic) for it in page]
    assert {meta.key: meta.id for _, meta in stored} == {f"{n} commit": it.id for n, it in enumerate(committed)}
    assert {(value, meta.source, meta.headers["note"]) for value, meta in stored} == {(PAYLOAD, "shop", NOTE)}


def test_autocommit_of_sqlalchemy_is_no_transaction(postgres, db):
    async def publish(driver):
        async with engine(postgres, driver, alchemy.create_async_engine, isolation_level="AUTOCOMMIT").begin() as it:
            await offline.aio.publish(1, topic="t", outbox=it)

    for driver in ("psycopg", "asyncpg"):
        pytest.raises(ValueError, asyncio.run, publish(driver)).match("AUTOCOMMIT")
    for driver in ("psycopg", "psycopg2"):
        with engine(postgres, driver, isolation_level="AUTOCOMMIT").begin() as it:
            pytest.raises(ValueError, offline.publish, 1, topic="t", outbox=it).match("AUTOCOMMIT")


def test_bad_input_inserts_nothing_and_leaves_the_transaction_usable(db):
    publish = partial(offline.publish, 1, topic="t", outbox=db)
    with db.transaction():
        pytest.raises(TypeError, publish, outbox=db.cursor()).match("pass a connection")
        pytest.raises(ValueError, publish, handled_by="q").match("handled_by")
        pytest.raises(ValueError, publish, key="k" * 2049).match("2048")
        pytest.raises(ValueError, publish, headers={"a": "x" * 65536}).match("65536")
        pytest.raises(ValueError, offline.publish_many, [1, quipu.Message(2, key="\0")], topic="t", outbox=db)
        offline.publish_many([3, 4], topic="t", outbox=db)
    assert db.execute("SELECT payload FROM quipu_outbox ORDER BY n").fetchall() == [(b"3",), (b"4",)]


def test_a_ticket_cancels_a_reminder_before_and_after_the_relay_publishes_it(cluster, bus, topic, db, relay):
    seen = []

    @bus.queue("reminders").on(topic=topic)
    def remind(name: str):
        seen.append(name)

    def schedule(name, after):
        with db.transaction():
            return [offline.publish(name, topic=topic, key=it, after=after, outbox=db).ticket for it in (None, name)]

    cluster.create_topic(topic, 6)
    with bus.running():
        cluster.wait_settled(topic)
        for ticket in schedule("early", 3600):
            bus.cancel(ticket)
        late = schedule("late", 3600)
        schedule("kept", 1)
        relay()
        until("two delayed events", lambda: len(seen) == 2 and cluster.figure(topic, "delayed") == [2])

        for ticket in late:
            bus.cancel(ticket)
        until("no delayed event", lambda: cluster.figure(topic, "delayed") == [0])
    assert seen == ["kept", "kept"]


def test_the_program_of_the_guide(cluster, topic, postgres, db, relay):
    page = (ROOT / "docs/how-to/outbox.md").read_text(encoding="utf-8")
    (program,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    cluster.create_topic(topic, 1)
    db.execute(f"CREATE TABLE {topic} (id text)")

    cluster.python("-c", program.replace("orders", topic), DATABASE_URL=postgres).finish()
    relay()
    (event,) = cluster.events(topic)
    assert (event["key"], event["envelope"]["type"], event["value"]) == ("A-2", "OrderPlaced", {"id": "A-2"})
