"""Checks the registry's compatibility verdicts against real readers.

The programs in readers/ write values with an old schema and read them with a new one. A pair that
the registry calls compatible must not lose a value, change it, or fail to read it.
"""

import re
from typing import NamedTuple

import install
from clients import HERE
from node import Node
from suite_outcome import seed

PROGRAMS = HERE / "readers"


class Readers(NamedTuple):
    python: list
    java: list


def readers() -> Readers:
    return Readers(install.python(PROGRAMS / "requirements.txt"), install.java(PROGRAMS / "java", "avro"))


def check(node: Node, command: list, **variables: str) -> None:
    url = re.search(r"schemas (http\S+)", node.nodes[1].read("err"))[1]
    *faults, summary = node.run(command, SCHEMA_REGISTRY=url, **variables)
    print(f"      {summary}")
    assert not faults, "\n".join(faults)


def fastavro_and_java_read_every_value_of_a_compatible_avro_schema(node: Node, readers: Readers) -> None:
    check(node, [*readers.python, PROGRAMS / "avro_pairs.py", *readers.java, "Main"], QUIPU_SEED=str(seed()))


def python_reads_every_value_of_a_compatible_protobuf_schema(node: Node, readers: Readers) -> None:
    check(node, [*readers.python, PROGRAMS / "protobuf_pairs.py"], QUIPU_SEED=str(seed()))


TESTS = [
    fastavro_and_java_read_every_value_of_a_compatible_avro_schema,
    python_reads_every_value_of_a_compatible_protobuf_schema,
]
