"""Serializers that use the schema registry's HTTP API.

The programs in with_schemas/ accept `FORMAT TOPIC SUBJECT`. Each registers a schema at
SCHEMA_REGISTRY, publishes fees of 1, 2 and 3 to the topic, reads them back with a deserializer and
prints their amounts. It then registers an incompatible version and prints the HTTP status.

Confluent's Java serializers are not on Maven Central. The Java program therefore uses Apache Flink's
Avro format, which contains Confluent's Java client of the registry, and Apache Pinot's Protobuf
plugin, which contains Confluent's Protobuf serializer. It does not test JSON Schema.
"""

import json
from dataclasses import dataclass

import install
from clients import HERE, Program
from cluster import Cluster
from node import assert_equal

PROGRAMS = HERE / "with_schemas"
FORMATS = ("AVRO", "JSON", "PROTOBUF")
PRINTED = ["1", "2", "3", "409"]


@dataclass
class Serializers:
    program: Program
    formats: tuple[str, ...] = FORMATS


def python(program: str = "main.py") -> Serializers:
    runtime = install.python(PROGRAMS / "python/requirements.txt")
    return Serializers(Program(runtime, PROGRAMS / "python" / program))


def node() -> Serializers:
    return Serializers(Program(install.node(PROGRAMS / "node/package.json"), PROGRAMS / "node/main.js"))


def java() -> Serializers:
    return Serializers(Program(install.java(PROGRAMS / "java", install.JAVA_3), "Main"), ("AVRO", "PROTOBUF"))


def exchange(cluster: Cluster, client: Serializers, prefix: str, subject: str = "", **login: str) -> None:
    """Runs the program for each format on a validated topic. `subject` is the start of `schema-subject`."""
    scheme = "https" if cluster.secure else "http"
    for number, format in enumerate(client.formats):
        topic = f"{prefix}-{format.lower()}"
        name = f"{subject}-{format.lower()}" if subject else f"{topic}-value"
        settings = ["schema-validation=full", *([f"schema-subject={name}"] if subject else [])]
        cluster.quipu("topic", "create", topic, "--partitions=1", *(f"--config={it}" for it in settings))
        # Each format uses the registry of another node.
        url = f"{scheme}://{cluster.listeners[1 + number]['schema-registry']}"
        assert_equal(cluster.run(client.program.command(format, topic, name), SCHEMA_REGISTRY=url, **login), PRINTED)
        listed = [(it["latest"]["subject"], it["format"], it["versions"]) for it in cluster.query("schema", "list", name)]
        assert_equal(listed, [(name, format, 1)])


def records_pass_validation_and_an_incompatible_version_gets_409(cluster: Cluster, client: Serializers) -> None:
    exchange(cluster, client, "fees")


def quipu_and_the_serializers_read_each_others_records(cluster: Cluster, client: Serializers) -> None:
    exchange(cluster, client, "dues")
    url = f"http://{cluster.listeners[1]['schema-registry']}"
    for format in client.formats:
        topic = f"dues-{format.lower()}"
        fees = [it["decoded"] for it in cluster.events(topic)]
        assert_equal([it["amount"] for it in fees], [1, 2, 3])
        # The program prints the first three records of the topic.
        cluster.quipu("topic", "delete", topic, "--yes")
        cluster.quipu("topic", "create", topic, "--partitions=1", "--config=schema-validation=full")
        cluster.quipu("pub", topic, stdin="".join(json.dumps(it | {"amount": -it["amount"]}) + "\n" for it in fees))
        printed = cluster.run(client.program.command(format, topic, f"{topic}-value"), SCHEMA_REGISTRY=url)
        assert_equal(printed, ["-1", "-2", "-3", "409"])


def quipu_and_the_serializers_agree_on_keys_and_on_many_types(cluster: Cluster, _: Serializers) -> None:
    url = f"http://{cluster.listeners[1]['schema-registry']}"
    cluster.run(python("values.py").program.command(), SCHEMA_REGISTRY=url)


def the_serializer_uses_the_subject_that_the_topic_names(cluster: Cluster, client: Serializers) -> None:
    exchange(cluster, client, "fines", subject="shared")


def a_serializer_logs_in_with_its_token_over_tls(cluster: Cluster, client: Serializers) -> None:
    login = cluster.token_login("clerk", "publish:fees-*", "subscribe:fees-*", "join:fees-*", "create:schema.*")
    exchange(cluster, client, "fees", **login)
