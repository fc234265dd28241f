"""Both type checkers must reject each line of the function `mistakes`."""

from shop import Placed, accounts, bus, charge, checkout, confirm, mail
from shop_domain import Balance, Debited

import quipu
from quipu.testing import Fake


def takes_another_input(debit: Debited, task: quipu.Task) -> None: ...


def does_not_yield(meta: quipu.Meta) -> None: ...


async def mistakes(order: Placed, meta: quipu.Meta, task: quipu.Task) -> None:
    quipu.Bus()
    bus.publish(order, timout=2)
    bus.publish(order, after="1h")
    bus.publish(order, at=5)
    bus.publish(order, headers={"attempt": 1})
    print(bus.publish(order).tickets)
    await bus.publish(order)
    bus.aio.publish(order)
    await bus.aio.publish(order, timout=2)
    bus.cancel(bus.publish(order, after=5))
    bus.queue("mail", order="keys")
    bus.queue("mail", types="Placed")
    bus.run(only="mail")
    bus.middleware(does_not_yield)
    mail.on(timeout="20s")
    await confirm("A-1", meta)
    meta.tenant.upper()
    checkout.start("A-1")
    await checkout.aio.start(Debited(1))
    checkout.step(attempts="3")
    checkout.step(attempts=3)(takes_another_input)
    charge.undo(takes_another_input)
    print(task.output(charge) + 1)
    accounts.append("ana", [Debited(1)])
    accounts.append("ana", [Debited(1)], expected="latest")
    print(accounts.load("ana", Balance)[0].dollars)
    print((await accounts.aio.load("ana", Balance))[0].dollars)
    print(next(accounts.read(Debited)).events[0].dollars)
    list(accounts.aio.read(Debited))
    print(Fake(bus).deliver(order) == "acked")
