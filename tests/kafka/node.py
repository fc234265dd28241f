"""A `quipu dev` process, and the programs that a test runs against it."""

import json
import os
import signal
import socket
import struct
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Callable, NamedTuple

ROOT = Path(__file__).resolve().parents[2]
QUIPU = Path(os.environ.get("QUIPU_BIN", Path.home() / ".cache/quipu/target/debug/quipu")).absolute()
# Timeout of every wait, in seconds. It is long because the tests share the machine with others.
WAIT = 120


def until(what: str, condition: Callable[[], object]) -> None:
    """Polls until the condition is true."""
    deadline = time.monotonic() + WAIT
    while not condition():
        assert time.monotonic() < deadline, f"waited {WAIT} s for {what}"
        time.sleep(0.1)


def assert_equal(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.2000}\nbut got {actual!r:.2000}"


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{it.getsockname()[1]}" for it in sockets]


class Process:
    """A running program. Its output goes to files, so that it never blocks on a full pipe."""

    def __init__(self, command: list, home: Path, environment: dict[str, str], stdin: str = ""):
        self.name = " ".join(map(str, command))
        self.files = Path(tempfile.mkdtemp(dir=home))
        (self.files / "in").write_text(stdin, encoding="utf-8")
        with ExitStack() as stack:
            modes = {"in": "rb", "out": "wb", "err": "wb"}
            source, out, err = (stack.enter_context(open(self.files / it, modes[it])) for it in modes)
            self.child = subprocess.Popen(
                command, stdin=source, stdout=out, stderr=err, cwd=home, env=environment, start_new_session=True
            )

    def read(self, name: str) -> str:
        return (self.files / name).read_text(encoding="utf-8", errors="replace")

    def lines(self) -> list[str]:
        """The complete lines that the program has printed. It must still be running."""
        assert self.child.poll() is None, f"{self.name} exited with {self.child.returncode}"
        return self.read("out").split("\n")[:-1]

    def finish(self) -> list[str]:
        """Waits until the program exits successfully, and returns the lines that it printed."""
        assert self.child.wait(WAIT) == 0, f"{self.name} exited with {self.child.returncode}"
        return self.read("out").splitlines()

    def kill(self) -> None:
        """Sends SIGKILL to the program and its children."""
        if self.child.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()

    def output(self) -> str:
        return f"--- {self.name:.300}\n{self.read('out')[-500:]}{self.read('err')[-3000:]}"


class Batch(NamedTuple):
    """Fields from the header of a stored batch."""

    size: int
    codec: int
    producer_id: int


class Node:
    """A development node on free ports. `servers` is its Kafka address."""

    def __enter__(self) -> "Node":
        self.directory = tempfile.TemporaryDirectory(prefix="quipu-kafka-")
        self.home = Path(self.directory.name)
        (self.home / "bin").mkdir()
        (self.home / "bin/quipu").symlink_to(QUIPU.resolve(strict=True))
        self.programs: list[Process] = []
        # Another process can take a free port before the node binds it.
        for _ in range(3):
            if self.start_node():
                return self
        raise AssertionError(f"quipu dev did not start\n{self.process.output()}")

    def start_node(self) -> bool:
        client, self.servers, metrics, peer = free_addresses(4)
        # No program reads the user's settings or changes the user's contexts.
        self.environment = {
            "HOME": str(self.home),
            "PATH": f"{self.home}/bin:{os.environ['PATH']}",
            "LANG": "C.UTF-8",
            "PYTHONUNBUFFERED": "1",
            "KAFKA_SERVERS": self.servers,
        }
        settings = [
            f"listeners.client={client}",
            f"listeners.kafka={self.servers}",
            f"listeners.metrics={metrics}",
            f"listeners.peer={peer}",
            "journal.file-bytes=4MiB",
            "storage.retention-interval=500ms",
            "storage.checkpoint-interval=500ms",
        ]
        command = ["quipu", "dev", "--keep", tempfile.mkdtemp(dir=self.home), *(f"--set={it}" for it in settings)]
        self.process = Process(command, self.home, self.environment)
        self.environment["QUIPU_SERVERS"] = client
        child = self.process.child
        try:
            until("quipu dev", lambda: "ready in" in self.process.read("err") or child.poll() is not None)
        except BaseException:
            self.process.kill()
            raise
        return child.poll() is None

    def __exit__(self, *_) -> None:
        self.kill_programs()
        self.process.kill()
        self.directory.cleanup()

    def start(self, command: list, stdin: str = "") -> Process:
        self.programs.append(Process(command, self.home, self.environment, stdin))
        return self.programs[-1]

    def run(self, command: list, stdin: str = "") -> list[str]:
        """Runs a program to its end, and returns the lines that it printed."""
        lines = self.start(command, stdin).finish()
        self.programs.pop()
        return lines

    def kill_programs(self) -> None:
        while self.programs:
            self.programs.pop().kill()

    def output(self) -> str:
        """The latest output of the node, and of the programs that are running or have failed."""
        return "\n".join(process.output() for process in [self.process, *self.programs])

    def quipu(self, *arguments: str, stdin: str = "") -> list[str]:
        return self.run(["quipu", *arguments], stdin)

    def events(self, topic: str) -> list[dict]:
        """All events of a topic, as `quipu sub` prints them."""
        return [json.loads(it) for it in self.quipu("sub", topic, "--from=start", "--until=end", "-o", "json")]

    def positions(self, group: str) -> list[dict]:
        """The owner, committed offset and lag for each partition of a group, if the group exists."""
        if group not in (it["group"] for it in json.loads("".join(self.quipu("group", "list", "-o", "json")))):
            return []
        return json.loads("".join(self.quipu("group", "describe", group, "-o", "json")))["partitions"]

    def committed(self, group: str) -> int:
        """The sum of a group's committed offsets."""
        return sum(it["committed"] or 0 for it in self.positions(group))

    def batches(self, topic: str) -> list[Batch]:
        """The batches of partition 0. Clients hide the batches, so this sends Fetch version 4 itself."""
        name = topic.encode()
        limit = 1 << 20
        request = struct.pack(">hhih", 1, 4, 0, -1)  # API key, version, correlation id, no client id
        request += struct.pack(">iiiib", -1, 0, 0, limit, 0)  # replica, wait, min and max bytes, isolation
        request += struct.pack(f">ih{len(name)}siiqi", 1, len(name), name, 1, 0, 0, limit)
        host, port = self.servers.split(":")
        with socket.create_connection((host, int(port)), WAIT) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            response = stream.read(int.from_bytes(stream.read(4), "big"))
        # The fields before the records have a fixed size, except for the topic's name.
        records, batches = response[48 + len(name) :], []
        while records:
            length, attributes, producer_id = struct.unpack_from(">8xi9xh20xq", records)
            batches.append(Batch(12 + length, attributes & 7, producer_id))
            records = records[12 + length :]
        return batches
