#!/usr/bin/env python3
"""The restore drill: a busy cluster is backed up to SeaweedFS, destroyed, and restored under its clients.

The nodes are started from QUIPU_BIN. Arguments select the drills whose names contain them.
"""

import hashlib
import json
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE.parent / "kafka"))

import clients
import install
import seaweed
import write_once
from cluster import NODES, Cluster
from failover import Counter, stop_counters
from node import ROOT, WAIT, Process, assert_equal, until
from suite_outcome import Outcome

TOPIC, PARTITIONS = "numbers", 2
# The topic of the producers that outlive the restore.
COUNTED = "counted"
# KafkaJS cannot read LZ4.
PUBLISH = ("pub", TOPIC, "--key=k", "--compression=none")


class Drill(Cluster):
    """A cluster whose replacement has the same addresses."""

    def __init__(self, tools: dict, s3: seaweed.Seaweed, size: int, secure: bool, gap: bool):
        super().__init__("kafka.create-topics=false", secure=secure)
        self.tools, self.s3, self.members, self.gap = tools, s3, NODES[:size], gap
        self.readers: dict[str, Process] = {}

    def reserve_listeners(self) -> dict[str, str]:
        return super().reserve_listeners() | {"http": self.reserve_address()}

    def wait_healthy(self) -> None:
        servers = ",".join(self.listeners[it]["client"] for it in self.members)
        self.environment["QUIPU_SERVERS"] = f"quipus://{servers}" if self.secure else servers
        super().wait_healthy()

    def service(self, name: str) -> Process:
        env, path, python = self.tools["python"]
        return self.start([env, f"{path}:{ROOT}/clients/python/src", python, "-B", HERE / "service.py", name], **self.login)

    def start_clients(self) -> None:
        scheme = "https" if self.secure else "http"
        self.login = {"QUIPU_URL": ",".join(f"{scheme}://{it['http']}" for it in self.listeners.values())}
        if self.secure:
            self.login |= self.token_login("service", "publish:*", "subscribe:*", "create:*", "join:*")
            self.login["QUIPU_TOKEN"] = self.login["KAFKA_PASSWORD"]
        self.quipu("topic", "create", TOPIC, f"--partitions={PARTITIONS}")
        for name, client in self.tools["kafka"].items():
            self.readers[f"{name}-group"] = client.consume(self, f"{name}-group", [TOPIC], **self.login)
            # KafkaJS needs a group. kafka-python forgets its epoch, so it needs a group or a gap.
            if name != "kafkajs" and (name != "kafka-python" or self.gap):
                variables = self.login | {"KAFKA_ASSIGN": str(PARTITIONS)}
                self.readers[f"{name}-assign"] = client.consume(self, f"{name}-assign", [TOPIC], **variables)
        for name, options in {"reader": [], "group": ["--group=rust"], "queue": ["--queue=rust"]}.items():
            self.readers[f"quipu-{name}"] = self.start(["quipu", "sub", TOPIC, "--from=start", *options])
        self.readers |= {f"python-{name}": self.service(name) for name in ("read", "queue")}
        self.worker = self.service("work")
        self.wait_read(self.publish("first", 1))
        self.quipu("topic", "create", COUNTED, f"--partitions={PARTITIONS}")
        kafka, variables = self.tools["kafka"], self.login | {"KAFKA_TOPIC_RETURNS": "1"}
        self.producers = [Counter(self, kafka[it], COUNTED, it, **variables) for it in ("confluent", "java-4")]
        self.idle = Counter(self, kafka["confluent"], COUNTED, "confluent-idle", **variables)
        for it in (*self.producers, self.idle):
            it.wait_for_progress()
        # The backup will have all its events, so it can continue with its sequence.
        send(signal.SIGSTOP, self.idle.process)

    def publish(self, word: str, count: int) -> set[str]:
        """Writes this many events to each partition, and returns their values."""
        values = [f"event-{word}-{it}" for it in range(count * PARTITIONS)]
        for it in range(PARTITIONS):
            lines = "\n".join(values[it::PARTITIONS])
            self.quipu(*PUBLISH, "-Hce_type=Checked", f"--partition={it}", stdin=lines)
        return set(values)

    def overwrite(self) -> set[str]:
        """Uses all lost offsets again, and returns the values of the first and the last new events."""
        first = self.publish("new", 20)
        for it in range(PARTITIONS):
            self.quipu(*PUBLISH, f"--partition={it}", stdin="load\n" * self.lost)
        return first | self.publish("newer", 5)

    def wait_read(self, values: set[str]) -> None:
        for name, reader in self.readers.items():
            until(f"{name} to read", lambda: reader.assert_running() or values <= values_of(reader))

    def back_up_under_load(self) -> None:
        """Afterwards, every reader is past the backup point."""
        self.environment |= self.s3.environment
        counter = Counter(self, self.tools["kafka"]["confluent"], TOPIC, "load", **self.login)
        starter = self.service("start")
        until("sagas", lambda: len(starter.lines()) >= 4)
        # The second backup is incremental.
        for _ in range(2):
            counter.wait_for_progress()
            self.started, acks = starter.lines(), list(counter.acks)
            committed = self.offsets("confluent-group")
            with write_once.proxy(self.s3.address) as endpoint:
                self.run(["quipu", "backup", "create", self.s3.url], AWS_ENDPOINT_URL=endpoint)
        starter.kill()
        stop_counters([counter])
        self.wait_read(self.publish("lost", 20))
        for it in self.producers:
            it.wait_for_progress()
        self.point = {it["name"]: it["partitions"] for it in self.manifest()["topics"] if it["name"] != "__audit"}
        assert all(it.offset < self.point[TOPIC][it.partition]["end"] for it in acks)
        assert all(self.saved_offsets()["confluent-group"][index] >= it for index, it in committed.items())
        self.sums = {topic: checksum(filter(self.is_saved, self.events(topic))) for topic in self.point}
        self.lost = sum(not self.is_saved(it) for it in self.events(TOPIC))

    def manifest(self) -> dict:
        names = re.findall(r"<Key>([^<]*/backups/[^<]*)</Key>", self.s3.request("GET").stdout.decode())
        (self.home / "manifest").write_bytes(self.decrypt(max(names)))
        program = "import zstandard; print(zstandard.open('manifest', 'r').read())"
        return json.loads("".join(self.run([*self.tools["kafka"]["confluent"].runtime, "-c", program])))

    def decrypt(self, name: str) -> bytes:
        """Reads a file of the bucket with Google's Tink, by the program in the format's document."""
        program = re.search(r"```python\n(.*?)```", (ROOT / "docs/formats/backup.md").read_text(), re.S)[1]
        command = [*self.tools["tink"], "-c", program, self.environment["QUIPU_BACKUP_KEY_FILE"], name]
        file = self.s3.request("GET", f"/{name}").stdout
        return subprocess.run(command, input=file, stdout=subprocess.PIPE, check=True).stdout

    def damage_first_object(self) -> range:
        """Changes one byte in the oldest object of partition 0, and returns its offsets."""
        saved = self.point[TOPIC][0]["objects"][0]
        name = re.search(rf"<Key>([^<]*{saved['sha256']}[^<]*)</Key>", self.s3.request("GET").stdout.decode())[1]
        content = bytearray(self.s3.request("GET", f"/{name}").stdout)
        content[-1] ^= 1
        (file := self.home / "damaged").write_bytes(content)
        headers = ["-HContent-Type: application/octet-stream", f"-Hx-amz-content-sha256: {hashlib.sha256(content).hexdigest()}"]
        self.s3.request("PUT", f"/{name}", *headers, "--data-binary", f"@{file}").check_returncode()
        return range(saved["start"], saved["end"])

    def restore_with_code(self, code: int, *options: str) -> Process:
        command = self.start(["quipu", "backup", "restore", self.s3.url, "--yes", *options])
        assert command.child.wait(WAIT) == code, command.output()
        return command

    def is_saved(self, event: dict) -> bool:
        return event["offset"] < self.point[event["topic"]][event["partition"]]["end"]

    def offsets(self, group: str) -> dict[int, int]:
        return {it["partition"]: it["committed"] for it in self.positions(group) if it["committed"] is not None}

    def saved_offsets(self, gap: int = 0) -> dict[str, dict[int, int]]:
        groups = {}
        for index, partition in enumerate(self.point[TOPIC]):
            for it in partition["positions"]:
                skipped = gap if it["offset"] == partition["end"] else 0
                groups.setdefault(it["group"], {})[index] = it["offset"] + skipped
        return groups

    def replace(self, size: int) -> None:
        for node in self.members:
            self.nodes.pop(node).kill()
            shutil.rmtree(self.home / f"node-{node}")
        self.members = NODES[:size]
        for node in self.members:
            self.start_node(node)
        self.wait_healthy()
        self.forget_lost_acks()

    def forget_lost_acks(self) -> None:
        for it in self.producers:
            it.read()
            it.acks.clear()

    def restore(self, *options: str) -> None:
        gap = [] if self.gap else ["--offset-gap=0"]
        self.quipu("backup", "restore", self.s3.url, "--yes", *gap, *options)
        (self.home / "restored").touch()

    def assert_nothing_is_skipped(self, values: set[str], *survivors: str) -> None:
        """The readers whose names start with `survivors` must continue. Others may exit with an error."""

        def missed() -> dict[str, int]:
            running = {name: it for name, it in self.readers.items() if it.child.poll() is None}
            return {name: len(rest) for name, it in running.items() if (rest := values - values_of(it))}

        with suppress(AssertionError):
            until("the readers", lambda: not missed())
        assert_equal(missed(), {})
        for name, reader in self.readers.items():
            if reader.child.poll() is not None:
                assert reader.child.returncode > 0 and not name.startswith(survivors), reader.output()
                print(f"      {name} stopped: {reader.read('err').strip().splitlines()[-1]:.300}")
        for name in ("group", "queue"):
            if (old := self.readers[f"quipu-{name}"]).child.poll() is not None:
                new = self.start(["quipu", "sub", TOPIC, f"--{name}=rust"])
                until(f"the restarted {name}", lambda: values <= values_of(old) | values_of(new))

    def assert_checksums(self) -> None:
        """Only COUNTED may have new events."""
        for topic, expected in self.sums.items():
            assert_equal(checksum(it for it in self.events(topic) if topic != COUNTED or self.is_saved(it)), expected)

    def assert_acknowledged_events_are_stored(self) -> None:
        """librdkafka may exit because events were lost, and Java because the empty cluster rejected its login."""
        fatal = {"confluent": "Fatal error: Broker", "java-4": "SaslAuthenticationException"}
        send(signal.SIGCONT, self.idle.process)
        try:
            self.idle.wait_for_progress()
        except AssertionError:
            # If it was suspended in the middle of a request, it was not idle, and ends like the busy one.
            if self.idle.process.child.poll() is None or "ProduceRequest in flight" not in self.idle.process.read("err"):
                raise
            fatal[self.idle.key] = fatal["confluent"]
        self.producers.append(self.idle)
        for it in self.producers:
            until(f"the producer {it.key}", lambda: it.read() or it.process.child.poll() is not None)
        self.producers[0].stop_file.touch()
        for it in self.producers:
            if it.process.child.wait(60):
                error = it.process.read("err")
                assert it.key in fatal and fatal[it.key] in error, error
            it.read()
            print(f"      producer {it.key}: {len(it.acks)} acknowledgements, exit code {it.process.child.returncode}")
        stored = {(it["key"], it["partition"], int(it["value"]), it["offset"]) for it in self.events(COUNTED)}
        assert_equal({(it.key, *ack[:3]) for it in self.producers for ack in it.acks} - stored, set())

    def sink(self) -> list[str]:
        """Runs a file sink until it has no lag, and returns the values in all its files."""
        sink = {"name": "lake", "topics": [TOPIC], "from": "start", "file": {"to": "lake", "roll-time": "1s"}}
        (self.home / "sinks.yaml").write_text(json.dumps({"sinks": [sink]}))
        process = self.start(["quipu", "sink", "run", "sinks.yaml"])
        until("the sink", lambda: process.assert_running() or self.has_no_lag("sink.lake"))
        send(signal.SIGTERM, process)
        process.finish()
        program = "import glob, zstandard\nfor it in glob.glob('lake/*/*/*.zst'): print(zstandard.open(it, 'r').read())"
        lines = self.run([*self.tools["kafka"]["confluent"].runtime, "-c", program])
        return sorted(re.findall(r"event-\w+-\d+", "".join(lines)))

    def has_no_lag(self, group: str) -> bool:
        return [it["lag"] for it in self.positions(group)] == [0] * PARTITIONS

    def sagas(self) -> dict[str, str]:
        return {it["id"]: it["state"] for it in self.query("flow", "list", "orders", "--count=1000")}

    def assert_sagas_end(self) -> None:
        until("the sagas", lambda: self.worker.assert_running() or set(self.sagas().values()) == {"COMPLETED"})
        assert {f"orders/{key}" for key in self.started} <= set(self.sagas())


