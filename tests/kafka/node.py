"""A `quipu dev` process, and the programs that a test runs against it or against a cluster."""

import json
import os
import shlex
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
# Small files and short intervals, for every node.
SETTINGS = ["journal.file-bytes=4MiB", "storage.retention-interval=500ms", "storage.checkpoint-interval=500ms"]

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def interrupt(*_) -> None:
    """Raises KeyboardInterrupt once. A second signal, which `timeout` sends, would abort the cleanup."""
    for it in STOP_SIGNALS:
        # Not SIG_IGN, which the programs that the cleanup runs would inherit.
        signal.signal(it, lambda *_: None)
    raise KeyboardInterrupt


# Programs have their own sessions, so only the `with` blocks stop them. Every script that imports
# this module therefore exits by an exception. A signal that is ignored, as under nohup, stays so.
for stop_signal in STOP_SIGNALS:
    if signal.getsignal(stop_signal) != signal.SIG_IGN:
        signal.signal(stop_signal, interrupt)


def until(what: str, condition: Callable):
    """Polls until the condition returns a true value, and returns that value."""
    deadline = time.monotonic() + WAIT
    while not (value := condition()):
        assert time.monotonic() < deadline, f"waited {WAIT} s for {what}"
        time.sleep(0.1)
    return value


def free_ports(count: int) -> list[int]:
    """Ports that are unused now, for a test that has no fixture to reserve them."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [it.getsockname()[1] for it in listeners]


def assert_equal(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.2000}\nbut got {actual!r:.2000}"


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

    def assert_running(self) -> None:
        assert self.child.poll() is None, f"{self.name} exited with {self.child.returncode}"

    def lines(self) -> list[str]:
        """The complete lines that the program has printed. It must still be running."""
        self.assert_running()
        return self.read("out").split("\n")[:-1]

    def finish(self) -> list[str]:
        """Waits until the program exits successfully, and returns the lines that it printed."""
        assert self.child.wait(WAIT) == 0, f"{self.name} exited with {self.child.returncode}"
        return self.read("out").splitlines()

    def stop(self) -> list[str]:
        """Sends SIGTERM, and returns the lines that the program printed until its successful exit."""
        self.child.terminate()
        return self.finish()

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


def fetch_request(topic: str) -> bytes:
    """The body of a Fetch request of version 10, for the first MiB of partition 0."""
    name = topic.encode()
    limit = 1 << 20
    body = struct.pack(">iiiib", -1, 0, 0, limit, 0)  # replica, wait, min and max bytes, isolation
    body += struct.pack(f">iiih{len(name)}si", 0, -1, 1, len(name), name, 1)  # no session, one partition
    body += struct.pack(">iiqqii", 0, -1, 0, -1, limit, 0)  # index, epoch, offsets, bytes, no forgotten topics
    return body


class Fixture:
    """What all kinds of nodes share: a temporary home directory, and the programs that run in it."""

    # The Kafka address and the latest process of each node, by node id.
    brokers: dict[int, str]
    nodes: dict[int, Process]

    def __enter__(self):
        self.resources = ExitStack()
        self.home = Path(self.resources.enter_context(tempfile.TemporaryDirectory(prefix="quipu-kafka-")))
        self.brokers, self.nodes = {}, {}
        self.programs: list[Process] = []
        # No program reads the user's settings or changes the user's contexts.
        self.environment = {
            "HOME": str(self.home),
            "PATH": f"{self.home}/bin:{os.environ['PATH']}",
            "QUIPU_BACKUP_KEY_FILE": str(ROOT / "tests/golden/backup.key"),
            "LANG": "C.UTF-8",
            "PYTHONUNBUFFERED": "1",
        }
        try:
            (self.home / "bin").mkdir()
            (self.home / "bin/quipu").symlink_to(QUIPU.resolve(strict=True))
            self.start_nodes()
        except BaseException:
            print(self.output(), flush=True)
            self.__exit__()
            raise
        self.environment["KAFKA_SERVERS"] = self.servers
        return self

    def __exit__(self, *_) -> None:
        self.kill_programs()
        for process in self.nodes.values():
            process.kill()
        self.resources.close()

    def start_nodes(self) -> None:
        raise NotImplementedError

    @property
    def servers(self) -> str:
        """The bootstrap servers for Kafka clients."""
        return ",".join(self.brokers.values())

    def reserve_address(self) -> str:
        """A loopback address that the system gives to no other socket, even while its node is down.

        With SO_REUSEADDR, Linux lets a node listen on a port to which this idle socket is bound.
        """
        holder = self.resources.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def reserve_listeners(self) -> dict[str, str]:
        return {name: self.reserve_address() for name in ("client", "kafka", "metrics", "peer", "schema-registry")}

    def add_script(self, name: str, command: list) -> None:
        """Puts a script on the PATH that runs the command with the script's arguments."""
        script = self.home / "bin" / name
        script.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
        script.chmod(0o755)

    def start(self, command: list, stdin: str = "", **environment: str) -> Process:
        program = Process(command, self.home, self.environment | environment, stdin)
        self.programs.append(program)
        return program

    def run(self, command: list, stdin: str = "", **environment: str) -> list[str]:
        """Runs a program to its end, and returns the lines that it printed."""
        program = self.start(command, stdin, **environment)
        lines = program.finish()
        self.programs.remove(program)
        return lines

    def kill_programs(self) -> None:
        while self.programs:
            self.programs.pop().kill()

    def output(self) -> str:
        """The latest output of the nodes, and of the programs that are running or have failed."""
        return "\n".join(process.output() for process in [*self.nodes.values(), *self.programs])

    def quipu(self, *arguments: str, stdin: str = "") -> list[str]:
        return self.run(["quipu", *arguments], stdin)

    def query(self, *arguments: str):
        """The parsed JSON output of a `quipu` command."""
        return json.loads("".join(self.quipu(*arguments, "-o", "json")))

    def create_topic(self, topic: str, partitions: int) -> None:
        self.quipu("topic", "create", topic, f"--partitions={partitions}")

    def leaders(self, topic: str) -> list[int | None]:
        """The id of the node that leads each partition."""
        return [it["leader"] for it in self.query("topic", "describe", topic)["partitions"]]

    def leader_of(self, topic: str, partition: int = 0) -> int:
        """Waits until the partition has a leader that is running, and returns its id."""
        running = [node for node, process in self.nodes.items() if process.child.poll() is None]
        return until(f"a leader of {topic}", lambda: (it := self.leaders(topic)[partition]) in running and it)

    def shards(self) -> list[dict]:
        """The metadata group, and then the other shards."""
        return sorted(self.query("cluster", "info")["shards"], key=lambda it: it["shard"])

    def wait_for_preferred_leaders(self) -> None:
        until("the preferred leaders", lambda: all(it["leader"] == it["replicas"][0] for it in self.shards()[1:]))

    def events(self, topic: str) -> list[dict]:
        """All events of a topic, as `quipu sub` prints them once no open transaction hides any."""

        def complete_read() -> Process | None:
            program = self.start(["quipu", "sub", topic, "--from=start", "--until=end", "-o", "json"])
            code = program.child.wait(WAIT)
            if code in (0, 7):
                self.programs.remove(program)
            return None if code == 7 else program

        return [json.loads(it) for it in until(f"the end of the transactions in {topic}", complete_read).finish()]

    def positions(self, group: str) -> list[dict]:
        """The owner, committed offset and lag for each partition of a group, if the group exists."""
        if group not in (it["group"] for it in self.query("group", "list")):
            return []
        return self.query("group", "describe", group)["partitions"]

    def committed(self, group: str) -> int:
        """The sum of a group's committed offsets."""
        return sum(it["committed"] or 0 for it in self.positions(group))

    def batches(self, topic: str) -> list[Batch]:
        """The batches of partition 0. Clients hide the batches, so this sends Fetch version 10 itself."""
        header = struct.pack(">hhih", 1, 10, 0, -1)  # API key, version, correlation id, no client id
        request = header + fetch_request(topic)
        host, port = self.brokers[self.leader_of(topic)].split(":")
        with socket.create_connection((host, int(port)), WAIT) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            response = stream.read(int.from_bytes(stream.read(4), "big"))
        # The fields before the records have a fixed size, except for the topic's name.
        records, batches = response[62 + len(topic) :], []
        while records:
            length, attributes, producer_id = struct.unpack_from(">8xi9xh20xq", records)
            batches.append(Batch(12 + length, attributes & 7, producer_id))
            records = records[12 + length :]
        return batches


class Node(Fixture):
    """A development node on free ports, which replace those in its `flags`."""

    def __init__(self, *flags: str):
        self.flags = flags

    def start_nodes(self) -> None:
        self.listeners = listeners = self.reserve_listeners()
        settings = [*SETTINGS, *(f"listeners.{name}={address}" for name, address in listeners.items())]
        settings += [f"listeners.client-advertise={listeners['client']}"]
        command = ["quipu", "dev", "--dir", self.home / "data", *self.flags, *(f"--set={it}" for it in settings)]
        self.nodes[1] = process = Process(command, self.home, self.environment)
        self.brokers[1] = listeners["kafka"]
        self.environment["QUIPU_SERVERS"] = listeners["client"]
        until("quipu dev", lambda: "ready in" in process.read("err") or process.child.poll() is not None)
        process.assert_running()
