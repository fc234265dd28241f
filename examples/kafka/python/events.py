"""What the services share: publishing, a circuit breaker, and a consumer with dead letters."""

import json
import os
import sys
import time
import uuid

from confluent_kafka import Consumer, KafkaException, Producer

CLUSTER = {"bootstrap.servers": os.environ.get("KAFKA_SERVERS", "127.0.0.1:9092")}
PATIENTS = "healthtech.patient.events"
DEAD_LETTERS = "healthtech.dlq.patient"


def new_event(event_type, tenant_id, payload):
    return {"event_id": str(uuid.uuid4()), "event_type": event_type, "tenant_id": tenant_id, "payload": payload}


class Publisher:
    """An idempotent producer. It retries while a leader changes, without storing an event twice."""

    def __init__(self):
        timeout = os.environ.get("DELIVERY_TIMEOUT_MS", "120000")
        settings = {"enable.idempotence": True, "partitioner": "murmur2_random", "delivery.timeout.ms": timeout}
        self.producer = Producer({**CLUSTER, **settings})
        self.errors = []

    def add(self, topic, key, value, headers=None):
        """Queues a record. The client sends the queue in batches."""
        self.producer.produce(topic, value, key, headers=headers or {}, on_delivery=self.delivered)
        self.producer.poll(0)

    def add_event(self, topic, event):
        # The key keeps the events of one tenant in order.
        self.add(topic, event["tenant_id"], json.dumps(event))

    def delivered(self, error, _message):
        if error:
            self.errors.append(error)

    def flush(self):
        """Waits until a majority of the replicas has stored each queued record, or raises the first error."""
        self.producer.flush()
        errors, self.errors = self.errors, []
        if errors:
            raise KafkaException(errors[0])

    def publish(self, topic, event):
        self.add_event(topic, event)
        self.flush()


class CircuitOpenError(Exception):
    pass


class CircuitBreaker:
    """After `threshold` consecutive failures, rejects calls for `timeout` seconds and then allows a trial call."""

    def __init__(self, threshold=5, timeout=60.0):
        self.threshold, self.timeout = threshold, timeout
        self.failures, self.failed_at = 0, 0.0

    def call(self, function, *arguments):
        if self.failures >= self.threshold and time.monotonic() < self.failed_at + self.timeout:
            raise CircuitOpenError("the circuit is open")
        try:
            result = function(*arguments)
        except Exception:
            self.failures, self.failed_at = self.failures + 1, time.monotonic()
            raise
        self.failures = 0
        return result


def consume(service, topics, handlers):
    """Calls the handler for each event's type, at least once per event, until Ctrl-C."""
    consumer = Consumer(
        {
            **CLUSTER,
            "group.id": service,
            "auto.offset.reset": "earliest",
            # Only offsets passed to store_offsets are committed.
            "enable.auto.offset.store": False,
            "auto.commit.interval.ms": 1000,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 2000,
        }
    )
    publisher = Publisher()
    consumer.subscribe(topics)
    try:
        while True:
            message = consumer.poll()
            if message.error():
                if message.error().fatal():
                    raise KafkaException(message.error())
                print(message.error().str(), file=sys.stderr)
                continue
            try:
                event = json.loads(message.value())
                if event["event_type"] in handlers:
                    handlers[event["event_type"]](event)
            except (KeyError, TypeError, ValueError) as error:
                # The event is invalid, so a retry would fail too. Other errors end the service.
                headers = {"service": service, "error": repr(error)}
                publisher.add(DEAD_LETTERS, message.key(), message.value(), headers)
                publisher.flush()
            consumer.store_offsets(message)
    except KeyboardInterrupt:
        pass
    finally:
        consumer.close()
