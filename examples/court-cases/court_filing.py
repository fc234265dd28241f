"""Files a case and publishes a CaseFiled event: python court_filing.py CASE-123 JUV-9"""

import json
import os
import sys
import uuid

from confluent_kafka import KafkaException, Producer

SERVERS = os.environ.get("KAFKA_SERVERS", "127.0.0.1:9092")
producer = Producer({"bootstrap.servers": SERVERS, "enable.idempotence": True})


def check_delivery(error, _message):
    if error:
        raise KafkaException(error)


def file_case(case_id, juvenile_id):
    event = {"id": str(uuid.uuid4()), "type": "CaseFiled", "case_id": case_id, "juvenile_id": juvenile_id}
    # The key keeps the events of one case in order.
    producer.produce("court.case.filed", key=case_id, value=json.dumps(event), on_delivery=check_delivery)
    producer.flush()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    file_case(*sys.argv[1:])
    print("case filed")
