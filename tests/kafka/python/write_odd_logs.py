"""Writes the logs of ../odd_logs.py. Standard input has the fields of each topic's `Log`, as JSON."""

import json
import sys
import time

from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from with_confluent_kafka import SERVERS

COMPACTION = {
    "cleanup.policy": "compact",
    "max.compaction.lag.ms": "1000",
    "delete.retention.ms": "1000",
    "min.cleanable.dirty.ratio": "0.01",
}
# With this time between batches, Apache Kafka starts a segment for each batch of a compacted topic.
BATCH_INTERVAL_MS = 2000


def check(error, _record):
    if error:
        raise KafkaException(error)


def write(topic, steps):
    settings = {**SERVERS, "compression.type": "gzip", "linger.ms": 20}
    is_transactional = "commit" in steps
    if is_transactional:
        settings["transactional.id"] = topic
    producer = Producer(settings)
    producer.list_topics(topic)
    if is_transactional:
        producer.init_transactions()
        producer.begin_transaction()

    timestamp = int(time.time() * 1000) - BATCH_INTERVAL_MS * len(steps)
    for step in steps:
        if step == "commit":
            producer.commit_transaction()
            producer.begin_transaction()
        elif step == "abort":
            producer.abort_transaction()
            producer.begin_transaction()
        else:
            for key in step.removeprefix("-"):
                value = None if step.startswith("-") else key * 500
                producer.produce(topic, value, key, 0, timestamp=timestamp, on_delivery=check)
            producer.flush()
        timestamp += BATCH_INTERVAL_MS


def main():
    logs = json.load(sys.stdin)
    admin = AdminClient(SERVERS)
    topics = [NewTopic(topic, 1, config=COMPACTION if log["is_compacted"] else {}) for topic, log in logs.items()]
    for creation in admin.create_topics(topics).values():
        creation.result()

    for topic, log in logs.items():
        write(topic, log["steps"].split())

    starts = [TopicPartition(topic, 0, log["start"]) for topic, log in logs.items() if log["start"]]
    for deletion in admin.delete_records(starts).values():
        deletion.result()


if __name__ == "__main__":
    main()
