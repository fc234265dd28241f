"""The parts of `shop.py` that belong to the application. They print their effects."""

import sys
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from psycopg import Connection

import quipu

tenant: ContextVar[str | None] = ContextVar("tenant")


@quipu.event(topic="reminders")
@dataclass
class Reminder:
    order: str


@quipu.event(topic="accounts")
@dataclass
class Debited:
    cents: int


@dataclass
class Balance:
    cents: int = 1000

    def apply(self, event: Debited) -> None:
        self.cents -= event.cents

    def debit(self, cents: int) -> Debited:
        return Debited(min(cents, self.cents))


def report(line: str) -> None:
    # `print` writes twice, so the lines of two threads could mix.
    sys.stdout.write(f"{line}\n")


class Bank:
    def charge(self, cents: int, key: str) -> str:
        report(f"charged {cents}")
        return key

    def refund(self, key: str) -> None:
        report(f"refunded {key}")


bank = Bank()


async def send_mail(order: str, once: str) -> None:
    report(f"confirmed {order}")


def recognise(image: bytes, language: str) -> None:
    report(f"read {image.hex()} in {language} for {tenant.get()}")


@contextmanager
def use_tenant(name: str | None) -> Generator[None]:
    token = tenant.set(name)
    try:
        yield
    finally:
        tenant.reset(token)


def load_position(db: Connection) -> str | None:
    row = db.execute("SELECT position FROM shop_totals").fetchone()
    return str(row[0]) if row and row[0] else None


def save_position(db: Connection, position: str) -> None:
    db.execute("UPDATE shop_totals SET position = %s", [position])


def add_totals(db: Connection, events: Sequence[Debited]) -> None:
    db.execute("UPDATE shop_totals SET cents = cents + %s", [sum(it.cents for it in events)])
