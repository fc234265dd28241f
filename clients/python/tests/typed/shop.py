"""A small shop that uses every part of the package. `test_example.py` runs it, and `test_types.py` checks its types."""

from collections.abc import Iterator

from fastapi import FastAPI
from psycopg import Connection
from pydantic import BaseModel
from shop_domain import (
    Balance,
    Debited,
    Reminder,
    add_totals,
    bank,
    load_position,
    recognise,
    save_position,
    send_mail,
    use_tenant,
)

import quipu
from quipu.testing import Fake

bus = quipu.Bus("shop")
mail = bus.queue("mail", order="key", max_deliveries=8)


@quipu.event(topic="orders", key="id")
class Placed(BaseModel):
    id: str
    cents: int


@mail.on(timeout=20)
async def confirm(order: Placed, meta: quipu.Meta) -> None:
    await send_mail(order.id, once=meta.id)


@mail.on(topic="scans", timeout=600)
def read_scan(image: bytes, meta: quipu.Meta) -> None:
    recognise(image, meta.headers["language"])


@bus.middleware
def tenant(meta: quipu.Meta) -> Iterator[None]:
    with use_tenant(meta.tenant):
        yield


checkout = bus.flow("checkout", Placed)


@checkout.step(attempts=3)
def charge(order: Placed, task: quipu.Task) -> str:
    return bank.charge(order.cents, key=task.effect_key)


@charge.undo
def refund(order: Placed, task: quipu.Task) -> None:
    bank.refund(key=task.step_effect_key)


api = FastAPI(lifespan=bus.lifespan)


@api.post("/orders")
async def place(order: Placed) -> str:
    await bus.aio.publish(order, timeout=2)
    return await checkout.aio.start(order, key=order.id)


def remind(db: Connection, reminder: Reminder) -> quipu.Ticket:
    with db.transaction():
        return bus.publish(reminder, after=86400, outbox=db).ticket


accounts = bus.store("accounts")


def pay(account: str, cents: int) -> None:
    state, revision = accounts.load(account, Balance)
    accounts.append(account, [state.debit(cents)], expected=revision)


def project(db: Connection) -> None:
    for page in accounts.read(Debited, after=load_position(db), follow=True):
        with db.transaction():
            add_totals(db, page.events)
            save_position(db, page.position)


def test_confirm() -> None:
    assert Fake(bus).deliver(Placed(id="A-1", cents=120)) == "ack"
