"""Writes records with librdkafka, and compares them with the output of consumers."""

import random
import time
from typing import Iterable, NamedTuple

from clients import Program
from node import WAIT, Fixture, assert_equal, until
from suite_outcome import seed

VALUE_BYTES = 4_000
KEYS = [f"customer-{it}" for it in range(7)]


class Record(NamedTuple):
    partition: int
    offset: int
    key: str
    value: str


def write(cluster: Fixture, topic: str, partitions: Iterable[int], count: int) -> list[Record]:
    """Writes this many uncompressed records to each partition. Their timestamps rise, but are not in order."""
    # The runner installs it.
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": cluster.servers, "enable.idempotence": True, "batch.size": 50_000})
    generator = random.Random(seed())
    began_ms = int(time.time() * 1000)
    reports = []
    for partition in partitions:
        for number in range(count):
            key = KEYS[number % len(KEYS)]
            value = f"{key} {began_ms} {generator.randbytes(VALUE_BYTES // 2).hex()}"
            timestamp = began_ms - count + number - generator.randrange(100)
            producer.produce(topic, value, key, partition, timestamp=timestamp, on_delivery=lambda *it: reports.append(it))

    assert_equal(producer.flush(WAIT), 0)
    assert_equal([error for error, _ in reports if error], [])
    return [Record(it.partition(), it.offset(), it.key().decode(), it.value().decode()) for _, it in reports]


def assert_prefix(reader: str, actual: list[Record], expected: list[Record]) -> None:
    """In each partition, the reader has received the first expected records, in order."""
    remaining: dict[int, list[Record]] = {}
    for record in sorted(expected, reverse=True):
        remaining.setdefault(record.partition, []).append(record)

    for record in actual:
        rest = remaining.get(record.partition)
        wanted = rest.pop() if rest else None
        assert record == wanted, f"{reader} read {record!r:.120}\ninstead of {wanted!r:.120}"


def assert_native_read(cluster: Fixture, topic: str, expected: list[Record]) -> None:
    actual = [Record(it["partition"], it["offset"], it["key"], it["value"]) for it in cluster.events(topic)]
    assert_prefix("quipu sub", actual, expected)
    assert_equal(len(actual), len(expected))


class Consumer:
    """Reads the committed records of all partitions from offset 0, with `auto.offset.reset=latest`."""

    def __init__(self, cluster: Fixture, name: str, client: Program, topic: str):
        partitions = len(cluster.leaders(topic))
        self.name = name
        self.process = client.consume(cluster, name, [topic], KAFKA_ASSIGN=str(partitions), KAFKA_READ_COMMITTED="1")
        self.records: list[Record] = []
        self.bytes_read = 0

    def read(self) -> bool:
        """Adds the records that the program has printed since the last call. Returns whether there are any."""
        self.process.assert_running()
        with open(self.process.files / "out", "rb") as output:
            output.seek(self.bytes_read)
            *lines, _unfinished = output.read().split(b"\n")

        for line in lines:
            self.bytes_read += len(line) + 1
            _topic, partition, offset, _timestamp, key, value, _headers = line.decode().split("\t")
            self.records.append(Record(int(partition), int(offset), key, value))
        return bool(lines)

    def wait_for(self, expected: list[Record]) -> None:
        """Waits until it has read exactly these records since its start."""
        while len(self.records) < len(expected):
            until(f"{self.name} to read more than {len(self.records)} of {len(expected)} records", self.read)
            assert_prefix(self.name, self.records, expected)