def values_of(reader: Process) -> set[str]:
    return set(re.findall(r"event-\w+-\d+", reader.read("out")))


def checksum(events) -> str:
    return hashlib.sha256("".join(sorted(map(json.dumps, events))).encode()).hexdigest()


def send(number: int, *programs: Process) -> None:
    for program in programs:
        program.child.send_signal(number)


def three_nodes_become_one_and_clients_return_after_their_offsets_are_reused(drill: Drill) -> None:
    send(signal.SIGSTOP, drill.worker, *drill.readers.values())
    drill.replace(1)
    drill.restore()
    drill.assert_checksums()
    assert_equal({group: drill.offsets(group) for group in drill.saved_offsets()}, drill.saved_offsets())
    assert "RUNNING" in drill.sagas().values()
    values = drill.overwrite()
    send(signal.SIGCONT, drill.worker, *drill.readers.values())
    drill.assert_nothing_is_skipped(values, "java", "confluent", "python-queue")
    drill.assert_sagas_end()


def one_node_becomes_three_while_clients_retry_and_then_a_leader_is_killed(drill: Drill) -> None:
    # These two create missing topics, and a restore needs an empty cluster.
    creators = (drill.worker, drill.readers["python-queue"])
    send(signal.SIGSTOP, *creators)
    drill.replace(3)
    drill.restore()
    # The readers' old positions are now beyond the end.
    values = drill.publish("new", 5)
    assert_equal({it: checksum(filter(drill.is_saved, drill.events(it))) for it in drill.point}, drill.sums)
    send(signal.SIGCONT, *creators)
    drill.assert_nothing_is_skipped(values, "java", "python-queue")
    drill.assert_sagas_end()
    drill.readers = {name: it for name, it in drill.readers.items() if it.child.poll() is None}
    drill.kill(leader := drill.leader_of(TOPIC))
    drill.start_node(leader)
    drill.wait_read(drill.publish("last", 5))


