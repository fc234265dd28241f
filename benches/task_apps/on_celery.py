"""The task on Celery, as durable as on Quipu: a quorum queue, publisher confirms and late acknowledgements."""

import os
import time

import task
from celery import Celery

app = Celery("bench", broker=os.environ["BROKER"])
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    task_acks_late=True,
    task_default_queue=task.QUEUE,
    task_default_queue_type="quorum",
    task_ignore_result=True,
    task_reject_on_worker_lost=True,
    worker_disable_rate_limits=True,
    worker_enable_remote_control=False,
)


@app.task(name="work")
def work(sent: float, padding: str) -> None:
    task.run(sent)


def fill(count: int) -> None:
    """This is not measured, so it waits for the whole backlog instead of each confirm."""
    with app.connection_for_write(transport_options={"confirm_publish": False}) as connection:
        producer = app.amqp.Producer(connection, auto_declare=False)
        for _ in range(count):
            work.apply_async((0, task.PADDING), producer=producer)
        while connection.default_channel.queue_declare(task.QUEUE, passive=True).message_count < count:
            time.sleep(0.05)


if __name__ == "__main__":
    task.main(fill, lambda sent: work.delay(sent, task.PADDING))
