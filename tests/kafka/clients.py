"""One interface to all clients.

The programs in python/, node/ and java/ connect to KAFKA_SERVERS and accept these commands:

produce PREFIX CODEC…   For each codec, sends the lines `key<TAB>value` of standard input to the topic
                        PREFIX-CODEC, with an idempotent producer and the header origin=kafka. An
                        empty value is sent as null.
consume GROUP TOPIC…    Reads from the earliest offset as a member of the group, and commits offsets,
                        until it is killed. It prints one line per record, with tabs between the topic,
                        partition, offset, timestamp, key, value and headers. Null is printed as NULL.
errors                  Checks the exceptions for bad input (Python and Java).
console                 Checks the calls of kafka-ui and AKHQ (Java).
"""

from dataclasses import dataclass
from pathlib import Path

import install
from node import Node, Process

HERE = Path(__file__).resolve().parent
# In the order of their numbers in a batch header.
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
DEBIAN_PYTHON = "/usr/bin/python3"


@dataclass
class Program:
    """One of our programs, and the command that starts its interpreter or JVM."""

    runtime: list
    main: object
    codecs: tuple[str, ...] = CODECS

    def command(self, *arguments: str) -> list:
        return [*self.runtime, self.main, *arguments]

    def produce(self, node: Node, prefix: str, lines: str) -> None:
        node.run(self.command("produce", prefix, *self.codecs), lines)

    def consume(self, node: Node, group: str, topics: list[str]) -> Process:
        return node.start(self.command("consume", group, *topics))


class Kcat:
    """Implements `produce` and `consume` with kcat's options."""

    codecs = CODECS

    def __init__(self) -> None:
        install.require("kcat", "-V")

    def produce(self, node: Node, prefix: str, lines: str) -> None:
        command = ["kcat", "-b", node.servers, "-P", "-Z", "-K\t", "-Horigin=kafka", "-Xenable.idempotence=true"]
        producers = [node.start([*command, "-z", codec, "-t", f"{prefix}-{codec}"], lines) for codec in CODECS]
        for producer in producers:
            producer.finish()

    def consume(self, node: Node, group: str, topics: list[str]) -> Process:
        settings = ["session.timeout.ms=6000", "heartbeat.interval.ms=500", "auto.commit.interval.ms=100"]
        options = ["-u", "-Z", "-f", r"%t\t%p\t%o\t%T\t%k\t%s\t%h\n", "-Xauto.offset.reset=earliest"]
        return node.start(["kcat", "-b", node.servers, *options, *(f"-X{it}" for it in settings), "-G", group, *topics])


def debian_confluent() -> Program:
    install.require(DEBIAN_PYTHON, "-I", "-c", "import confluent_kafka")
    return Program([DEBIAN_PYTHON], HERE / "python/with_confluent_kafka.py")


def confluent() -> Program:
    return Program(install.python(HERE / "python/requirements.txt"), HERE / "python/with_confluent_kafka.py")


def kafka_python() -> Program:
    return Program(install.python(HERE / "python/requirements.txt"), HERE / "python/with_kafka_python.py")


def kafkajs() -> Program:
    # KafkaJS has no other codecs built in.
    return Program(install.node(HERE / "node/package.json"), HERE / "node/with_kafkajs.js", ("none", "gzip"))


def java(version: str) -> Program:
    return Program(install.java(HERE / "java", version), "Main")
