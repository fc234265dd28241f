"""The task on `quipu-worker`, with the defaults of a queue."""

import os
from dataclasses import dataclass

import quipu
import task

bus = quipu.Bus("bench")


@quipu.event(topic=task.QUEUE)
@dataclass
class Work:
    sent: float
    padding: str


def work(event: Work) -> None:
    task.run(event.sent)


async def work_async(event: Work) -> None:
    task.run(event.sent)


bus.queue(task.QUEUE, start="earliest").on(work_async if "ASYNC" in os.environ else work)


def fill(count: int) -> None:
    bus.publish_many([Work(0, task.PADDING)] * count)


if __name__ == "__main__":
    task.main(fill, lambda sent: bus.publish(Work(sent, task.PADDING)))
