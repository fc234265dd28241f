"""What each scenario's run.py uses to start its programs, check the outcome, and stop them again."""

import atexit
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# The scenario's folder, and the working directory of its programs.
FOLDER = Path(sys.argv[0]).resolve().parent
WORK = Path(tempfile.mkdtemp(prefix="quipu-example-"))
# In seconds.
WAIT = 90
# The exit code of `quipu` while the cluster is unavailable, as during an election.
UNAVAILABLE = 5
COMMANDS = {"quipu": ["quipu"], "quipu-worker": [sys.executable, "-m", "quipu"]}
programs = []

os.environ["PYTHONUNBUFFERED"] = "1"
# It would give all services the same queue.
os.environ.pop("QUIPU_SERVICE", None)


class Program:
    """A Python file of the scenario, `quipu` or `quipu-worker`, running in the background."""

    def __init__(self, name, *arguments):
        self.name = " ".join([name, *map(str, arguments)])
        self.out, self.err = (WORK / f"{len(programs)}.{it}" for it in ("out", "err"))
        command = COMMANDS.get(name, [sys.executable, FOLDER / name])
        with open(self.out, "w") as out, open(self.err, "w") as err:
            self.process = subprocess.Popen(
                [*command, *arguments], cwd=WORK, stdin=subprocess.DEVNULL, stdout=out, stderr=err
            )
        programs.append(self)

    def lines(self, containing=""):
        """The complete lines that it has printed so far."""
        if self.process.poll():
            sys.exit(f"`{self.name}` exited with {self.process.returncode}:\n{self.err.read_text()}")
        return [it for it in self.out.read_text().split("\n")[:-1] if containing in it]

    def finish(self):
        """Waits for its successful exit, and returns its lines."""
        expect(f"the exit of `{self.name}`", lambda: self.process.poll() is not None, True)
        return self.lines()

    def stop(self):
        self.process.terminate()
        self.finish()

    def kill(self):
        self.process.kill()
        self.process.wait()


def quipu(*arguments):
    """Runs a `quipu` command that is safe to repeat, and returns the JSON documents that it prints."""
    for _ in range(5):
        command = Program("quipu", *arguments, "--output=json")
        if command.process.wait() != UNAVAILABLE:
            break
    text, documents = "\n".join(command.lines()), []
    while text := text.strip():
        document, end = json.JSONDecoder().raw_decode(text)
        documents.append(document)
        text = text[end:]
    return documents


def expect(what, observe, expected):
    """Waits until `observe()` returns `expected`, and returns that. Exits with an error after `WAIT`."""
    deadline = time.monotonic() + WAIT
    while (observed := observe()) != expected:
        if time.monotonic() > deadline:
            logs = [f"--- {it.name}\n{log[-1000:]}" for it in programs if (log := it.err.read_text())]
            sys.exit("\n".join([*logs[-5:], f"FAILED: {what}: expected {expected}, but got {observed}"]))
        time.sleep(0.1)
    return observed


def check(what, observed, expected):
    """Returns `observed`, or exits with an error if it is not `expected`."""
    if observed != expected:
        sys.exit(f"FAILED: {what}: expected {expected}, but got {observed}")
    return observed


def wait_handled(topic, queue):
    """Waits until a service has settled every event of a topic."""

    def states():
        return [it["state"] for it in quipu("queue", "list", f"--topic={topic}")[0] if it["queue"] == queue]

    expect(f"the queue {queue}", states, ["empty"])


def new_id(prefix):
    """Each run has its own ids, so that it can tell its events from those of earlier runs."""
    return f"{prefix}-{random.randrange(100_000, 1_000_000)}"


def say(text, *lines):
    print(text, *(f"    {it}" for it in lines), sep="\n", flush=True)


def begin():
    """Exits with advice unless both `quipu` and the Python package reach a node."""
    try:
        from quipu import Bus, QuipuError
    except ImportError:
        sys.exit(f"the Python package is missing: run `pip install {FOLDER.parents[1] / 'clients/python'}`")
    if not shutil.which("quipu"):
        sys.exit("the program `quipu` is not on the PATH")
    probe = Program("quipu", "topic", "list")
    if probe.process.wait():
        sys.exit(probe.err.read_text().strip())
    try:
        Bus("story").store("no-such-store").events("none")
    except QuipuError as error:
        sys.exit(f"{error}\nset QUIPU_URL to the console URL that `quipu dev` has printed")


@atexit.register
def end():
    for program in programs:
        program.kill()
    shutil.rmtree(WORK)


signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
signal.signal(signal.SIGINT, lambda *_: sys.exit(130))
