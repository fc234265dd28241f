"""The commands of ../clients.py, with confluent-kafka."""

import os
import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

SERVERS = {"bootstrap.servers": os.environ["KAFKA_SERVERS"]}


def send(settings, records):
    """Sends records with one producer, and raises the first delivery error."""
    producer = Producer({**SERVERS, **settings})
    reports = []
    for record in records:
        producer.produce(**record, on_delivery=lambda error, _: reports.append(error))
    producer.flush()
    assert len(reports) == len(records), reports
    for error in filter(None, reports):
        raise KafkaException(error)


def produce(prefix, *codecs):
    pairs = [line.rstrip("\n").split("\t") for line in sys.stdin]
    for codec in codecs:
        common = {"topic": f"{prefix}-{codec}", "headers": {"origin": "kafka"}}
        records = [{**common, "key": key, "value": value or None} for key, value in pairs]
        send({"enable.idempotence": True, "compression.type": codec}, records)


def poll(consumer):
    """Returns the next record, or raises the next error."""
    record = consumer.poll()
    if record.error():
        raise KafkaException(record.error())
    return record


def consume(group, *topics):
    timers = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500, "auto.commit.interval.ms": 100}
    consumer = Consumer({**SERVERS, **timers, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe(list(topics))
    while True:
        record = poll(consumer)
        value = "NULL" if record.value() is None else record.value().decode()
        headers = ",".join(f"{name}={text.decode()}" for name, text in record.headers() or [])
        place = (record.topic(), record.partition(), record.offset())
        print(*place, record.timestamp()[1], record.key().decode(), value, headers, sep="\t")


def expect(code, call, text=""):
    """Checks that the call raises a KafkaException with this code, and with `text` in its message."""
    try:
        call()
    except KafkaException as exception:
        error = exception.args[0]
        assert error.code() == code and text in error.str(), f"expected {KafkaError(code)}, but got {error}"
    else:
        raise AssertionError(f"expected {KafkaError(code)}, but the call succeeded")


def errors():
    admin = AdminClient(SERVERS)

    def wait(futures):
        return [future.result() for future in futures.values()]

    def create(*arguments, **options):
        return lambda: wait(admin.create_topics([NewTopic(*arguments, **options)]))

    expect(KafkaError.TOPIC_ALREADY_EXISTS, create("small", 1))
    expect(KafkaError.TOPIC_EXCEPTION, create("a/b", 1))
    expect(KafkaError.INVALID_REPLICATION_FACTOR, create("new", 1, 3))
    expect(KafkaError.INVALID_CONFIG, create("new", 1, config={"retention.mss": "1"}), "retention.ms")
    expect(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: wait(admin.delete_topics(["missing"])))
    missing = ConfigResource("topic", "missing")
    expect(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: wait(admin.describe_configs([missing])))

    def publish(topic, **record):
        return lambda: send({}, [{"topic": topic, "value": "paid", **record}])

    expect(KafkaError.MSG_SIZE_TOO_LARGE, publish("small", value=bytes(100_000)))
    expect(KafkaError.INVALID_RECORD, publish("compacted"))
    expect(KafkaError.INVALID_TIMESTAMP, publish("small", timestamp=int(time.time() + 7200) * 1000))
    expect(KafkaError.TOPIC_EXCEPTION, publish("a/b"))
    expect(KafkaError._UNKNOWN_PARTITION, publish("small", partition=7))
    transactional = Producer({**SERVERS, "transactional.id": "payments"})
    denied = KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    expect(denied, lambda: transactional.init_transactions(30), "does not support transactions")

    def read(settings, start):
        consumer = Consumer({**SERVERS, "group.id": "errors", **settings})
        try:
            start(consumer)
            poll(consumer)
        finally:
            consumer.close()

    expect(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: read({}, lambda it: it.subscribe(["missing"])))
    short = {"session.timeout.ms": 100, "heartbeat.interval.ms": 30}
    expect(KafkaError.INVALID_SESSION_TIMEOUT, lambda: read(short, lambda it: it.subscribe(["small"])))
    beyond = [TopicPartition("small", 0, 99)]
    strict = {"auto.offset.reset": "error"}
    expect(KafkaError._AUTO_OFFSET_RESET, lambda: read(strict, lambda it: it.assign(beyond)), "out of range")
    long = [TopicPartition("small", 0, 0, "x" * 5000)]
    expect(
        KafkaError.OFFSET_METADATA_TOO_LARGE, lambda: read({}, lambda it: it.commit(offsets=long, asynchronous=False))
    )


if __name__ == "__main__":
    {"produce": produce, "consume": consume, "errors": errors}[sys.argv[1]](*sys.argv[2:])
