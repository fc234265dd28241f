"""Evaluates each filed case and stores the result in evaluations.db: python youth_eval.py"""

import json
import os
import sqlite3
import sys
import zlib

from confluent_kafka import Consumer, KafkaException

database = sqlite3.connect("evaluations.db")
database.execute("CREATE TABLE IF NOT EXISTS evaluations (event_id TEXT PRIMARY KEY, case_id TEXT, risk INTEGER)")


def evaluate(juvenile_id):
    """Returns an arbitrary score from 0 to 99. A real service would call its policy engine."""
    return zlib.crc32(juvenile_id.encode()) % 100


def handle_case(event):
    risk = evaluate(event["juvenile_id"])
    # An event can be delivered twice. The primary key makes the second delivery harmless.
    with database:
        row = (event["id"], event["case_id"], risk)
        is_new = database.execute("INSERT OR IGNORE INTO evaluations VALUES (?, ?, ?)", row).rowcount
    if is_new:
        print(f"{event['case_id']}: risk {risk}")


consumer = Consumer(
    {
        "bootstrap.servers": os.environ.get("KAFKA_SERVERS", "127.0.0.1:9092"),
        "group.id": "youth-eval",
        "auto.offset.reset": "earliest",
        # The service may start before the first case creates the topic. The default is 5 minutes.
        "topic.metadata.refresh.interval.ms": 2000,
        # Only offsets passed to store_offsets are committed.
        "enable.auto.offset.store": False,
        "auto.commit.interval.ms": 1000,
        # After a crash, the new process waits this long for the partitions of the old one.
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 2000,
    }
)
consumer.subscribe(["court.case.filed"])
try:
    while True:
        message = consumer.poll()
        if message.error():
            if message.error().fatal():
                raise KafkaException(message.error())
            # The client retries by itself, for example while the topic does not exist.
            print(message.error().str(), file=sys.stderr)
            continue
        handle_case(json.loads(message.value()))
        # Acknowledge the event only after its result is stored.
        consumer.store_offsets(message)
except KeyboardInterrupt:
    pass
finally:
    consumer.close()