def a_deleted_topic_returns_and_clients_return_after_their_offsets_are_reused(drill: Drill) -> None:
    send(signal.SIGSTOP, *drill.readers.values())
    for topic in (COUNTED, TOPIC):
        drill.quipu("topic", "delete", topic, "--yes")
    drill.restore(f"--topic={TOPIC}")
    drill.forget_lost_acks()
    drill.restore(f"--topic={COUNTED}")
    assert_equal(checksum(drill.events(TOPIC)), drill.sums[TOPIC])
    values = drill.overwrite()
    send(signal.SIGCONT, *drill.readers.values())
    drill.assert_nothing_is_skipped(values, "java", "confluent", "quipu-group", "quipu-queue")


def a_gap_protects_bare_offsets(drill: Drill) -> None:
    in_files = drill.sink()
    send(signal.SIGSTOP, drill.worker, *drill.readers.values())
    drill.replace(3)
    gap = json.loads(drill.restore_with_code(0, "-o", "json").read("out"))["offset_gap"]
    (drill.home / "restored").touch()
    drill.assert_checksums()
    assert_equal({group: drill.offsets(group) for group in drill.saved_offsets()}, drill.saved_offsets(gap))
    # These return while the gap is the end of the log.
    send(signal.SIGCONT, *(it for name, it in drill.readers.items() if name.endswith("-group")))
    assert_equal(drill.sink(), in_files)
    values = drill.overwrite()
    send(signal.SIGCONT, drill.worker, *drill.readers.values())
    drill.assert_nothing_is_skipped(values, "java", "confluent", "kafka-python", "python-queue")
    for group in drill.saved_offsets():
        if group == "rust" or group.endswith("-group") and drill.readers[group].child.poll() is None:
            until(f"{group} to have no lag", lambda: drill.has_no_lag(group))
    assert_equal(drill.sink(), sorted([*in_files, *values]))
    drill.assert_sagas_end()


