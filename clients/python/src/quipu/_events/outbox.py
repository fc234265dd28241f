"""Inserts records into the table that `quipu outbox run` publishes, in the caller's transaction.

No database library is a dependency, so a connection is recognised by the names of its classes.
"""

import importlib
import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from .._calls.io import is_blocking
from .envelope import Record

# The headers are passed as text, so that a JSON codec of the connection does not encode them again.
INSERT = "INSERT INTO quipu_outbox (topic, key, headers, payload) VALUES ({}, {}, CAST(CAST({} AS text) AS jsonb), {})"
INSERT_DBAPI = INSERT.format("%s", "%s", "%s", "%s")

# The constraints of the table.
BYTES_MAX = {"topic": 255, "key": 2048, "headers": 65536}
# libpq's status of a connection outside a transaction.
TRANSACTION_IDLE = 0


class Row(NamedTuple):
    topic: str
    key: str | None
    headers: str
    payload: bytes


async def insert(connection: object, records: Sequence[Record]) -> None:
    """Runs on the caller's side. Errors of the database are those of its library."""
    rows = [new_row(it) for it in records]
    kind = kind_of(connection)

    if is_blocking():
        if kind in ASYNC:
            raise TypeError(f"`outbox` is a {kind}, which is async: await this call on `bus.aio`")
        BLOCKING[kind](connection, rows)
    else:
        if kind in BLOCKING:
            raise TypeError(f"`outbox` is a {kind}, which blocks: call this on `bus`, in the transaction's thread")
        await ASYNC[kind](connection, rows)


def new_row(record: Record) -> Row:
    """Checks what PostgreSQL would reject, because its error would abort the caller's transaction."""
    row = Row(record.topic, record.key, json.dumps(record.headers, ensure_ascii=False), record.value)

    for column, limit in BYTES_MAX.items():
        size = len((getattr(row, column) or "").encode())
        if size > limit:
            raise ValueError(f"the outbox accepts {limit} bytes as `{column}`, and the event has {size}: use fewer")

    for text in (record.topic, record.key or "", *record.headers, *record.headers.values()):
        if "\0" in text:
            raise ValueError(f"the outbox cannot store the NUL character in {text!r:.100}: remove it")
    return row


def kind_of(connection: object) -> str:
    for base in connection.__class__.__mro__:
        package = base.__module__.partition(".")[0]
        kind = f"{package}.{base.__name__}"
        if kind in BLOCKING or kind in ASYNC:
            return kind
    raise TypeError(
        f"`outbox` is a {type(connection).__name__}: "
        "pass a connection of psycopg, asyncpg, SQLAlchemy or Django, or a session of SQLAlchemy"
    )


def require_transaction(is_open: bool, statement: str) -> None:
    """A transaction that the insert itself began would not contain the change, and might never be committed."""
    if not is_open:
        raise ValueError(f"`outbox` is not in a transaction: publish inside `{statement}`, together with the change")


def insert_psycopg(connection: Any, rows: list[Row]) -> None:
    require_transaction(connection.info.transaction_status != TRANSACTION_IDLE, "with connection.transaction()")
    with connection.cursor() as cursor:
        cursor.executemany(INSERT_DBAPI, rows)


async def insert_psycopg_async(connection: Any, rows: list[Row]) -> None:
    require_transaction(connection.info.transaction_status != TRANSACTION_IDLE, "async with connection.transaction()")
    async with connection.cursor() as cursor:
        await cursor.executemany(INSERT_DBAPI, rows)


async def insert_asyncpg(connection: Any, rows: list[Row]) -> None:
    require_transaction(connection.is_in_transaction(), "async with connection.transaction()")
    await connection.executemany(INSERT.format("$1", "$2", "$3", "$4"), rows)


def insert_django(connection: Any, rows: list[Row]) -> None:
    require_transaction(connection.in_atomic_block, "with transaction.atomic()")
    with connection.cursor() as cursor:
        cursor.executemany(INSERT_DBAPI, rows)


def insert_sqlalchemy(connection: Any, rows: list[Row]) -> None:
    require_transaction(connection.in_transaction(), "with connection.begin()")
    if getattr(connection.connection.dbapi_connection, "autocommit", False):
        raise ValueError("`outbox` is not in a transaction, because its isolation level is AUTOCOMMIT: use another")

    statement = importlib.import_module("sqlalchemy").text(INSERT.format(":topic", ":key", ":headers", ":payload"))
    if rows:
        connection.execute(statement, [it._asdict() for it in rows])


def insert_session(session: Any, rows: list[Row]) -> None:
    require_transaction(session.in_transaction(), "with session.begin()")
    # The rows of a key are in order only if the change has locked its entity before the insert.
    session.flush()
    insert_sqlalchemy(session.connection(), rows)


BLOCKING: dict[str, Callable[[Any, list[Row]], None]] = {
    "psycopg.Connection": insert_psycopg,
    "django.BaseDatabaseWrapper": insert_django,
    "django.ConnectionProxy": insert_django,
    "sqlalchemy.Connection": insert_sqlalchemy,
    "sqlalchemy.Session": insert_session,
    "sqlalchemy.scoped_session": lambda scope, rows: insert_session(scope(), rows),
}
ASYNC: dict[str, Callable[[Any, list[Row]], Awaitable[None]]] = {
    "psycopg.AsyncConnection": insert_psycopg_async,
    "asyncpg.Connection": insert_asyncpg,
    "asyncpg.PoolConnectionProxy": insert_asyncpg,
    "sqlalchemy.AsyncConnection": lambda connection, rows: connection.run_sync(insert_sqlalchemy, rows),
    "sqlalchemy.AsyncSession": lambda session, rows: session.run_sync(insert_session, rows),
    "sqlalchemy.async_scoped_session": lambda scope, rows: scope().run_sync(insert_session, rows),
}
