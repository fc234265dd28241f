"""The drill's programs on the Python package. The readers print the value of each event."""

import asyncio
import itertools
import os
import sys
import time

import quipu


def show(event: quipu.Event) -> None:
    sys.stdout.write(f"{event.payload}\n")


def stream() -> None:
    for event in quipu.stream("numbers"):
        show(event)


def queue() -> None:
    # The filter skips the load, with which Python could not keep up.
    quipu.subscribe("numbers", show, queue="python", order="none", lock=10, types=["Checked"])
    quipu.run(concurrency=8)


def engine() -> quipu.WorkflowEngine:
    def ship(context, data) -> None:
        # Every second saga is still running at the backup point.
        if data["number"] % 2 and not os.path.exists("restored"):
            raise quipu.Defer(2)

    sagas = quipu.WorkflowEngine()
    steps = [quipu.WorkflowStep(step_id=it, action=it) for it in ("reserve", "ship")]
    sagas.register_workflow(quipu.WorkflowDefinition(workflow_id="orders", steps=steps))
    sagas.register_action("reserve", lambda *_: time.sleep(0.2))
    sagas.register_action("ship", ship)
    return sagas


def work() -> None:
    asyncio.run(engine().run())


def start() -> None:
    sagas = engine()
    for number in itertools.count():
        print(asyncio.run(sagas.start_workflow("orders", "north", {"number": number})))
        time.sleep(0.3)


if __name__ == "__main__":
    {"stream": stream, "queue": queue, "work": work, "start": start}[sys.argv[1]]()
