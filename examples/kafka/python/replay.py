"""Rebuilds the patients of a tenant from their events: python replay.py TENANT [SINCE]

SINCE is a time such as 2026-01-01T00:00+00:00. Without it, all events are replayed.
"""

import json
import sys
from datetime import datetime

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from events import CLUSTER, PATIENTS


def replay(topic, since_ms):
    """Yields the messages from a time to the end of each partition. No offsets are committed."""
    consumer = Consumer({**CLUSTER, "group.id": "replay", "enable.auto.commit": False, "enable.partition.eof": True})
    try:
        unread = set(consumer.list_topics(topic).topics[topic].partitions)
        consumer.assign(consumer.offsets_for_times([TopicPartition(topic, it, since_ms) for it in unread]))
        while unread:
            message = consumer.poll()
            if not message.error():
                yield message
            elif message.error().code() == KafkaError._PARTITION_EOF:
                unread.discard(message.partition())
            else:
                raise KafkaException(message.error())
    finally:
        consumer.close()


def rebuild(tenant_id, since="1970-01-01T00:00+00:00"):
    patients = {}
    for message in replay(PATIENTS, int(datetime.fromisoformat(since).timestamp() * 1000)):
        if message.key() == tenant_id.encode():
            event = json.loads(message.value())
            patient = patients.setdefault(event["payload"]["patient_id"], {})
            patient.update(event["payload"])
    return patients.values()


if len(sys.argv) not in (2, 3):
    sys.exit(__doc__)
for state in rebuild(*sys.argv[1:]):
    print(json.dumps(state))
