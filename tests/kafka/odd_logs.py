"""Every client reads the same logs with missing offsets, from Quipu and from Apache Kafka.

All clients run concurrently, each in its own group. Unless a test says otherwise, they read only committed records.
"""

import json
import re
import time
from itertools import product
from typing import NamedTuple
from urllib.request import urlopen

import clients
from foreign_apache import SingleBroker
from node import Fixture, Node, Process, until


class Log(NamedTuple):
    # Each word is `commit`, `abort`, or a batch with one key per letter. After `-`, they are tombstones.
    steps: str
    # What each offset has in the end: a key, an aborted key in upper case, `|` for a marker, or `.` for nothing.
    offsets: str
    is_compacted: bool = False
    # The records below this offset are deleted.
    start: int = 0


SHARED_LOGS = {
    "compacted": Log("s ab ab cab ab d", "s....c..abd", is_compacted=True),
    "aborted": Log("a commit B C D abort e commit F G abort", "a|BCD|e|FG|"),
    "trimmed": Log("ab cde f", "...def", start=3),
    "emptied": Log("ab c", "...", start=3),
}
# Apache Kafka has no erasure, and does not compact the last segment of a log. The key x is erased.
QUIPU_LOGS = SHARED_LOGS | {
    "compacted-end": Log("a b -b", "a..", is_compacted=True),
    "erased": Log("x a x x x bxcx x d x x", ".a...b.c..d.."),
    "erased-end-of-batch": Log("abxx", "ab.."),
    "erased-all": Log("x xx", "..."),
    # More empty batches than one small fetch reads.
    "erased-start": Log("x " * 80 + "a", "." * 80 + "a"),
}
# Here each letter of `offsets` is a delayed record, and each `.` is the withdrawal of the latest one.
WITHDRAWN_LOGS = {
    "withdrawn": Log("", "a.b..c"),
    "withdrawn-end": Log("", "ab."),
    "withdrawn-runs": Log("", "a" + "." * 20 + "b" + "." * 20),
}

# Patterns for the characters of `Log.offsets` that a client delivers. kafka-go filters nothing, so it delivers
# markers, and from Apache Kafka also aborted records.
COMMITTED = "[a-z]"
WITH_MARKERS = "[a-z|]"
WITH_ABORTED = "[a-zA-Z|]"

# Longer than a fetch of kafka-go waits, so that it gets a response at the end of each log.
IDLE_SECONDS = 4
# A waiting client sends about two fetches per second, and kafka-go one per topic in two seconds.
IDLE_FETCHES_PER_SECOND_MAX = 60


class Reader(NamedTuple):
    process: Process
    delivers: str

    def records(self, topic: str) -> list[tuple]:
        lines = [line.split("\t") for line in self.process.lines()]
        return [(int(offset), key, value) for name, _, offset, _, key, value, _ in lines if name == topic]


def all_clients() -> dict:
    return {
        "kcat": clients.Kcat(),
        "confluent-kafka": clients.confluent(),
        "debian-confluent-kafka": clients.debian_confluent(),
        "kafka-python": clients.kafka_python(),
        "kafkajs": clients.kafkajs(),
        "java-3": clients.java_3(),
        "java-4": clients.java(),
        "franz-go": clients.franz_go(),
        "sarama": clients.sarama(),
        "kafka-go": clients.kafka_go(),
    }


def java_and_kafka_go() -> dict:
    return {"java-4": clients.java(), "kafka-go": clients.kafka_go()}


def apache_kafka() -> SingleBroker:
    broker = SingleBroker()
    broker.settings |= {"log.cleaner.backoff.ms": 200, "group.initial.rebalance.delay.ms": 0}
    return broker


def value_of(key: str) -> str:
    return "" if key == "|" else key * 500


def expected_records(log: Log, delivers: str) -> list[tuple]:
    return [(it.start(), it[0], value_of(it[0])) for it in re.finditer(delivers, log.offsets)]


def write(node: Fixture, logs: dict[str, Log]) -> None:
    writer = [*clients.confluent().runtime, clients.HERE / "python/write_odd_logs.py"]
    node.run(writer, json.dumps({topic: log._asdict() for topic, log in logs.items()}))


def write_withdrawals(node: Node, topic: str, log: Log) -> None:
    node.create_topic(topic, 1)
    node.quipu("queue", "create", "q", f"--topic={topic}")
    for key, withdrawals in re.findall(r"([a-z])(\.*)", log.offsets):
        [ticket] = node.quipu("pub", topic, value_of(key), f"--key={key}", "--after=1h", "-o", "raw")
        for _ in withdrawals:
            node.quipu("queue", "cancel", ticket)
    [partition] = node.query("topic", "describe", topic)["partitions"]
    assert partition["high_watermark"] == len(log.offsets), f"each cancellation takes an offset: {partition}"


def wait_for_removals(node: Fixture, logs: dict[str, Log]) -> None:
    """This also shows that librdkafka reaches the end of each log, because kcat exits only there."""
    kcat = ["kcat", "-b", node.servers, "-C", "-q", "-e", "-Xfetch.wait.max.ms=50", "-f", r"%o\n"]
    for topic, log in logs.items():
        offsets = [str(offset) for offset, _, _ in expected_records(log, COMMITTED)]
        until(f"only the offsets {offsets} in {topic}", lambda: node.run([*kcat, "-t", topic]) == offsets)


