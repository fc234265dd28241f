"""Handlers that misbehave as each event asks. They print what they do, and wait for files that the test creates."""

import asyncio
import ctypes
import fcntl
import json
import multiprocessing
import os
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

from prometheus_client import Counter

import quipu

TOPIC = os.environ["TOPIC"]
TIMEOUT = float(os.environ["TIMEOUT"])

bus = quipu.Bus("jobs")
queue = bus.queue("jobs", order="key", first_pause=0.01, **json.loads(os.environ["SETTINGS"]))
calls = Counter("jobs_calls", "A metric of the application")

# A test changes this file to change the children that start later.
if (patch := Path(f"{TOPIC}.patch")).exists():
    exec(patch.read_text())  # noqa: S102


def say(what, meta, **more):
    line = {"what": what, "key": meta.key, "deliveries": meta.deliveries, "pid": os.getpid(), **more}
    os.write(1, f"{json.dumps(line)}\n".encode())


@contextmanager
def exclusive(meta):
    """The system releases this lock only when the handler has ended or its process is dead."""
    with open(f"{TOPIC}.{meta.key}.lock", "w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("overlap", meta)
        calls.inc()
        say("start", meta)
        yield
        say("end", meta)


def wait_for_release():
    while not Path(f"{TOPIC}.release").exists():
        time.sleep(0.02)


@queue.on(topic=TOPIC, type="limited", timeout=TIMEOUT)
@queue.on(topic=TOPIC, type="thread")
def in_thread(actions: list[str], meta: quipu.Meta) -> None:
    wait = f"until [ -e {TOPIC}.release ]; do sleep 0.05; done"
    with exclusive(meta):
        for action in actions:
            match action:
                case "wait":
                    wait_for_release()
                case "spawn":
                    helper = subprocess.Popen(wait, shell=True)
                    say("spawned", meta, helper=helper.pid)
                case "join":
                    assert helper.wait() == 0
                case "hold the GIL":
                    ctypes.PyDLL(None).system(f"touch {TOPIC}.held; {wait}".encode())
                case "use a pool":
                    for method in ("fork", "forkserver"):
                        with multiprocessing.get_context(method).Pool(1) as pool:
                            pool.apply(os.getpid)
                            pool.apply_async(time.sleep, [1000])
                case "exit":
                    os._exit(7)


@queue.on(topic=TOPIC, type="coroutine", timeout=TIMEOUT)
async def in_coroutine(actions: list[str], meta: quipu.Meta) -> None:
    with exclusive(meta):
        try:
            if "block" in actions:
                wait_for_release()
            if "offload" in actions:
                await asyncio.to_thread(wait_for_release)
            await asyncio.Event().wait()
        finally:
            say("cancelled", meta)
