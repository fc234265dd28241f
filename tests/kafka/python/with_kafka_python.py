"""The commands of ../clients.py, with kafka-python."""

import os
import sys
import time
from contextlib import closing
from unittest import TestCase

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka import errors as kafka_errors

SERVERS = {"bootstrap_servers": os.environ["KAFKA_SERVERS"].split(",")}
if "KAFKA_USER" in os.environ:
    SERVERS |= {
        "security_protocol": "SASL_SSL",
        "ssl_cafile": os.environ["KAFKA_CA"],
        "sasl_mechanism": os.environ.get("KAFKA_MECHANISM", "PLAIN"),
        "sasl_plain_username": os.environ["KAFKA_USER"],
        "sasl_plain_password": os.environ["KAFKA_PASSWORD"],
    }
raises = TestCase().assertRaises


def produce(prefix, *codecs):
    pairs = [line.rstrip(b"\n").split(b"\t") for line in sys.stdin.buffer]
    for codec in codecs:
        # The producer is idempotent by default.
        with closing(KafkaProducer(**SERVERS, compression_type=None if codec == "none" else codec)) as producer:
            topic, headers = f"{prefix}-{codec}", [("origin", b"kafka")]
            futures = [producer.send(topic, value or None, key, headers) for key, value in pairs]
            assert [future.get().offset for future in futures] == list(range(len(pairs)))


def consume(group, *topics):
    timers = {"session_timeout_ms": 6000, "heartbeat_interval_ms": 500, "auto_commit_interval_ms": 100}
    isolation = "read_committed" if "KAFKA_READ_COMMITTED" in os.environ else "read_uncommitted"
    if partitions := int(os.environ.get("KAFKA_ASSIGN", 0)):
        consumer = KafkaConsumer(**SERVERS, auto_offset_reset="latest")
        consumer.assign([TopicPartition(topics[0], it) for it in range(partitions)])
        for partition in consumer.assignment():
            consumer.seek(partition, 0)
    else:
        consumer = KafkaConsumer(
            *topics, **SERVERS, **timers, group_id=group, auto_offset_reset="earliest", isolation_level=isolation
        )
    for record in consumer:
        value = "NULL" if record.value is None else record.value.decode()
        headers = ",".join(f"{name}={text.decode()}" for name, text in record.headers)
        place = (record.topic, record.partition, record.offset)
        print(*place, record.timestamp, record.key.decode(), value, headers, sep="\t")


def errors():
    with closing(KafkaAdminClient(**SERVERS)) as admin:
        for error, name, options in [
            (kafka_errors.TopicAlreadyExistsError, "small", {}),
            (kafka_errors.InvalidTopicError, "a/b", {}),
            (kafka_errors.InvalidPartitionsError, "new", {"num_partitions": 0}),
            (kafka_errors.InvalidReplicationFactorError, "new", {"replication_factor": 4}),
            (kafka_errors.InvalidConfigurationError, "new", {"configs": {"retention.mss": "1"}}),
        ]:
            raises(error, admin.create_topics, {name: options})
        raises(kafka_errors.UnknownTopicOrPartitionError, admin.delete_topics, ["missing"])

    for error, topic, record in [
        (kafka_errors.MessageSizeTooLargeError, "small", {"value": bytes(100_000)}),
        (kafka_errors.InvalidRecordError, "compacted", {}),
        (kafka_errors.InvalidTimestampError, "small", {"timestamp_ms": int(time.time() + 7200) * 1000}),
    ]:
        with closing(KafkaProducer(**SERVERS)) as producer, raises(error):
            producer.send(topic, **{"value": b"paid", **record}).get()

    partition = TopicPartition("small", 0)
    with closing(KafkaConsumer(**SERVERS, group_id="errors", auto_offset_reset="none")) as consumer:
        consumer.assign([partition])
        raises(kafka_errors.NoOffsetForPartitionError, next, consumer)
    settings = {"group_id": "errors", "auto_offset_reset": "none", "enable_auto_commit": False}
    with closing(KafkaConsumer(**SERVERS, **settings)) as consumer:
        consumer.assign([partition])
        long = {partition: OffsetAndMetadata(0, "x" * 5000, -1)}
        raises(kafka_errors.OffsetMetadataTooLargeError, consumer.commit, long)
        consumer.seek(partition, 99)
        raises(kafka_errors.OffsetOutOfRangeError, next, consumer)
    short = {"session_timeout_ms": 100, "heartbeat_interval_ms": 30}
    with closing(KafkaConsumer("small", **SERVERS, **short, group_id="errors")) as consumer:
        raises(kafka_errors.InvalidSessionTimeoutError, next, consumer)


def denied():
    # This version only logs SaslAuthenticationFailedError, and retries until its timeout.
    with raises(kafka_errors.KafkaTimeoutError):
        KafkaAdminClient(**SERVERS | {"sasl_plain_password": "wrong"}, bootstrap_timeout_ms=2000)

    topic = kafka_errors.TopicAuthorizationFailedError
    with closing(KafkaAdminClient(**SERVERS)) as admin:
        raises(topic, admin.create_topics, {"new": {}})
        raises(topic, admin.delete_topics, ["readable"])
    for name in ("hidden", "readable"):
        with closing(KafkaProducer(**SERVERS)) as producer, raises(topic):
            producer.send(name, b"paid").get()
    for error, name, group in [
        (topic, "writable", "errors"),
        (kafka_errors.GroupAuthorizationFailedError, "readable", "other"),
    ]:
        with closing(KafkaConsumer(name, **SERVERS, group_id=group, enable_auto_commit=False)) as consumer:
            raises(error, next, consumer)


if __name__ == "__main__":
    {"produce": produce, "consume": consume, "errors": errors, "denied": denied}[sys.argv[1]](*sys.argv[2:])