def start_readers(node: Fixture, programs: dict, logs: dict[str, Log], kafka_go_delivers: str) -> dict[str, Reader]:
    node.environment["KAFKA_READ_COMMITTED"] = "1"
    readers = {}
    for name, client in programs.items():
        process = client.consume(node, name, list(logs))
        # If all started at once, one could miss its heartbeats on a small machine, and then repeat records.
        until(f"the first record of {name}", process.lines)
        readers[name] = Reader(process, kafka_go_delivers if name == "kafka-go" else COMMITTED)
    return readers


def assert_exact_records(readers: dict[str, Reader], logs: dict[str, Log]) -> None:
    """A failure lists every client and log that differs."""

    def differences() -> list[str]:
        lines = []
        for (name, reader), (topic, log) in product(readers.items(), logs.items()):
            found = reader.records(topic)
            if found != expected_records(log, reader.delivers):
                shown = [(offset, key, len(value)) for offset, key, value in found]
                lines.append(f"{name} read {shown!r:.300} from {topic}, which has {log.offsets}")
        return lines

    try:
        until("exactly the remaining records", lambda: not differences())
    except AssertionError as error:
        raise AssertionError("\n".join([str(error), *differences()])) from None


def assert_readers_continue(node: Fixture, readers: dict[str, Reader], logs: dict[str, Log]) -> None:
    """A record that was repeated or invented at the end of a log would arrive before the new one."""
    for topic in logs:
        node.run(["kcat", "-b", node.servers, "-P", "-t", topic, "-k", "z"], value_of("z") + "\n")
    assert_exact_records(readers, {topic: log._replace(offsets=log.offsets + "z") for topic, log in logs.items()})


def fetch_count(node: Node) -> float:
    with urlopen(f"http://{node.listeners['metrics']}/metrics") as page:
        counts = re.findall(r'^quipu_requests_total\{.*"kafka_fetch".*\} (\S+)', page.read().decode(), re.MULTILINE)
    assert counts, "the node has counted no fetch"
    return sum(map(float, counts))


def assert_no_reader_spins(node: Node) -> None:
    began = time.monotonic()
    count_before = fetch_count(node)
    time.sleep(IDLE_SECONDS)
    rate = (fetch_count(node) - count_before) / (time.monotonic() - began)
    assert rate <= IDLE_FETCHES_PER_SECOND_MAX, f"idle readers sent {rate:.0f} fetches per second"


def every_client_reads_exactly_the_remaining_records(node: Node, programs: dict) -> None:
    write(node, QUIPU_LOGS)
    erased = [f"--topic={topic}" for topic, log in QUIPU_LOGS.items() if "x" in log.steps]
    node.quipu("erase", "start", "--key=x", *erased, "--yes", "--wait")
    wait_for_removals(node, QUIPU_LOGS)

    readers = start_readers(node, programs, QUIPU_LOGS, WITH_MARKERS)
    small = programs["kafka-go"].consume(node, "small", list(QUIPU_LOGS), KAFKA_SMALL_FETCHES="1")
    readers["kafka-go with small fetches"] = Reader(small, WITH_MARKERS)
    assert_exact_records(readers, QUIPU_LOGS)

    # Kafka Streams and Connect start only when Java's position has reached the end of their logs.
    ends = sum(len(log.offsets) for log in QUIPU_LOGS.values())
    until("Java's position at the end of each log", lambda: node.committed("java-4") == ends)
    assert_no_reader_spins(node)
    assert_readers_continue(node, readers, QUIPU_LOGS)


def no_client_shows_a_withdrawal(node: Node, programs: dict) -> None:
    for topic, log in WITHDRAWN_LOGS.items():
        write_withdrawals(node, topic, log)
    wait_for_removals(node, WITHDRAWN_LOGS)

    readers = {}
    for group, client, variables in [
        ("java-uncommitted", "java-4", {}),
        ("java-committed", "java-4", {"KAFKA_READ_COMMITTED": "1"}),
        ("kafka-go-uncommitted", "kafka-go", {}),
        ("kafka-go-committed", "kafka-go", {"KAFKA_READ_COMMITTED": "1"}),
        ("kafka-go-small", "kafka-go", {"KAFKA_SMALL_FETCHES": "1"}),
    ]:
        process = programs[client].consume(node, group, list(WITHDRAWN_LOGS), **variables)
        until(f"the first record of {group}", process.lines)
        readers[group] = Reader(process, COMMITTED)
    assert_exact_records(readers, WITHDRAWN_LOGS)

    ends = sum(len(log.offsets) for log in WITHDRAWN_LOGS.values())
    for group in ["java-uncommitted", "java-committed"]:
        until(f"the position of {group} at the end of each log", lambda: node.committed(group) == ends)
    assert_no_reader_spins(node)
    assert_readers_continue(node, readers, WITHDRAWN_LOGS)


def every_client_reads_the_same_records_from_apache_kafka(broker: SingleBroker, programs: dict) -> None:
    write(broker, SHARED_LOGS)
    wait_for_removals(broker, SHARED_LOGS)

    broker.environment["KAFKA_IS_APACHE"] = "1"
    readers = start_readers(broker, programs, SHARED_LOGS, WITH_ABORTED)
    assert_exact_records(readers, SHARED_LOGS)
    assert_readers_continue(broker, readers, SHARED_LOGS)
