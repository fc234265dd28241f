"""The drill's programs on the Python package. The readers print the value of each event."""

import itertools
import os
import sys
import time
from typing import Any

import quipu

bus = quipu.Bus("drill")


def show(value: bytes) -> None:
    sys.stdout.write(f"{value.decode()}\n")


def read() -> None:
    for page in bus.read(bytes, topic="numbers", follow=True):
        for value in page.events:
            show(value)


def queue() -> None:
    # The filter skips the load, with which Python could not keep up.
    checked = bus.queue("python", order="none", lock=10, types={"Checked"})
    checked.on(topic="numbers")(show)
    bus.run(concurrency=8)


def orders() -> quipu.Flow[Any]:
    flow = bus.flow("orders", dict)

    @flow.step
    def reserve(order: dict) -> None:
        time.sleep(0.2)

    @flow.step
    def ship(order: dict) -> None:
        # Every second saga is still running at the backup point.
        if order["number"] % 2 and not os.path.exists("restored"):
            raise quipu.Defer(2)

    return flow


def work() -> None:
    orders()
    bus.run()


def start() -> None:
    flow = orders()
    flow.apply()
    for number in itertools.count():
        print(flow.start({"number": number}, tenant="north"))
        time.sleep(0.3)


if __name__ == "__main__":
    {"read": read, "queue": queue, "work": work, "start": start}[sys.argv[1]]()
