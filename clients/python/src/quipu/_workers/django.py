"""Gives each handler what Django gives each request: usable database connections, and an empty query log.

Nothing here imports Django unless the application uses it.
"""

import os
import sys
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager
from importlib import import_module

from .._errors import log


def set_up() -> None:
    """Loads Django's applications, if the environment names settings."""
    if os.environ.get("DJANGO_SETTINGS_MODULE") and not is_set_up():
        import_module("django").setup()


def import_tasks() -> None:
    """Imports the module `tasks` of each installed application that has one."""
    if is_set_up():
        import_module("django.utils.module_loading").autodiscover_modules("tasks")


def is_set_up() -> bool:
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    return registry is not None and bool(registry.ready)


@contextmanager
def thread_connections() -> Generator[None]:
    """Surrounds a handler in a thread. Its connections stay open for `CONN_MAX_AGE`, unless they are broken."""
    if not is_set_up():
        yield
        return

    db = import_module("django.db")
    db.reset_queries()
    clean_up(db.close_old_connections)
    try:
        yield
    finally:
        clean_up(db.close_old_connections)


@asynccontextmanager
async def task_connections() -> AsyncGenerator[None]:
    """Surrounds a coroutine. As under ASGI, its queries run in a thread of its own, with that thread's connections.

    The connections are closed in that thread, so a cancelled handler ends only after its last query.
    """
    if not is_set_up():
        yield
        return

    db = import_module("django.db")
    sync = import_module("asgiref.sync")
    async with sync.ThreadSensitiveContext():
        try:
            yield
        finally:
            await sync.sync_to_async(clean_up)(db.connections.close_all)


def clean_up(close: Callable[[], None]) -> None:
    """A failure must not change the outcome of a handler."""
    try:
        close()
    except Exception:  # noqa: BLE001
        log.exception("cannot close Django's database connections")