def a_damaged_object_costs_only_its_own_events(drill: Drill) -> None:
    lost = drill.damage_first_object()
    saved = filter(drill.is_saved, drill.events(TOPIC))
    drill.sums[TOPIC] = checksum(it for it in saved if it["partition"] != 0 or it["offset"] not in lost)
    send(signal.SIGSTOP, drill.worker, *drill.readers.values())
    drill.replace(3)
    assert "--skip-damaged" in drill.restore_with_code(1).read("err")
    result = json.loads(drill.restore_with_code(7, "--skip-damaged", "-o", "json").read("out"))
    (drill.home / "restored").touch()
    missing = [(it["topic"], it["partition"], it["offsets"]) for it in result["missing"]]
    assert_equal(missing, [(TOPIC, 0, {"start": lost.start, "end": lost.stop})])
    drill.assert_checksums()
    values = drill.overwrite()
    send(signal.SIGCONT, drill.worker, *drill.readers.values())
    drill.assert_nothing_is_skipped(values, "java", "confluent", "kafka-python", "python-queue")
    drill.assert_sagas_end()


# Each drill, the size of its first cluster, whether that requires TLS and logins, and whether it leaves a gap.
DRILLS = [
    (three_nodes_become_one_and_clients_return_after_their_offsets_are_reused, 3, True, False),
    (one_node_becomes_three_while_clients_retry_and_then_a_leader_is_killed, 1, False, False),
    (a_deleted_topic_returns_and_clients_return_after_their_offsets_are_reused, 3, True, False),
    (a_gap_protects_bare_offsets, 1, False, True),
    (a_damaged_object_costs_only_its_own_events, 1, False, True),
]


def install_tools() -> dict:
    install.require("curl", "--version")
    seaweed.executable()
    kafka = {"confluent": clients.confluent(), "kafka-python": clients.kafka_python()}
    kafka |= {"java-3": clients.java_3(), "java-4": clients.java()}
    kafka |= {"franz-go": clients.franz_go(), "kafkajs": clients.kafkajs()}
    tink = install.python(HERE / "requirements.txt")
    return {"kafka": kafka, "tink": tink, "python": install.python(ROOT / "clients/python/tests/requirements.txt")}


def main() -> int:
    chosen = [it for it in DRILLS if all(word in it[0].__name__ for word in sys.argv[1:])]
    if not chosen:
        sys.exit("\n".join([__doc__, *(it[0].__name__ for it in DRILLS)]))
    outcome = Outcome("the restore drill")
    with outcome.attempt():
        tools = install_tools()
        for test, size, secure, gap in chosen:
            with outcome.attempt(test.__name__), seaweed.Seaweed() as s3, Drill(tools, s3, size, secure, gap) as drill:
                with outcome.test(test.__name__, drill.output):
                    drill.start_clients()
                    drill.back_up_under_load()
                    test(drill)
                    drill.assert_acknowledged_events_are_stored()
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
