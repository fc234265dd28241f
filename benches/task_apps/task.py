"""The task and the publisher that all contenders of `benches/tasks.py` share."""

import os
import sys
import time

QUEUE = os.environ["QUEUE"]
PADDING = "x" * 200
# Lets the acknowledgement of one task finish before the next is published.
PAUSE = 0.01

times = os.open(f"{QUEUE}.times", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)


def run(sent: float) -> None:
    """Notes when the task was published and when it ran. All processes share the monotonic clock."""
    os.write(times, f"{sent} {time.monotonic()}\n".encode())


def main(fill, publish) -> None:
    """`fill N` publishes a backlog. `single N` publishes each task after the previous one has run."""
    mode, count = sys.argv[1:]
    if mode == "fill":
        return fill(int(count))

    for _ in range(int(count)):
        size = os.fstat(times).st_size
        publish(time.monotonic())
        while os.fstat(times).st_size == size:
            time.sleep(PAUSE)
        time.sleep(PAUSE)
